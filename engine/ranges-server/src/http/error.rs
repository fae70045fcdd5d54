//! The body of every failed request: a JSON object with the kind of the error, and a message.

use std::fmt::Display;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use ranges::{Error, Failure, ScanError};
use serde::Serialize;
use serde_json::{Value, json};

use super::input::Key;

#[derive(Debug)]
pub(super) struct HttpError {
    status: StatusCode,
    body: Value,
}

impl HttpError {
    /// For a request that had no effect.
    pub(super) fn new(status: StatusCode, kind: &str, message: impl Display) -> Self {
        let message = message.to_string();
        let body = json!({"error": kind, "message": message, "may_have_been_applied": false});
        Self { status, body }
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

    pub(super) fn body(&self) -> &Value {
        &self.body
    }
}

impl From<Failure> for HttpError {
    fn from(failure: Failure) -> Self {
        // Proxies repeat a request after 502 to 504, so a write in doubt gets none of those.
        let (status, kind) = match failure {
            Failure::Malformed(_) => (StatusCode::BAD_REQUEST, "malformed"),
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
            _ => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
        };
        let mut error = Self::new(status, kind, &failure);
        error.body["may_have_been_applied"] = failure.may_have_been_applied().into();
        error
    }
}

impl<E: Serialize> From<Error<E>> for HttpError {
    fn from(error: Error<E>) -> Self {
        match error {
            Error::Rejected { position, error } => {
                let message = "the service rejected the request";
                let mut rejection = Self::new(StatusCode::CONFLICT, "rejected", message);
                rejection.body["position"] = position.into();
                rejection.body["detail"] = serde_json::to_value(error).unwrap_or_default();
                rejection
            }
            Error::Failed(failure) => failure.into(),
            _ => Failure::Uncertain.into(),
        }
    }
}

impl<E: Serialize> From<ScanError<E>> for HttpError {
    fn from(error: ScanError<E>) -> Self {
        let key = error.key().map(|key| json!(Key::from(key.to_vec())));
        let mut failure = Self::from(error.into_error());
        key.into_iter().for_each(|key| failure.body["key"] = key);
        failure
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        (self.status, JSON, format!("{}\n", self.body)).into_response()
    }
}

const JSON: [(header::HeaderName, &str); 1] = [(header::CONTENT_TYPE, "application/json")];

pub(super) fn lacks_json(error: &serde_json::Error) -> HttpError {
    Failure::MalformedReply(format!("the reply has no form in JSON: {error}")).into()
}

/// Returns a value as JSON in one line.
pub(super) fn to_json(value: &impl Serialize) -> Result<String, HttpError> {
    serde_json::to_string(value).map_err(|error| lacks_json(&error))
}

pub(super) fn json_response(value: &impl Serialize) -> Result<Response, HttpError> {
    Ok(respond_with_json((to_json(value)? + "\n").into()))
}

pub(super) fn respond_with_json(json: Bytes) -> Response {
    (JSON, json).into_response()
}
