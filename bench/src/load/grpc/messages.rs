//! The messages of etcd's KV service, with the fields that the load uses.
//!
//! A `oneof` is written as optional fields, which have the same encoding.

use prost::Message;
use prost::bytes::Bytes;

/// A message is preceded by a compression flag and its length.
const PREFIX_BYTES: usize = 5;
/// The value of [`Compare::target`] that selects the mod revision.
const TARGET_MOD: i32 = 2;

/// A call, with its request.
#[derive(Debug, PartialEq)]
pub(super) enum Call {
    Put(PutRequest),
    /// A linearizable read.
    Range(RangeRequest),
    Txn(TxnRequest),
}

impl Call {
    /// Returns the path of its method, and its framed request.
    pub(super) fn encode(&self) -> (&'static str, Vec<u8>) {
        match self {
            Self::Put(request) => ("/etcdserverpb.KV/Put", framed(request)),
            Self::Range(request) => ("/etcdserverpb.KV/Range", framed(request)),
            Self::Txn(request) => ("/etcdserverpb.KV/Txn", framed(request)),
        }
    }
}

/// Encodes a message with its gRPC prefix.
pub(super) fn framed(message: &impl Message) -> Vec<u8> {
    let body = message.encode_to_vec();
    [&[0][..], &(body.len() as u32).to_be_bytes(), &body].concat()
}

/// Decodes a framed response. Its keys and values share the memory of `response`.
pub(super) fn decode<M: Message + Default>(response: &Bytes) -> Option<M> {
    M::decode(response.slice_ref(response.get(PREFIX_BYTES..)?)).ok()
}

#[derive(PartialEq, Message)]
pub(super) struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) value: Vec<u8>,
}

#[derive(PartialEq, Message)]
pub(super) struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub(super) limit: i64,
}

impl RangeRequest {
    pub(super) fn of_key(key: &[u8]) -> Self {
        Self { key: key.to_vec(), ..Self::default() }
    }
}

/// A `PutResponse` also decodes as this, without pairs.
#[derive(Message)]
pub(super) struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pub(super) kvs: Vec<KeyValue>,
}

#[derive(Message)]
pub(super) struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(int64, tag = "3")]
    pub(super) mod_revision: i64,
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) value: Bytes,
}

#[derive(PartialEq, Message)]
pub(super) struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub(super) success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    pub(super) failure: Vec<RequestOp>,
}

impl TxnRequest {
    pub(super) fn unconditional(success: Vec<RequestOp>) -> Self {
        Self { success, ..Self::default() }
    }
}

/// A test for equality, which is the default of the omitted field `result`.
#[derive(PartialEq, Message)]
pub(super) struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(int64, optional, tag = "6")]
    mod_revision: Option<i64>,
}

impl Compare {
    pub(super) fn has_mod_revision(key: &[u8], revision: i64) -> Self {
        Self { target: TARGET_MOD, key: key.to_vec(), mod_revision: Some(revision) }
    }
}

#[derive(PartialEq, Message)]
pub(super) struct RequestOp {
    #[prost(message, optional, tag = "1")]
    request_range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    request_put: Option<PutRequest>,
}

impl RequestOp {
    pub(super) fn get(key: &[u8]) -> Self {
        Self { request_range: Some(RangeRequest::of_key(key)), request_put: None }
    }

    pub(super) fn put(request: PutRequest) -> Self {
        Self { request_range: None, request_put: Some(request) }
    }
}

#[derive(Message)]
pub(super) struct TxnResponse {
    #[prost(bool, tag = "2")]
    pub(super) succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    pub(super) responses: Vec<ResponseOp>,
}

#[derive(Message)]
pub(super) struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    pub(super) response_range: Option<RangeResponse>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_txn_has_the_field_numbers_of_etcd() {
        let txn = TxnRequest {
            compare: vec![Compare::has_mod_revision(b"k", 9)],
            success: vec![RequestOp::put(PutRequest { key: b"k".into(), value: b"v".into() })],
            failure: vec![RequestOp::get(b"k")],
        };
        let expected: [&[u8]; 4] = [
            b"\0\0\0\0\x1a",
            b"\x0a\x07\x10\x02\x1a\x01k\x30\x09",
            b"\x12\x08\x12\x06\x0a\x01k\x12\x01v",
            b"\x1a\x05\x0a\x03\x0a\x01k",
        ];
        assert_eq!(framed(&txn), expected.concat());
    }

    #[test]
    fn keys_and_values_are_found_among_other_fields() {
        let (header, count) = (b"\0\0\0\0\x1c\x0a\x02\x18\x07", b"\x20\x02");
        let pair = b"\x12\x09\x0a\x01k\x10\xac\x02\x2a\x01v";
        let response = Bytes::from([&header[..], pair, pair, count].concat());
        let RangeResponse { kvs } = decode(&response).unwrap();
        let pairs = Vec::from_iter(kvs.iter().map(|it| (&it.key[..], &it.value[..])));
        assert_eq!(pairs, [(&b"k"[..], &b"v"[..]); 2]);
    }
}
