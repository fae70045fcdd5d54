//! Requests on records in the HTTP interface of `range-store`. Its values are texts, so a record
//! travels and is stored as base64.

use std::collections::VecDeque;
use std::io::{self, Write};

use base64::prelude::{BASE64_STANDARD, Engine};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde::Deserialize;

use super::records::{Records, Request};
use super::wire::{Decoded, Op, Wire};
use crate::error::{BenchError, Context};

const HEADERS_MAX: usize = 8;

#[derive(Deserialize)]
struct Page<'a> {
    #[serde(borrow)]
    items: Vec<Item<'a>>,
}

#[derive(Deserialize)]
struct Item<'a> {
    key: Key,
    reply: &'a str,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Key {
    Text(String),
    Bytes(Vec<u8>),
}

/// One connection, which is kept alive.
#[derive(Debug)]
pub(super) struct Http {
    records: Records,
    in_flight: VecDeque<Request>,
}

impl Http {
    pub(super) fn new(records: Records) -> Self {
        Self { records, in_flight: VecDeque::new() }
    }
}

impl Wire for Http {
    fn encode(&mut self, op: Op, keys: &[&[u8]], out: &mut Vec<u8>) {
        const REST: &str = "HTTP/1.1\r\nHost: localhost\r\n";
        let request = self.records.request(op, keys[0]);
        let escape = |key| percent_encode(key, NON_ALPHANUMERIC);
        // Writing to a vector cannot fail.
        let _ = match &request {
            Request::Put { key, value } => {
                let body = format!(r#"{{"put":"{}"}}"#, BASE64_STANDARD.encode(value));
                let (key, bytes) = (escape(key), body.len());
                write!(out, "POST /v1/write/{key} {REST}Content-Length: {bytes}\r\n\r\n{body}")
            }
            Request::Get { key } => write!(out, "GET /v1/read/{} {REST}\r\n", escape(key)),
            Request::Scan { start, end, limit } => {
                let (start, end) = (escape(start), escape(end));
                write!(out, "GET /v1/scan?start={start}&end={end}&limit={limit} {REST}\r\n")
            }
        };
        self.in_flight.push_back(request);
    }

    fn decode(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<Decoded, BenchError> {
        let mut decoded = Decoded::default();
        while let Some(response) = parse(&input[decoded.consumed..]).context("decoding a reply")? {
            let unrequested = || BenchError::Reply("more replies than requests".to_owned());
            let request = self.in_flight.pop_front().ok_or_else(unrequested)?;
            decoded.consumed += response.bytes;
            decoded.completed += 1;
            decoded.errors.extend(match records(&request, &response) {
                Some(records) => request.check(&records).err(),
                None => Some(response.body.escape_ascii().to_string()),
            });
        }
        Ok(decoded)
    }
}

struct Response<'a> {
    is_ok: bool,
    body: &'a [u8],
    /// Its length with the head.
    bytes: usize,
}

/// Returns the first response, once it is complete.
fn parse(input: &[u8]) -> io::Result<Option<Response<'_>>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(start) = head.parse(input).map_err(io::Error::other)? else {
        return Ok(None);
    };
    let length = head.headers.iter().find(|it| it.name.eq_ignore_ascii_case("content-length"));
    let length = length.and_then(|it| str::from_utf8(it.value).ok()?.parse::<usize>().ok());
    let bytes = start + length.ok_or_else(|| io::Error::other("it has no Content-Length"))?;
    Ok(input.get(start..bytes).map(|body| Response { is_ok: head.code == Some(200), body, bytes }))
}

/// Returns the keys and values in a response, or `None` if it is an error.
fn records(request: &Request, response: &Response<'_>) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    let body = response.is_ok.then_some(response.body)?;
    let value = |text: &str| BASE64_STANDARD.decode(text).ok();
    match request {
        Request::Put { .. } => Some(Vec::new()),
        Request::Get { key } => {
            Some(vec![(key.clone(), value(serde_json::from_slice(body).ok()?)?)])
        }
        Request::Scan { .. } => {
            let record = |Item { key, reply }: Item<'_>| match key {
                Key::Text(key) => Some((key.into_bytes(), value(reply)?)),
                Key::Bytes(key) => Some((key, value(reply)?)),
            };
            serde_json::from_slice::<Page<'_>>(body).ok()?.items.into_iter().map(record).collect()
        }
    }
}
