//! A client of etcd's protocol, as much as the tests need: calls, and streams.

use std::net::SocketAddr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use chainfire::api::{
    KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse, StatusRequest, StatusResponse,
};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use prost::Message;
use tokio::net::TcpStream;
use tonic::codegen::http::{HeaderMap, Request, Response};

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The server said so.
    Refused(String),
    /// The connection broke: nobody knows what became of the call.
    Broken,
}

impl Failure {
    /// Whether what was asked for may have been done.
    pub(crate) fn is_open(&self) -> bool {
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

/// Messages that a node sends.
pub(crate) struct Answers {
    body: RecvStream,
    bytes: BytesMut,
    wishes: SendStream<Bytes>,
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
        // Another service than etcd's has its whole path.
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
        let (response, mut wishes) =
            requests.send_request(request, false).map_err(|_| Failure::Broken)?;
        // A server that replies to the headers alone resets the stream, possibly before this line
        // runs (RFC 9113, 8.1). The response is then still readable.
        let _ = wishes.send_data(framed(first), end);
        Ok((response.await.map_err(|_| Failure::Broken)?, wishes))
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
    ) -> Result<Answers, Failure> {
        let (response, wishes) = self.send(path, first, end).await?;
        if let Some(Err(refused)) = status(response.headers()) {
            return Err(refused);
        }
        Ok(Answers { body: response.into_body(), bytes: BytesMut::new(), wishes })
    }

    pub(crate) async fn call<R>(&self, path: &str, request: &impl Message) -> Result<R, Failure>
    where
        R: Message + Default,
    {
        let mut answers = self.begin(path, request, true).await?;
        answers.next().await?.ok_or(Failure::Broken)
    }

    /// Opens a stream with its first message.
    pub(crate) async fn stream(
        &self,
        path: &str,
        first: &impl Message,
    ) -> Result<Answers, Failure> {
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

    pub(crate) async fn status(&self) -> Result<StatusResponse, Failure> {
        self.call("Maintenance/Status", &StatusRequest {}).await
    }
}

impl Answers {
    /// Says more on the stream.
    pub(crate) fn wish(&mut self, wish: &impl Message) {
        self.wishes.send_data(framed(wish), false).unwrap();
    }

    /// Says that this was all.
    pub(crate) fn end_wishes(&mut self) {
        self.wishes.send_data(Bytes::new(), true).unwrap();
    }

    /// The next message, or none at the end.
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
                    // The connection may have gone meanwhile: the next read says so.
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
