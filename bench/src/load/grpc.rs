//! Minimal etcd client for load generation: gRPC over HTTP/2 without TLS.
//!
//! Response headers are not decoded. A unary call succeeded if its response has a DATA frame. The
//! response to a Txn must also report success and two results, and records are checked in full.

mod bank;
mod messages;

use std::sync::Arc;

use prost::bytes::Bytes;

use self::bank::BankCall;
use self::messages::{
    Call, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, decode,
};
use super::bank::BankLoad;
use super::records::{Records, Request};
use super::wire::{Decoded, Op, Wire};
use crate::error::BenchError;

const FRAME_HEADER_BYTES: usize = 9;
/// HTTP/2's default maximum frame size.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// The flow-control window of the connection, and of each stream.
const WINDOW_BYTES: u32 = 1 << 30;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const SETTING_INITIAL_WINDOW: [u8; 2] = [0, 4];

const FLAG_ACK: u8 = 1;
const FLAG_END_STREAM: u8 = 1;
const FLAG_END_HEADERS: u8 = 4;

/// One HTTP/2 connection to an etcd server.
#[derive(Debug)]
pub(crate) struct Grpc {
    value: Vec<u8>,
    next_stream: u32,
    records: Option<Records>,
    bank: Option<Arc<BankLoad>>,
    /// The streams whose response is checked, each with its response so far.
    checked: Vec<(u32, Expected, Vec<u8>)>,
    /// Streams that have received data but no trailers.
    answered: Vec<u32>,
    /// Bytes received since the server's window was last opened.
    received: u32,
}

impl Wire for Grpc {
    fn handshake(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        let setting = [&SETTING_INITIAL_WINDOW[..], &WINDOW_BYTES.to_be_bytes()].concat();
        frame(SETTINGS, 0, 0, &setting, out);
        frame(WINDOW_UPDATE, 0, 0, &WINDOW_BYTES.to_be_bytes(), out);
    }

    fn encode(&mut self, op: Op, keys: &[&[u8]], out: &mut Vec<u8>) {
        let (call, expected) = match (&self.bank, &mut self.records, op) {
            (Some(load), ..) => {
                let call = BankCall::new(load, keys);
                (call.start(), Some(Expected::Bank(call)))
            }
            (None, Some(records), _) => {
                let request = records.request(op, keys[0]);
                (record_call(&request), Some(Expected::Records(request)))
            }
            (None, None, Op::Set) => (Call::Put(self.put(keys[0])), None),
            (None, None, Op::Get) => (Call::Range(RangeRequest::of_key(keys[0])), None),
            (None, None, Op::SetPair) => {
                let puts = keys.iter().map(|key| RequestOp::put(self.put(key))).collect();
                (Call::Txn(TxnRequest::unconditional(puts)), Some(Expected::TxnSuccess))
            }
            _ => unreachable!("no suite sends {op:?} to etcd"),
        };
        self.send(&call, expected, out);
    }

    fn decode(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Decoded, BenchError> {
        let mut decoded = Decoded::default();
        while let Some((header, payload)) = take_frame(&input[decoded.consumed..])? {
            decoded.consumed += FRAME_HEADER_BYTES + payload.len();
            if let Some(outcome) = self.receive(header, payload, out)? {
                decoded.completed += 1;
                decoded.errors.extend(outcome.err());
            }
        }
        Ok(decoded)
    }
}

/// The content that a response must have.
#[derive(Debug)]
enum Expected {
    TxnSuccess,
    Records(Request),
    Bank(BankCall),
}

impl Expected {
    /// Checks a response. Returns the next call if the operation continues.
    fn check(&mut self, response: &Bytes) -> Result<Option<Call>, String> {
        let wrong = || wrong_reply(response);
        match self {
            Self::TxnSuccess => match decode(response) {
                Some(TxnResponse { succeeded: true, responses }) if responses.len() == 2 => {
                    Ok(None)
                }
                _ => Err(wrong()),
            },
            Self::Records(request) => {
                let RangeResponse { kvs } = decode(response).ok_or_else(wrong)?;
                let pairs = Vec::from_iter(kvs.into_iter().map(|pair| (pair.key, pair.value)));
                request.check(&pairs).map(|()| None)
            }
            Self::Bank(call) => call.advance(response),
        }
    }
}

fn wrong_reply(response: &[u8]) -> String {
    format!("wrong reply: {}", response.escape_ascii())
}

/// The header of a frame.
#[derive(Clone, Copy, Debug)]
struct Header {
    kind: u8,
    flags: u8,
    stream: u32,
}

impl Grpc {
    /// `value` is written by every put.
    pub(super) fn new(value: Vec<u8>) -> Self {
        Self {
            value,
            next_stream: 1,
            records: None,
            bank: None,
            checked: Vec::new(),
            answered: Vec::new(),
            received: 0,
        }
    }

