//! Minimal etcd client for load generation: gRPC over HTTP/2 without TLS.
//!
//! Response headers are not decoded. A unary call succeeded if its response has a DATA frame. The
//! response to a Txn must also report success and two results, and records are checked in full.

mod bank;

use std::sync::Arc;

use self::bank::BankCall;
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

const PUT: &str = "/etcdserverpb.KV/Put";
/// Linearizable unless a request says otherwise.
const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";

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
        let (stream, mut message) = (self.next_stream, Vec::new());
        if let Some(load) = &self.bank {
            let call = BankCall::new(load, keys);
            let method = call.start(&mut message);
            self.checked.push((stream, Expected::Bank(call), Vec::new()));
            return self.send(method, &message, out);
        }
        let method = match (&mut self.records, op) {
            (Some(records), _) => {
                let request = records.request(op, keys[0]);
                let method = encode_request(&request, &mut message);
                self.checked.push((stream, Expected::Records(request), Vec::new()));
                method
            }
            (None, Op::Set) => {
                message = self.put(keys[0]);
                PUT
            }
            (None, Op::Get) => {
                bytes_field(1, keys[0], &mut message);
                RANGE
            }
            (None, Op::SetPair) => {
                // Field 2 is both `RequestOp.request_put` and `TxnRequest.success`.
                for key in keys {
                    let mut request = Vec::new();
                    bytes_field(2, &self.put(key), &mut request);
                    bytes_field(2, &request, &mut message);
                }
                self.checked.push((stream, Expected::TxnSuccess, Vec::new()));
                TXN
            }
            _ => unreachable!("no suite sends {op:?} to etcd"),
        };
        self.send(method, &message, out);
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
    /// Checks a response. Returns a `TxnRequest` if the operation continues with one.
    fn check(&mut self, response: &[u8]) -> Result<Option<Vec<u8>>, String> {
        let wrong = || wrong_reply(response);
        match self {
            Self::TxnSuccess => is_txn_success(response).then_some(None).ok_or_else(wrong),
            Self::Records(request) => {
                request.check(&key_values(response).ok_or_else(wrong)?).map(|()| None)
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

    /// Appends a call on the next stream.
    fn send(&mut self, method: &str, message: &[u8], out: &mut Vec<u8>) {
        let stream = self.next_stream;
        self.next_stream += 2;
        frame(HEADERS, FLAG_END_HEADERS, stream, &request_headers(method), out);
        let mut body = vec![0];
        body.extend_from_slice(&(message.len() as u32).to_be_bytes());
        body.extend_from_slice(message);
        frame(DATA, FLAG_END_STREAM, stream, &body, out);
    }

    /// Returns a `PutRequest`.
    fn put(&self, key: &[u8]) -> Vec<u8> {
        let mut message = Vec::with_capacity(key.len() + self.value.len() + 16);
        bytes_field(1, key, &mut message);
        bytes_field(2, &self.value, &mut message);
        message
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
                match expected.check(&response) {
                    Ok(Some(message)) => {
                        self.checked.push((self.next_stream, expected, Vec::new()));
                        self.send(TXN, &message, out);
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

/// Returns whether a framed `TxnResponse` has `succeeded` set, and two responses.
fn is_txn_success(response: &[u8]) -> bool {
    const SUCCEEDED: u8 = 2 << 3;
    const RESPONSE: u8 = 3 << 3 | 2;
    let (mut rest, mut succeeded, mut responses) =
        (response.get(5..).unwrap_or_default(), false, 0);
    // Without previous values, every field is shorter than 128 bytes.
    while let [tag, value, tail @ ..] = rest {
        succeeded |= (*tag, *value) == (SUCCEEDED, 1);
        responses += usize::from(*tag == RESPONSE);
        let length = if *tag == SUCCEEDED { 0 } else { usize::from(*value) };
        let Some(tail) = tail.get(length..) else { return false };
        rest = tail;
    }
    succeeded && responses == 2
}

/// Appends a `PutRequest` or a `RangeRequest`, and returns its method.
fn encode_request(request: &Request, message: &mut Vec<u8>) -> &'static str {
    const LIMIT: u8 = 3 << 3;
    match request {
        Request::Put { key, value } => {
            bytes_field(1, key, message);
            bytes_field(2, value, message);
            PUT
        }
        Request::Get { key } => {
            bytes_field(1, key, message);
            RANGE
        }
        Request::Scan { start, end, limit } => {
            bytes_field(1, start, message);
            bytes_field(2, end, message);
            message.push(LIMIT);
            varint(*limit, message);
            RANGE
        }
    }
}

/// Returns the keys and values in a framed `RangeResponse` or `PutResponse`.
fn key_values(response: &[u8]) -> Option<Vec<(&[u8], &[u8])>> {
    let (mut rest, mut pairs) = (response.get(5..)?, Vec::new());
    while let Some(mut pair) = take_bytes_field(2, &mut rest) {
        pairs.push((take_bytes_field(1, &mut pair)?, take_bytes_field(5, &mut pair)?));
    }
    Some(pairs)
}

/// Skips to the next length-delimited field with this number. etcd's other fields are varints.
fn take_bytes_field<'a>(number: usize, message: &mut &'a [u8]) -> Option<&'a [u8]> {
    loop {
        let (tag, length) = (take_varint(message)?, take_varint(message)?);
        if tag & 7 == 2 {
            let (bytes, rest) = message.split_at_checked(length)?;
            *message = rest;
            if tag >> 3 == number {
                return Some(bytes);
            }
        }
    }
}

fn take_varint(message: &mut &[u8]) -> Option<usize> {
    let (bytes, rest) = message.split_at(1 + message.iter().position(|byte| *byte < 0x80)?);
    *message = rest;
    Some(bytes.iter().rfold(0, |number, byte| number << 7 | usize::from(byte & 0x7f)))
}

/// Appends a length-delimited protobuf field.
fn bytes_field(number: u8, bytes: &[u8], message: &mut Vec<u8>) {
    message.push(number << 3 | 2);
    varint(bytes.len(), message);
    message.extend_from_slice(bytes);
}

fn varint(mut number: usize, message: &mut Vec<u8>) {
    while number >= 0x80 {
        message.push(number as u8 | 0x80);
        number >>= 7;
    }
    message.push(number as u8);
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
    fn keys_and_values_are_found_among_other_fields() {
        let (header, count) = (b"\0\0\0\0\x1c\x0a\x02\x18\x07", b"\x20\x02");
        let pair = b"\x12\x09\x0a\x01k\x10\xac\x02\x2a\x01v";
        let response = [&header[..], pair, pair, count].concat();
        assert_eq!(key_values(&response).unwrap(), [(&b"k"[..], &b"v"[..]); 2]);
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

    #[test]
    fn long_fields_have_long_lengths() {
        let mut message = Vec::new();
        bytes_field(2, &[7; 300], &mut message);
        assert_eq!(message[..3], [0x12, 0xac, 0x02]);
    }
}
