//! Minimal NATS client: JetStream publishes with acknowledgements, and API requests.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::resp::line_end;
use super::slots::slot;
use super::socket::{connect, receive};
use super::wire::{Decoded, Op, Wire};
use crate::error::{BenchError, Context};

/// The number of streams, each a Raft group. A key is published on `bench.<slot % STREAMS>`.
pub(crate) const STREAMS: usize = 6;
const TIMEOUT: Duration = Duration::from_secs(2);

/// One connection that publishes values.
#[derive(Debug)]
pub(super) struct Publisher {
    inbox: String,
    value: Vec<u8>,
}

impl Publisher {
    pub(super) fn new(value: Vec<u8>) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self { inbox: format!("_INBOX.{}", NEXT.fetch_add(1, Ordering::Relaxed)), value }
    }

    /// Appends a message that consists of `prefix` and the value.
    fn publish(&self, subject: impl std::fmt::Display, prefix: &[u8], out: &mut Vec<u8>) {
        // Writing to a vector cannot fail.
        let _ = write!(out, "PUB {subject} {} {}\r\n", self.inbox, prefix.len() + self.value.len());
        for part in [prefix, &self.value, b"\r\n"] {
            out.extend_from_slice(part);
        }
    }
}

impl Wire for Publisher {
    fn handshake(&mut self, out: &mut Vec<u8>) {
        let _ = write!(out, "CONNECT {{\"verbose\":false}}\r\nSUB {} 1\r\n", self.inbox);
    }

    fn encode(&mut self, op: Op, keys: &[&[u8]], out: &mut Vec<u8>) {
        assert_eq!(op, Op::Set, "NATS is measured with writes only");
        self.publish(format_args!("bench.{}", slot(keys[0]) % STREAMS), keys[0], out);
    }

    fn decode(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Decoded, BenchError> {
        let mut decoded = Decoded::default();
        decoded.consumed = each_message(input, out, |payload| {
            decoded.completed += 1;
            if !payload.starts_with(b"{\"stream\"") {
                decoded.errors.push(String::from_utf8_lossy(payload).into_owned());
            }
        })?;
        Ok(decoded)
    }
}

/// Passes the payload of each complete message to `found`, answers pings, and returns the number
/// of bytes consumed.
fn each_message(
    input: &[u8],
    out: &mut Vec<u8>,
    mut found: impl FnMut(&[u8]),
) -> Result<usize, BenchError> {
    let mut at = 0;
    while let Some(end) = line_end(&input[at..]) {
        let line = String::from_utf8_lossy(&input[at..at + end]);
        let unexpected = || BenchError::Reply(line.to_string());
        let mut next = at + end + 2;
        match line.split(' ').next() {
            Some("MSG") => {
                let length = line.rsplit(' ').next().and_then(|word| word.parse().ok());
                let length: usize = length.ok_or_else(unexpected)?;
                let Some(payload) = input.get(next..next + length + 2) else { break };
                found(&payload[..length]);
                next += length + 2;
            }
            Some("PING") => out.extend_from_slice(b"PONG\r\n"),
            Some("INFO") => {}
            _ => return Err(unexpected()),
        }
        at = next;
    }
    Ok(at)
}

/// Sends one request over a new connection and returns its JSON reply.
pub(crate) fn request(
    address: SocketAddr,
    subject: &str,
    body: &str,
) -> Result<serde_json::Value, BenchError> {
    let (mut publisher, mut output) = (Publisher::new(body.into()), Vec::new());
    publisher.handshake(&mut output);
    publisher.publish(subject, b"", &mut output);
    let mut stream = connect(address, TIMEOUT)?;
    stream.write_all(&output).context("sending a request")?;
    let (mut input, mut reply) = (Vec::new(), None);
    loop {
        receive(&mut stream, &mut input)?;
        each_message(&input, &mut output, |json| reply = Some(serde_json::from_slice(json)))?;
        if let Some(reply) = reply {
            return reply.map_err(|error| BenchError::Reply(format!("{subject}: {error}")));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgements_errors_and_pings_are_told_apart() {
        let input = b"INFO {}\r\nMSG i 1 14\r\n{\"stream\":\"a\"}\r\nPING\r\n\
                      MSG i 1 12\r\n{\"error\":{}}\r\nMSG i 1 14\r\n{\"str";
        let mut out = Vec::new();
        let decoded = Publisher::new(Vec::new()).decode(input, &mut out).unwrap();
        assert_eq!(&input[decoded.consumed..], b"MSG i 1 14\r\n{\"str");
        assert_eq!((decoded.completed, decoded.errors.len()), (2, 1));
        assert_eq!(out, b"PONG\r\n");
        assert!(Publisher::new(Vec::new()).decode(b"-ERR 'Slow Consumer'\r\n", &mut out).is_err());
    }
}
