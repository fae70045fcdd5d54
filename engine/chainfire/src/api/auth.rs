//! The messages of the `Auth` service that have no fields of their own.

use super::kv::ResponseHeader;

/// An `Auth` request without fields.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AuthRequest {}

/// An `Auth` response that has only a header.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AuthResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}
