//! Messages of the `Auth` service. Authentication is always disabled.

use super::kv::ResponseHeader;

/// Any `Auth` request. Its fields are ignored.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AuthRequest {}

/// Any `Auth` response. Only the header is set.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AuthResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}
