//! The JSON gateway. Like etcd's, it transcodes a POST to `/v3/...` into a gRPC call, and the
//! response back into JSON.

mod schema;
mod transcode;

use std::convert::Infallible;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use serde::de::DeserializeSeed;
use serde_json::{Deserializer, json};
use server_common::browsers::{is_from_another_site, is_trusted_host};
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use tonic::codegen::http::{self, Method, Response, StatusCode};
use tonic::codegen::tokio_stream::{self, StreamExt};
use tonic::{Code, Status};

use super::context::TOKEN_KEYS;
use super::status::too_large;
use super::{REQUEST_BYTES_MAX, REQUIRE_LEADER, Router};
pub(super) use schema::Call;
use transcode::{ToWire, from_wire};

/// Time allowed for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Size of the gRPC message prefix: compression flag and length.
const HEAD_BYTES: usize = 5;

/// Serves one gateway request.
pub(super) async fn serve(
    router: Router,
    call: &'static Call,
    request: http::Request<Body>,
) -> Result<Response<Body>, Infallible> {
    if request.method() != Method::POST {
        return Ok(respond(StatusCode::METHOD_NOT_ALLOWED, Body::new("use POST\n".to_owned())));
    }
    Ok(invoke(router, call, request).await)
}

async fn invoke(
    mut router: Router,
    call: &'static Call,
    request: http::Request<Body>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let mut request = match to_grpc(call, body).await {
        Ok(request) => request,
        Err(status) => return error_response(&status),
    };
    if is_from_another_site(&head.headers) {
        return error_response(&Status::permission_denied(
            "pages of other sites may not use this server",
        ));
    }
    if let Some(origin) = &mut router.origin {
        origin.may_be_web_page = !is_trusted_host(&head.headers);
    }
    for key in TOKEN_KEYS.into_iter().chain([REQUIRE_LEADER]) {
        // etcd's gateway passes on headers with this prefix as gRPC metadata.
        let prefixed = head.headers.get(format!("grpc-metadata-{key}"));
        if let Some(value) = prefixed.or_else(|| head.headers.get(key)) {
            request.headers_mut().insert(key, value.clone());
        }
    }
    let Ok(response) = router.call(request).await;
    if let Some(status) = failure(response.headers()) {
        return error_response(&status);
    }
    if call.streams {
        let mut frames = BodyStream::new(response.into_body());
        // If the stream fails immediately, reflect that in the HTTP status.
        let first = frames.next().await;
        let trailers = first.as_ref().and_then(|frame| frame.as_ref().ok()?.trailers_ref());
        let failed = trailers.and_then(failure).map(|status| http_code(status.code()));
        let frames = StreamBody::new(tokio_stream::iter(first).chain(frames));
        return respond(failed.unwrap_or(StatusCode::OK), lines(call, Body::new(frames)));
    }
    let Ok(response) = response.into_body().collect().await else {
        return error_response(&Status::unavailable("the response was interrupted"));
    };
    if let Some(status) = response.trailers().and_then(failure) {
        return error_response(&status);
    }
    let (response, mut text) = (response.to_bytes(), String::new());
    match from_wire(call.response, response.slice(HEAD_BYTES.min(response.len())..), &mut text) {
        Some(()) => respond(StatusCode::OK, Body::new(text)),
        None => {
            error_response(&Status::internal("cannot encode the response as JSON; report this bug"))
        }
    }
}

/// Reads a body. One that is too long is discarded to its end, because closing the connection with
/// unread input would reset it before the client has the error.
async fn read_body(mut body: Body) -> Result<Vec<u8>, Status> {
    let (mut text, mut bytes) = (Vec::new(), 0);
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|_| Status::invalid_argument("the request body is incomplete"))?;
        let data = frame.into_data().unwrap_or_default();
        bytes += data.len();
        // The limit fits the largest command even in Base64.
        if bytes <= REQUEST_BYTES_MAX {
            text.extend_from_slice(&data);
        }
    }
    if bytes > REQUEST_BYTES_MAX { Err(too_large(bytes)) } else { Ok(text) }
}

/// Transcodes a JSON body into a gRPC request.
async fn to_grpc(call: &Call, body: Body) -> Result<http::Request<Body>, Status> {
    let text = timeout(BODY_TIMEOUT, read_body(body)).await;
    let text =
        text.map_err(|_| Status::deadline_exceeded("timed out reading the request body"))??;
    let mut texts = Deserializer::from_slice(&text);
    let mut messages = BytesMut::new();
    while texts.end().is_err() {
        let start = messages.len() + HEAD_BYTES;
        messages.put_bytes(0, HEAD_BYTES);
        let read = ToWire(call.request, &mut messages).deserialize(&mut texts);
        read.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let length = (messages.len() - start) as u32;
        messages[start - 4..start].copy_from_slice(&length.to_be_bytes());
        // A unary call has exactly one message. Trailing input is ignored.
        if !call.streams {
            break;
        }
    }
    if messages.is_empty() && !call.streams {
        messages.put_bytes(0, HEAD_BYTES);
    }
    let mut request = http::Request::new(Body::new(Full::new(messages.freeze())));
    *request.method_mut() = Method::POST;
    *request.version_mut() = http::Version::HTTP_2;
    *request.uri_mut() = http::Uri::from_static(call.rpc);
    let kind = HeaderValue::from_static("application/grpc");
    request.headers_mut().insert(CONTENT_TYPE, kind);
    Ok(request)
}

/// Why a call failed, if it did.
fn failure(headers: &HeaderMap) -> Option<Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok)
}

/// The messages of a stream, each on a line of its own.
fn lines(call: &'static Call, body: Body) -> Body {
    let mut waiting = BytesMut::new();
    Body::new(body.map_frame(move |frame| {
        let text = match frame.into_data() {
            Ok(data) => {
                waiting.extend_from_slice(&data);
                let line = |message| {
                    let mut line = r#"{"result":"#.to_owned();
                    from_wire(call.response, message, &mut line)?;
                    line.push_str("}\n");
                    Some(line)
                };
                std::iter::from_fn(|| message(&mut waiting)).filter_map(line).collect()
            }
            Err(frame) => {
                let failure = frame.trailers_ref().and_then(failure);
                failure.map_or(String::new(), |status| {
                    let http = http_code(status.code());
                    let error = json!({
                        "code": status.code() as i32,
                        "grpc_code": status.code() as i32,
                        "http_code": http.as_u16(),
                        "http_status": http.canonical_reason(),
                        "message": status.message(),
                    });
                    format!("{}\n", json!({ "error": error }))
                })
            }
        };
        http_body::Frame::data(Bytes::from(text))
    }))
}

/// Takes the next gRPC message from the buffer, if it is complete.
fn message(waiting: &mut BytesMut) -> Option<Bytes> {
    let length = u32::from_be_bytes(waiting.get(1..HEAD_BYTES)?.try_into().ok()?) as usize;
    if waiting.len() < HEAD_BYTES + length {
        return None;
    }
    Some(waiting.split_to(HEAD_BYTES + length).freeze().slice(HEAD_BYTES..))
}

fn error_response(status: &Status) -> Response<Body> {
    let (text, code) = (status.message(), status.code() as i32);
    let text = json!({ "error": text, "message": text, "code": code });
    respond(http_code(status.code()), Body::new(text.to_string()))
}

fn respond(code: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    let kind = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

/// Maps a gRPC status code to an HTTP status.
const fn http_code(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::FailedPrecondition => StatusCode::PRECONDITION_FAILED,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
