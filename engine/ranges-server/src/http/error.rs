//! The body of every failed request: a JSON object with the kind of the error, and a message.

use std::fmt::Display;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use ranges::{Error, Failure, ScanError};
use serde::Serialize;
use serde_json::value::RawValue;

use super::input::Key;
use super::json::Style;

#[derive(Debug)]
pub(super) struct HttpError {
    status: StatusCode,
    body: Box<Body>,
}

#[derive(Debug, Serialize)]
struct Body {
    /// The service's error.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<Box<RawValue>>,
    error: &'static str,
    /// The key at which a scan has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Key>,
    may_have_been_applied: bool,
    message: String,
    /// The index of the rejected command or query.
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<usize>,
}

impl HttpError {
    /// For a request that had no effect.
    pub(super) fn new(status: StatusCode, error: &'static str, message: impl Display) -> Self {
        let (message, (detail, key, position)) = (message.to_string(), Default::default());
        let body = Body { detail, error, key, may_have_been_applied: false, message, position };
        Self { status, body: Box::new(body) }
    }

    pub(super) fn malformed(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "malformed", message)
    }

    pub(super) fn forbidden(message: &str) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", message)
    }

    pub(super) fn overloaded(message: impl Display) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "overloaded", message)
    }

    /// Returns whether the same request may succeed later.
    pub(super) fn is_temporary(&self) -> bool {
        self.status.is_server_error() || self.status == StatusCode::TOO_MANY_REQUESTS
    }

    /// Returns the body, in one line.
    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(&self.body).unwrap_or_default()
    }

    /// Converts the error of a request.
    pub(super) fn of<E: Serialize>(error: Error<E>, style: Style) -> Self {
        let (position, error) = match error {
            Error::Rejected { position, error } => (position, error),
            Error::Failed(failure) => return failure.into(),
            _ => return Failure::Uncertain.into(),
        };
        let detail = match style.to_vec(&error) {
            Ok(json) => serde_json::from_slice(&json).ok(),
            Err(error) => return Failure::Malformed(unfit("service's error", &error)).into(),
        };
        let message = "the service rejected the request";
        let mut rejection = Self::new(StatusCode::CONFLICT, "rejected", message);
        (rejection.body.position, rejection.body.detail) = (Some(position), detail);
        rejection
    }

    /// Like [`HttpError::of`], for a request that applies nothing.
    pub(super) fn of_read<E: Serialize>(error: Error<E>, style: Style) -> Self {
        match error {
            Error::Failed(Failure::MalformedReply(cause)) => Failure::Malformed(cause).into(),
            error => Self::of(error, style),
        }
    }

    pub(super) fn of_scan<E: Serialize>(error: ScanError<E>, style: Style) -> Self {
        let key = error.key().map(|key| Key::from(key.to_vec()));
        let mut failure = Self::of_read(error.into_error(), style);
        failure.body.key = key;
        failure
    }
}

impl From<Failure> for HttpError {
    fn from(failure: Failure) -> Self {
        // Proxies repeat a request after 502 to 504, so a write in doubt gets none of those.
        let (status, kind) = match failure {
            Failure::InvalidId(_) => (StatusCode::BAD_REQUEST, "invalid_id"),
            Failure::Forbidden(_) => (StatusCode::FORBIDDEN, "forbidden"),
            Failure::Expired => (StatusCode::GONE, "expired"),
            Failure::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, "too_large"),
            Failure::Overloaded => (StatusCode::TOO_MANY_REQUESTS, "overloaded"),
            Failure::Backlog(_) => (StatusCode::TOO_MANY_REQUESTS, "backlog"),
            Failure::TooNew(_) => (StatusCode::NOT_IMPLEMENTED, "too_new"),
            Failure::Unavailable(_) | Failure::Stopped => {
                (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
            }
            Failure::DiskFull => (StatusCode::INSUFFICIENT_STORAGE, "disk_full"),
            Failure::Panicked(_) => (StatusCode::INTERNAL_SERVER_ERROR, "panicked"),
            Failure::Uncertain => (StatusCode::INTERNAL_SERVER_ERROR, "uncertain"),
            // The request has been parsed, so `Malformed` concerns a row or another of the
            // service's values.
            _ => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
        };
        let mut error = Self::new(status, kind, &failure);
        error.body.may_have_been_applied = failure.may_have_been_applied();
        error
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        (self.status, JSON, self.to_json() + "\n").into_response()
    }
}

const JSON: [(header::HeaderName, &str); 1] = [(header::CONTENT_TYPE, "application/json")];

pub(super) fn unfit(subject: &str, error: &serde_json::Error) -> String {
    format!("the {subject} has no form in JSON: {error}")
}

pub(super) fn json_response(value: &impl Serialize, style: Style) -> Result<Response, HttpError> {
    let mut json =
        style.to_vec(value).map_err(|it| Failure::MalformedReply(unfit("reply", &it)))?;
    json.push(b'\n');
    Ok(respond_with_json(json.into()))
}

pub(super) fn respond_with_json(json: Bytes) -> Response {
    (JSON, json).into_response()
}
