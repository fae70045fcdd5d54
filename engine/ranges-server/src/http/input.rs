//! Reads the parts of a request within their limits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::{StatusCode, Uri};
use futures_lite::StreamExt as _;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use server_common::values::parse_duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::HttpError;

/// JSON has up to four bytes for each byte of a request.
const BODY_BYTES_MAX: usize = 16 << 20;
/// The bodies that a node buffers at once.
const BUFFERED_BYTES_MAX: usize = 256 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// Limits the requests of clients that are in flight.
#[derive(Debug)]
pub(super) struct Admission {
    requests_max: usize,
    requests: Arc<Semaphore>,
    bytes: Semaphore,
    refusals: AtomicU64,
}

impl Admission {
    pub(super) fn new(requests_max: usize) -> Self {
        let (requests, bytes) = (Semaphore::new(requests_max), Semaphore::new(BUFFERED_BYTES_MAX));
        Self { requests_max, requests: Arc::new(requests), bytes, refusals: AtomicU64::new(0) }
    }

    /// The request counts until the result is dropped.
    pub(super) fn admit(&self) -> Result<OwnedSemaphorePermit, HttpError> {
        Arc::clone(&self.requests).try_acquire_owned().map_err(|_| {
            self.refuse(format!("{} requests and watches are in flight", self.requests_max))
        })
    }

    pub(super) fn in_flight(&self) -> usize {
        self.requests_max - self.requests.available_permits()
    }

    pub(super) fn refusals(&self) -> u64 {
        self.refusals.load(Relaxed)
    }

    fn refuse(&self, cause: String) -> HttpError {
        self.refusals.fetch_add(1, Relaxed);
        HttpError::overloaded(format!("{cause} on this node; retry later"))
    }

    pub(super) async fn read_body(&self, body: Body) -> Result<Vec<u8>, HttpError> {
        let too_large = || {
            let message = format!("the body has over {BODY_BYTES_MAX} bytes");
            HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
        };
        if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
            return Err(too_large());
        }
        let read = async {
            let (mut chunks, mut bytes, mut permits) =
                (body.into_data_stream(), Vec::new(), Vec::new());
            while let Some(chunk) = chunks.next().await {
                let chunk =
                    chunk.map_err(|it| HttpError::malformed(format!("broken body: {it}")))?;
                if bytes.len() + chunk.len() > BODY_BYTES_MAX {
                    return Err(too_large());
                }
                let permit = self.bytes.try_acquire_many(chunk.len() as u32);
                permits
                    .push(permit.map_err(|_| self.refuse("too many large bodies arrive".into()))?);
                bytes.extend_from_slice(&chunk);
            }
            Ok(bytes)
        };
        tokio::time::timeout(BODY_TIMEOUT, read).await.unwrap_or_else(|_| {
            let message = format!("the body has not arrived within {BODY_TIMEOUT:?}");
            Err(HttpError::new(StatusCode::REQUEST_TIMEOUT, "timeout", message))
        })
    }
}

/// A key in JSON: text if it is UTF-8, and otherwise a list of bytes. Requests may use either.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged, expecting = "a key is a string, or a list of bytes")]
pub(super) enum Key {
    Text(String),
    Bytes(Vec<u8>),
}

impl From<Vec<u8>> for Key {
    fn from(bytes: Vec<u8>) -> Self {
        String::from_utf8(bytes).map_or_else(|error| Self::Bytes(error.into_bytes()), Self::Text)
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Bytes(bytes) => bytes,
        }
    }
}

/// Returns the key in a path such as `/v1/read/KEY`. It may have any bytes, also slashes.
pub(super) fn key_of(uri: &Uri) -> Vec<u8> {
    percent_decode_str(uri.path().splitn(4, '/').nth(3).unwrap_or_default()).collect()
}

/// The parameters after the `?`.
#[derive(Debug)]
pub(super) struct Parameters(BTreeMap<&'static str, Vec<u8>>);

impl Parameters {
    /// Refuses the parameters that are not `known`, so that a misspelled one is noticed.
    pub(super) fn parse(uri: &Uri, known: &[&'static str]) -> Result<Self, HttpError> {
        let mut values = BTreeMap::new();
        for pair in uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let Some(name) = known.iter().find(|known| **known == name) else {
                let known = known.join(", ");
                return Err(HttpError::malformed(format!(
                    "unknown parameter `{name}`; use {known}"
                )));
            };
            if values
                .insert(*name, percent_decode_str(&value.replace('+', " ")).collect())
                .is_some()
            {
                return Err(HttpError::malformed(format!("the parameter `{name}` is given twice")));
            }
        }
        Ok(Self(values))
    }

    pub(super) fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.0.get(name).map(Vec::as_slice)
    }

    pub(super) fn value<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, &'static str>,
    ) -> Result<Option<T>, HttpError> {
        let parsed = self.bytes(name).map(|bytes| parse(&String::from_utf8_lossy(bytes)));
        parsed.transpose().map_err(|cause| HttpError::malformed(format!("`{name}`: {cause}")))
    }

    pub(super) fn duration(&self, name: &str) -> Result<Option<Duration>, HttpError> {
        self.value(name, |text| {
            let duration = parse_duration(text)?;
            Some(duration).filter(|it| *it <= WAIT_MAX).ok_or("expected at most an hour")
        })
    }
}

#[cfg(test)]
mod tests {
    use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_key_survives_the_path_a_parameter_and_json(key in any::<Vec<u8>>()) {
            let encoded = percent_encode(&key, NON_ALPHANUMERIC);
            let uri: Uri = format!("/v1/read/{encoded}?start={encoded}").parse().unwrap();
            prop_assert_eq!(&key_of(&uri), &key);
            let parameters = Parameters::parse(&uri, &["start"]).unwrap();
            prop_assert_eq!(parameters.bytes("start"), Some(&key[..]));
            let json = serde_json::to_vec(&Key::from(key.clone())).unwrap();
            let parsed: Key = serde_json::from_slice(&json).unwrap();
            prop_assert_eq!(parsed.as_ref(), &key[..]);
        }

        #[test]
        fn any_parameters_are_parsed_or_refused_as_malformed(
            query in "(wait|[=&%+]|[0-9a-fhms]){0,24}",
        ) {
            let uri: Uri = format!("/v1/write/a?{query}").parse().unwrap();
            match Parameters::parse(&uri, &["wait"]).and_then(|it| it.duration("wait")) {
                Ok(wait) => prop_assert!(wait <= Some(WAIT_MAX)),
                Err(error) => prop_assert!(error.to_json().contains(r#""error":"malformed""#)),
            }
        }
    }
}