    pub(super) fn with_records(records: Records) -> Self {
        Self { records: Some(records), ..Self::new(Vec::new()) }
    }

    pub(super) fn with_bank(load: Arc<BankLoad>) -> Self {
        Self { bank: Some(load), ..Self::new(Vec::new()) }
    }

    /// Appends a call on the next stream. Its response is checked if it has an `expected` content.
    fn send(&mut self, call: &Call, expected: Option<Expected>, out: &mut Vec<u8>) {
        let (stream, (method, body)) = (self.next_stream, call.encode());
        self.next_stream += 2;
        self.checked.extend(expected.map(|expected| (stream, expected, Vec::new())));
        frame(HEADERS, FLAG_END_HEADERS, stream, &request_headers(method), out);
        frame(DATA, FLAG_END_STREAM, stream, &body, out);
    }

    fn put(&self, key: &[u8]) -> PutRequest {
        PutRequest { key: key.to_vec(), value: self.value.clone() }
    }

    /// Handles a frame, and returns the outcome of the operation that it ends, if any.
    fn receive(
        &mut self,
        header: Header,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Result<(), String>>, BenchError> {
        let Header { kind, flags, stream } = header;
        let describe = |what: &str| {
            let text: String = payload.iter().map(|&b| printable(b)).collect();
            format!("{what}: {text}")
        };
        let refused = |what| Err(BenchError::Reply(describe(what)));
        let checked = self.checked.iter().position(|(id, ..)| *id == stream);
        match kind {
            DATA => {
                self.open_window(payload.len() as u32, out);
                if let Some(place) = checked {
                    self.checked[place].2.extend_from_slice(payload);
                }
                if !self.answered.contains(&stream) {
                    self.answered.push(stream);
                }
                Ok(None)
            }
            HEADERS if flags & FLAG_END_STREAM != 0 => {
                let call = checked.map(|place| self.checked.swap_remove(place));
                let Some(place) = self.answered.iter().position(|&s| s == stream) else {
                    return Ok(Some(Err(describe("gRPC call failed"))));
                };
                self.answered.swap_remove(place);
                let Some((_, mut expected, response)) = call else { return Ok(Some(Ok(()))) };
                match expected.check(&response.into()) {
                    Ok(Some(call)) => {
                        self.send(&call, Some(expected), out);
                        Ok(None)
                    }
                    outcome => Ok(Some(outcome.map(drop))),
                }
            }
            SETTINGS if flags & FLAG_ACK == 0 => {
                frame(SETTINGS, FLAG_ACK, 0, &[], out);
                Ok(None)
            }
            PING if flags & FLAG_ACK == 0 => {
                frame(PING, FLAG_ACK, 0, payload, out);
                Ok(None)
            }
            RST_STREAM => refused("gRPC call reset (RST_STREAM)"),
            GOAWAY => refused("server closed the connection (GOAWAY)"),
            _ => Ok(None),
        }
    }

    fn open_window(&mut self, bytes: u32, out: &mut Vec<u8>) {
        self.received += bytes;
        if self.received > WINDOW_BYTES / 2 {
            frame(WINDOW_UPDATE, 0, 0, &self.received.to_be_bytes(), out);
            self.received = 0;
        }
    }
}

fn printable(byte: u8) -> char {
    if byte.is_ascii_graphic() || byte == b' ' { char::from(byte) } else { '.' }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8], out: &mut Vec<u8>) {
    let length = (payload.len() as u32).to_be_bytes();
    out.extend_from_slice(&length[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
}

fn take_frame(input: &[u8]) -> Result<Option<(Header, &[u8])>, BenchError> {
    let Some((header, rest)) = input.split_at_checked(FRAME_HEADER_BYTES) else {
        return Ok(None);
    };
    let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(BenchError::Reply(format!("HTTP/2 frame too large: {length} bytes")));
    }
    let stream = u32::from_be_bytes([header[5] & 0x7f, header[6], header[7], header[8]]);
    let header = Header { kind: header[3], flags: header[4], stream };
    Ok(rest.get(..length).map(|payload| (header, payload)))
}

/// Returns the HPACK header block of a call (RFC 7541), without using the dynamic table.
fn request_headers(path: &str) -> Vec<u8> {
    const METHOD_POST: u8 = 0x83;
    const SCHEME_HTTP: u8 = 0x86;
    const NAME_AUTHORITY: u8 = 0x01;
    const NAME_PATH: u8 = 0x04;
    const NAME_CONTENT_TYPE: [u8; 2] = [0x0f, 0x10];
    const NAME_GIVEN: u8 = 0x00;
    let mut block = vec![METHOD_POST, SCHEME_HTTP, NAME_PATH];
    short_text(path, &mut block);
    block.push(NAME_AUTHORITY);
    short_text("localhost", &mut block);
    block.extend_from_slice(&NAME_CONTENT_TYPE);
    short_text("application/grpc", &mut block);
    block.push(NAME_GIVEN);
    short_text("te", &mut block);
    short_text("trailers", &mut block);
    block
}

/// Appends a string literal of less than 127 bytes, without Huffman coding.
fn short_text(text: &str, block: &mut Vec<u8>) {
    block.push(text.len() as u8);
    block.extend_from_slice(text.as_bytes());
}

fn record_call(request: &Request) -> Call {
    match request {
        Request::Put { key, value } => {
            Call::Put(PutRequest { key: key.to_vec(), value: value.to_vec() })
        }
        Request::Get { key } => Call::Range(RangeRequest::of_key(key)),
        Request::Scan { start, end, limit } => Call::Range(RangeRequest {
            key: start.to_vec(),
            range_end: end.to_vec(),
            limit: *limit as i64,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(stream: u32) -> Vec<u8> {
        let mut bytes = Vec::new();
        frame(HEADERS, FLAG_END_HEADERS, stream, b"\x88", &mut bytes);
        frame(DATA, 0, stream, b"\0\0\0\0\0", &mut bytes);
        let end = FLAG_END_HEADERS | FLAG_END_STREAM;
        frame(HEADERS, end, stream, b"\x88", &mut bytes);
        bytes
    }

    #[test]
    fn a_call_with_data_is_an_answer() {
        let mut grpc = Grpc::new(Vec::new());
        let mut bytes = reply(1);
        bytes.extend(reply(3));
        let whole = bytes.len();
        let decoded = grpc.decode(&bytes[..whole - 1], &mut Vec::new()).unwrap();
        assert_eq!(decoded.completed, 1);
        let rest = &bytes[decoded.consumed..];
        assert_eq!(grpc.decode(rest, &mut Vec::new()).unwrap().completed, 1);
    }

    #[test]
    fn a_call_without_data_is_an_error() {
        let mut bytes = Vec::new();
        frame(HEADERS, FLAG_END_STREAM, 1, b"bad", &mut bytes);
        let decoded = Grpc::new(Vec::new()).decode(&bytes, &mut Vec::new()).unwrap();
        assert_eq!(decoded.errors, ["gRPC call failed: bad"]);
    }

    #[test]
    fn a_txn_must_succeed_with_two_responses() {
        let errors = |message: &[u8]| {
            let (mut grpc, mut bytes) = (Grpc::new(Vec::new()), Vec::new());
            grpc.encode(Op::SetPair, &[b"a", b"b"], &mut Vec::new());
            frame(DATA, 0, 1, &[0, 0, 0, 0, message.len() as u8], &mut bytes);
            frame(DATA, 0, 1, message, &mut bytes);
            frame(HEADERS, FLAG_END_STREAM, 1, b"", &mut bytes);
            grpc.decode(&bytes, &mut Vec::new()).unwrap().errors.len()
        };
        let (header, succeeded, put) = (b"\x0a\x02\x18\x07", b"\x10\x01", b"\x1a\x02\x12\x00");
        assert_eq!(errors(&[&header[..], succeeded, put, put].concat()), 0);
        assert_eq!(errors(&[&header[..], succeeded, put].concat()), 1);
        assert_eq!(errors(&[&header[..], put, put].concat()), 1);
    }

    #[test]
    fn pings_and_settings_are_acknowledged() {
        let (mut bytes, mut out) = (Vec::new(), Vec::new());
        frame(SETTINGS, 0, 0, &[], &mut bytes);
        frame(PING, 0, 0, b"12345678", &mut bytes);
        Grpc::new(Vec::new()).decode(&bytes, &mut out).unwrap();
        assert_eq!(out.len(), 2 * FRAME_HEADER_BYTES + 8);
        assert_eq!((out[3], out[4]), (SETTINGS, FLAG_ACK));
    }
}
