//! A minimal client of etcd's gRPC API, with unary calls and streams.

use std::net::SocketAddr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use chainfire::api::watch_request::RequestUnion;
use chainfire::api::{
    CompactionRequest, KeyValue, Member, MemberListResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
    request_op,
};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use prost::Message;
use tokio::net::TcpStream;
use tonic::codegen::http::{HeaderMap, Request, Response};

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The server returned this error message.
    Refused(String),
    /// The connection broke, so the outcome of the call is unknown.
    Broken,
}

impl Failure {
    /// Whether the request may have been applied.
    pub(crate) fn is_uncertain(&self) -> bool {
        match self {
            Self::Refused(text) => text == "etcdserver: request timed out",
            Self::Broken => true,
        }
    }
}

/// A connection to a node.
#[derive(Clone)]
pub(crate) struct Client {
    address: SocketAddr,
    requests: SendRequest<Bytes>,
    /// Sent with every request.
    pub(crate) token: Option<String>,
}

/// Both directions of a gRPC call.
pub(crate) struct Stream {
    body: RecvStream,
    bytes: BytesMut,
    sender: SendStream<Bytes>,
}

pub(crate) fn range_of(key: &'static str, range_end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: range_end.into(), ..RangeRequest::default() }
}

/// An empty `range_end` watches only `key`.
pub(crate) fn watch_of(key: &str, range_end: &str, start_revision: i64) -> WatchCreateRequest {
    let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
    WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() }
}

/// Returns a transaction without conditions.
pub(crate) fn txn_of(ops: impl IntoIterator<Item = request_op::Request>) -> TxnRequest {
    let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

fn framed(message: &impl Message) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u8(0);
    bytes.put_u32(message.encoded_len() as u32);
    message.encode(&mut bytes).unwrap();
    bytes.freeze()
}

fn status(headers: &HeaderMap) -> Option<Result<(), Failure>> {
    let code = headers.get("grpc-status")?;
    let text = headers.get("grpc-message").and_then(|text| text.to_str().ok()).unwrap_or_default();
    let refused = || Failure::Refused(text.replace("%20", " ").replace("%2C", ","));
    Some(if code == "0" { Ok(()) } else { Err(refused()) })
}

impl Client {
    pub(crate) async fn connect(address: SocketAddr) -> Result<Self, Failure> {
        let stream = TcpStream::connect(address).await.map_err(|_| Failure::Broken)?;
        stream.set_nodelay(true).map_err(|_| Failure::Broken)?;
        let (requests, connection) =
            h2::client::handshake(stream).await.map_err(|_| Failure::Broken)?;
        tokio::spawn(async move { drop(connection.await) });
        Ok(Self { address, requests, token: None })
    }

    async fn send(
        &self,
        path: &str,
        first: &impl Message,
        end: bool,
    ) -> Result<(Response<RecvStream>, SendStream<Bytes>), Failure> {
        // A service outside `etcdserverpb` is named by its full path.
        let package = if path.starts_with('/') { "" } else { "/etcdserverpb." };
        let request = Request::post(format!("http://{}{package}{path}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let request = match &self.token {
            Some(token) => request.header("token", token),
            None => request,
        };
        let request = request.body(()).unwrap();
        let mut requests = self.requests.clone().ready().await.map_err(|_| Failure::Broken)?;
        let (response, mut sender) =
            requests.send_request(request, false).map_err(|_| Failure::Broken)?;
        // A server that replies to the headers alone resets the stream, possibly before this line
        // runs (RFC 9113, 8.1). The response is then still readable.
        let _ = sender.send_data(framed(first), end);
        Ok((response.await.map_err(|_| Failure::Broken)?, sender))
    }

    /// Whether an empty request gets any status other than UNIMPLEMENTED.
    pub(crate) async fn is_implemented(&self, path: &str) -> Result<bool, Failure> {
        let (response, _) = self.send(path, &(), true).await?;
        let status = tonic::Status::from_header_map(response.headers());
        Ok(status.is_none_or(|status| status.code() != tonic::Code::Unimplemented))
    }

    /// Starts a call. With `end`, its first message is also its last.
    pub(crate) async fn begin(
        &self,
        path: &str,
        first: &impl Message,
        end: bool,
    ) -> Result<Stream, Failure> {
        let (response, sender) = self.send(path, first, end).await?;
        if let Some(Err(refused)) = status(response.headers()) {
            return Err(refused);
        }
        Ok(Stream { body: response.into_body(), bytes: BytesMut::new(), sender })
    }

    pub(crate) async fn call<R>(&self, path: &str, request: &impl Message) -> Result<R, Failure>
    where
        R: Message + Default,
    {
        let mut stream = self.begin(path, request, true).await?;
        stream.next().await?.ok_or(Failure::Broken)
    }

    /// Opens a stream with its first message.
    pub(crate) async fn stream(&self, path: &str, first: &impl Message) -> Result<Stream, Failure> {
        self.begin(path, first, false).await
    }

    pub(crate) async fn put(&self, key: &str, value: &str) -> Result<i64, Failure> {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        let put = PutRequest { key, value, ..PutRequest::default() };
        self.call::<PutResponse>("KV/Put", &put).await.map(|put| put.header.unwrap().revision)
    }

    pub(crate) async fn get(&self, key: &str) -> Result<Option<KeyValue>, Failure> {
        let range = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
        self.call::<RangeResponse>("KV/Range", &range).await.map(|mut found| found.kvs.pop())
    }

    pub(crate) async fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Failure> {
        self.call("KV/Txn", request).await
    }

    pub(crate) async fn compact(&self, revision: i64) -> Result<(), Failure> {
        self.call("KV/Compact", &CompactionRequest { revision, physical: false }).await
    }

    /// Opens a watch stream with one watch.
    pub(crate) async fn watch(&self, create: WatchCreateRequest) -> Result<Stream, Failure> {
        let request = WatchRequest { request_union: Some(RequestUnion::Create(create)) };
        self.stream("Watch/Watch", &request).await
    }

    pub(crate) async fn members(&self) -> Vec<Member> {
        self.call::<MemberListResponse>("Cluster/MemberList", &()).await.unwrap().members
    }
}

impl Stream {
    /// Sends another request.
    pub(crate) fn send(&mut self, request: &impl Message) {
        self.sender.send_data(framed(request), false).unwrap();
    }

    /// Half-closes the stream. Responses still arrive.
    pub(crate) fn close_send(&mut self) {
        self.sender.send_data(Bytes::new(), true).unwrap();
    }

    /// Returns the next response, or `None` at the end of the stream.
    pub(crate) async fn next<R: Message + Default>(&mut self) -> Result<Option<R>, Failure> {
        loop {
            if let Some((head, rest)) = self.bytes.split_first_chunk::<5>() {
                let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
                if rest.len() >= length {
                    self.bytes.advance(5);
                    let message = self.bytes.split_to(length);
                    return Ok(Some(R::decode(message).unwrap()));
                }
            }
            match self.body.data().await {
                Some(Ok(part)) => {
                    // If the connection is closed, the next read fails.
                    let _ = self.body.flow_control().release_capacity(part.len());
                    self.bytes.extend_from_slice(&part);
                }
                Some(Err(_)) => return Err(Failure::Broken),
                None => break,
            }
        }
        let trailers = self.body.trailers().await.map_err(|_| Failure::Broken)?;
        trailers.as_ref().and_then(status).unwrap_or(Err(Failure::Broken)).map(|()| None)
    }
}
