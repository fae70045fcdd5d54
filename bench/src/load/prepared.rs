//! A load of RESP pipelines that are encoded in advance. Each pipeline counts as one operation.

use std::sync::Arc;

use super::resp::{command, parse};
use super::wire::{Decoded, Op, Wire};
use crate::error::BenchError;
use crate::random::next_random;

/// The pipelines that clients draw from at random.
#[derive(Debug)]
pub(crate) struct Prepared {
    /// The bytes of each pipeline, and the number of its replies. At least one per client.
    pub(crate) pipelines: Vec<(Vec<u8>, usize)>,
    /// Whether each pipeline is used by only one client.
    pub(crate) private: bool,
    /// Whether a connection starts with `FLARE.ORDER KEY`.
    pub(crate) order_by_key: bool,
}

/// One connection that sends prepared pipelines, one at a time.
pub(super) struct PreparedWire {
    prepared: Arc<Prepared>,
    choices: std::ops::Range<usize>,
    random: u64,
    awaits_handshake: bool,
    /// The number of replies that the current pipeline gets.
    expected: usize,
    /// The replies to the current pipeline so far, and the first error among them.
    received: usize,
    error: Option<String>,
}

impl PreparedWire {
    pub(super) fn new(prepared: Arc<Prepared>, client: usize, clients: usize) -> Self {
        let all = prepared.pipelines.len();
        let own = client * all / clients..(client + 1) * all / clients;
        Self {
            choices: if prepared.private { own } else { 0..all },
            random: (client as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15),
            awaits_handshake: prepared.order_by_key,
            expected: 1,
            received: 0,
            error: None,
            prepared,
        }
    }
}

impl Wire for PreparedWire {
    fn handshake(&mut self, out: &mut Vec<u8>) {
        if self.awaits_handshake {
            command(&[b"FLARE.ORDER", b"KEY"], out);
        }
    }

    fn encode(&mut self, _: Op, _: &[&[u8]], out: &mut Vec<u8>) {
        self.random = next_random(self.random);
        let index = self.choices.start + (self.random >> 16) as usize % self.choices.len();
        let (bytes, replies) = &self.prepared.pipelines[index];
        out.extend_from_slice(bytes);
        self.expected = *replies;
    }

    fn decode(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<Decoded, BenchError> {
        let mut decoded = Decoded::default();
        while let Some((reply, length)) = parse(&input[decoded.consumed..], 0)? {
            let is_aborted = input[decoded.consumed..].starts_with(b"*-1");
            let error = reply.into_error().or_else(|| is_aborted.then(|| "EXEC aborted".into()));
            decoded.consumed += length;
            if std::mem::take(&mut self.awaits_handshake) {
                let Some(error) = error else { continue };
                return Err(BenchError::Reply(format!("FLARE.ORDER KEY: {error}")));
            }
            self.error = self.error.take().or(error);
            self.received = (self.received + 1) % self.expected;
            if self.received == 0 {
                decoded.completed += 1;
                decoded.errors.extend(self.error.take());
            }
        }
        Ok(decoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wire(client: usize) -> PreparedWire {
        let pipelines = (0..4).map(|byte| (vec![byte], 2)).collect();
        let prepared = Prepared { pipelines, private: true, order_by_key: true };
        PreparedWire::new(Arc::new(prepared), client, 2)
    }

    #[test]
    fn any_error_fails_its_pipeline() {
        let input = b"+OK\r\n-A\r\n:1\r\n:1\r\n$-1\r\n:1\r\n*1\r\n-B\r\n:1\r\n*-1\r\n:1\r\n";
        let mut sender = wire(0);
        sender.encode(Op::Set, &[], &mut Vec::new());
        let decoded = sender.decode(input, &mut Vec::new()).unwrap();
        assert_eq!(decoded.completed, 4);
        assert_eq!(decoded.errors, ["A", "B", "EXEC aborted"]);
        assert!(wire(0).decode(b"-ERR unknown command\r\n", &mut Vec::new()).is_err());
    }

    #[test]
    fn private_pipelines_are_not_shared() {
        for client in 0..2 {
            let (mut wire, mut sent) = (wire(client), Vec::new());
            (0..20).for_each(|_| wire.encode(Op::Set, &[], &mut sent));
            assert!(sent.iter().all(|byte| usize::from(byte / 2) == client));
        }
    }
}
