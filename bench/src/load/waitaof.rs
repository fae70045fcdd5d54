//! Replicated writes to Redis or Valkey: a batch counts once it is durable on two of three servers.

use std::mem;

use super::checked::Resp;
use super::resp::{Reply, command, parse};
use super::wire::{Decoded, Op, Wire};
use crate::error::BenchError;

/// One connection to a primary, with at most one batch in flight.
#[derive(Debug)]
pub(super) struct WaitAof {
    resp: Resp,
    /// Whether WAIT precedes WAITAOF. A replica's first report of a write lacks the flushed offset,
    /// and it reports again only when asked or after a second. WAIT makes the primary ask twice.
    asks_twice: bool,
    /// Whether the batch being encoded contains a write.
    has_write: bool,
    /// Whether the batch in flight ends with WAITAOF.
    is_waiting: bool,
    /// The replies that are withheld until WAITAOF returns.
    held: Decoded,
}

impl WaitAof {
    pub(super) fn new(resp: Resp, asks_twice: bool) -> Self {
        Self { resp, asks_twice, has_write: false, is_waiting: false, held: Decoded::default() }
    }
}

impl Wire for WaitAof {
    fn encode(&mut self, op: Op, keys: &[&[u8]], out: &mut Vec<u8>) {
        self.has_write |= !matches!(op, Op::Get | Op::GetPair);
        self.resp.encode(op, keys, out);
    }

    fn end_batch(&mut self, out: &mut Vec<u8>) {
        self.is_waiting = mem::take(&mut self.has_write);
        if self.is_waiting {
            if self.asks_twice {
                command(&[b"WAIT", b"1", b"0"], out);
            }
            command(&[b"WAITAOF", b"1", b"1", b"0"], out);
        }
    }

    fn decode(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Decoded, BenchError> {
        if !self.is_waiting {
            return self.resp.decode(input, out);
        }
        let Decoded { consumed, completed, errors } = self.resp.decode_in_flight(input)?;
        self.held.completed += completed;
        self.held.errors.extend(errors);
        let rest = if self.resp.is_idle() {
            confirmation(&input[consumed..], self.asks_twice)?
        } else {
            None
        };
        let Some(length) = rest else {
            return Ok(Decoded { consumed, ..Decoded::default() });
        };
        self.is_waiting = false;
        Ok(Decoded { consumed: consumed + length, ..mem::take(&mut self.held) })
    }
}

/// Checks the replies after a batch and returns their length, or `None` if they are incomplete.
fn confirmation(input: &[u8], has_wait: bool) -> Result<Option<usize>, BenchError> {
    let first = if has_wait { parse(input, 0)?.map(|(_, length)| length) } else { Some(0) };
    let Some(first) = first else { return Ok(None) };
    let Some((flushed, second)) = parse(&input[first..], 0)? else { return Ok(None) };
    match &flushed {
        Reply::List(counts) if matches!(counts[..], [Reply::Integer(1), Reply::Integer(1..)]) => {
            Ok(Some(first + second))
        }
        _ => Err(BenchError::Reply(format!("WAITAOF: {flushed:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(ops: &[Op]) -> WaitAof {
        let mut wire = WaitAof::new(Resp::new(b"abc", 0), true);
        ops.iter().for_each(|op| wire.encode(*op, &[b"k"], &mut Vec::new()));
        wire.end_batch(&mut Vec::new());
        wire
    }

    #[test]
    fn writes_count_only_after_waitaof() {
        let input = b"+OK\r\n+OK\r\n:1\r\n*2\r\n:1\r\n:2\r\n";
        for end in 0..input.len() {
            let mut wire = batch(&[Op::Set, Op::Set]);
            let first = wire.decode(&input[..end], &mut Vec::new()).unwrap();
            let second = wire.decode(&input[first.consumed..], &mut Vec::new()).unwrap();
            assert_eq!((first.completed, second.completed), (0, 2));
            assert_eq!(first.consumed + second.consumed, input.len());
        }
    }

    #[test]
    fn a_write_without_a_durable_replica_is_an_error() {
        let input = b"+OK\r\n:1\r\n*2\r\n:1\r\n:0\r\n";
        assert!(batch(&[Op::Set]).decode(input, &mut Vec::new()).is_err());
    }

    #[test]
    fn reads_do_not_wait() {
        assert_eq!(
            batch(&[Op::Get]).decode(b"$3\r\nabc\r\n", &mut Vec::new()).unwrap().completed,
            1
        );
    }
}
