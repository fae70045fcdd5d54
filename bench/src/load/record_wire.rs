//! Requests on records in RESP, as the servers of `bench ycsb` accept them.
//!
//! The commands are `PUT key value`, `GET key` and `SCAN start end limit`. Each reply is an error,
//! or an array of keys and values in turn.

use std::collections::VecDeque;

use super::records::{Records, Request};
use super::resp::{Reply, command, parse};
use super::wire::{Decoded, Op, Wire};
use crate::error::BenchError;

/// One connection to such a server.
#[derive(Debug)]
pub(super) struct RecordWire {
    records: Records,
    in_flight: VecDeque<Request>,
}

impl RecordWire {
    pub(super) fn new(records: Records) -> Self {
        Self { records, in_flight: VecDeque::new() }
    }
}

impl Wire for RecordWire {
    fn encode(&mut self, op: Op, keys: &[&[u8]], out: &mut Vec<u8>) {
        let request = self.records.request(op, keys[0]);
        match &request {
            Request::Put { key, value } => command(&[b"PUT", key, value], out),
            Request::Get { key } => command(&[b"GET", key], out),
            Request::Scan { start, end, limit } => {
                command(&[b"SCAN", start, end, limit.to_string().as_bytes()], out);
            }
        }
        self.in_flight.push_back(request);
    }

    fn decode(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<Decoded, BenchError> {
        let mut decoded = Decoded::default();
        while let Some((reply, length)) = parse(&input[decoded.consumed..], 0)? {
            let unrequested = || BenchError::Reply("more replies than requests".to_owned());
            let request = self.in_flight.pop_front().ok_or_else(unrequested)?;
            decoded.consumed += length;
            decoded.completed += 1;
            decoded.errors.extend(match pairs(&reply) {
                Some(pairs) => request.check(&pairs).err(),
                None => Some(format!("{reply:?}")),
            });
        }
        Ok(decoded)
    }
}

fn pairs(reply: &Reply) -> Option<Vec<(&[u8], &[u8])>> {
    let Reply::List(items) = reply else { return None };
    let pairs = items.chunks(2).map(|pair| match pair {
        [Reply::Text(key), Reply::Text(value)] => Some((&key[..], &value[..])),
        _ => None,
    });
    pairs.collect()
}

/// Returns the request in a parsed command, or `None` if it is not one.
pub(crate) fn decode_request(command: Reply) -> Option<Request> {
    let Reply::List(words) = command else { return None };
    let mut words = words.into_iter();
    let mut word = || match words.next()? {
        Reply::Text(word) => Some(word),
        _ => None,
    };
    match &word()?[..] {
        b"PUT" => Some(Request::Put { key: word()?, value: word()? }),
        b"GET" => Some(Request::Get { key: word()? }),
        b"SCAN" => {
            let (start, end) = (word()?, word()?);
            let limit = String::from_utf8(word()?).ok()?.parse().ok()?;
            Some(Request::Scan { start, end, limit })
        }
        _ => None,
    }
}
