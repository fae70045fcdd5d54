//! The load's operations in RESP, and the check of each reply against its operation.

use std::collections::VecDeque;

use super::elements::Elements;
use super::resp::{Reply, command, header, parse};
use super::wire::{Decoded, Op, Wire};
use crate::error::BenchError;

/// Its two counters are only incremented together, so it returns 0.
const SCRIPT: &[u8] = b"return redis.call('INCR', KEYS[1]) - redis.call('INCR', KEYS[2])";

/// One connection to a Redis-compatible server.
#[derive(Debug)]
pub(super) struct Resp {
    value: Vec<u8>,
    /// The encoded replies to a GET, to an MGET of two keys, and to a SET with a GET.
    get_reply: Vec<u8>,
    mget_reply: Vec<u8>,
    set_get_reply: Vec<u8>,
    elements: Elements,
    in_flight: VecDeque<Op>,
}

impl Resp {
    /// `value` is written by every write, and expected from every read.
    pub(super) fn new(value: &[u8], client: usize) -> Self {
        let mut get_reply = Vec::new();
        header(b'$', value.len(), &mut get_reply);
        get_reply.extend([value, b"\r\n"].concat());
        let mget_reply = [b"*2\r\n", &get_reply[..], &get_reply].concat();
        let set_get_reply = [b"+OK\r\n", &get_reply[..]].concat();
        let (elements, in_flight) = (Elements::new(value.len(), client), VecDeque::new());
        let value = value.to_vec();
        Self { value, get_reply, mget_reply, set_get_reply, elements, in_flight }
    }

    /// Returns whether every operation has its reply.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Decodes the replies to the operations in flight, and leaves any later input.
    pub(super) fn decode_in_flight(&mut self, input: &[u8]) -> Result<Decoded, BenchError> {
        let mut decoded = Decoded::default();
        while let Some(&op) = self.in_flight.front() {
            let Some((length, error)) = self.check(op, &input[decoded.consumed..])? else { break };
            self.in_flight.pop_front();
            decoded.consumed += length;
            decoded.completed += 1;
            decoded.errors.extend(error);
        }
        Ok(decoded)
    }

    /// Returns the length of the operation's replies, and their description if they are wrong.
    /// Returns `None` if they are incomplete.
    fn check(&self, op: Op, input: &[u8]) -> Result<Option<(usize, Option<String>)>, BenchError> {
        let (expected, count): (Option<&[u8]>, _) = match op {
            Op::Set | Op::SetPair | Op::SetTen => (Some(b"+OK\r\n"), 1),
            Op::Get => (Some(&self.get_reply), 1),
            Op::GetPair => (Some(&self.mget_reply), 1),
            Op::SetGet => (Some(&self.set_get_reply), 2),
            Op::Script | Op::TaggedScript => (Some(b":0\r\n"), 1),
            Op::IncrementPair | Op::RateLimit => (None, 4),
            Op::Sadd | Op::Zadd => (Some(b":1\r\n"), 1),
            Op::Lpush | Op::Increment => match length_reply(input) {
                Some(length) => return Ok(Some((length, None))),
                None => (None, 1),
            },
            Op::Insert | Op::Scan => unreachable!("no suite sends {op:?} to Redis"),
        };
        if let Some(expected) = expected.filter(|expected| input.starts_with(expected)) {
            return Ok(Some((expected.len(), None)));
        }
        let (mut replies, mut length) = (Vec::new(), 0);
        for _ in 0..count {
            let Some((reply, used)) = parse(&input[length..], 0)? else { return Ok(None) };
            replies.push(reply);
            length += used;
        }
        let is_right = match op {
            // The two counters of a pair are only incremented together.
            Op::IncrementPair => exec_of_two(&replies).is_some_and(|(a, b)| a == b && a > 0),
            Op::RateLimit => exec_of_two(&replies).is_some_and(|(n, set)| n > 0 && set == 1),
            // A member may repeat, if it is short or the measurement is repeated.
            Op::Sadd | Op::Zadd => replies == [Reply::Integer(0)],
            _ => false,
        };
        let error = replies.into_iter().find_map(Reply::into_error);
        let wrong = || format!("wrong reply: {}", input[..length.min(80)].escape_ascii());
        match error {
            Some(text) if text.starts_with("MOVED") => Err(BenchError::Moved(text)),
            error => Ok(Some((length, error.or_else(|| (!is_right).then(wrong))))),
        }
    }
}

/// Returns the size of a positive integer reply at the front, without allocating as `parse` does.
fn length_reply(input: &[u8]) -> Option<usize> {
    let [b':', b'1'..=b'9', rest @ ..] = input else { return None };
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    rest[digits..].starts_with(b"\r\n").then_some(digits + 4)
}

/// Returns the results of a transaction of two commands that reply with integers.
fn exec_of_two(replies: &[Reply]) -> Option<(i64, i64)> {
    let [Reply::Text(multi), Reply::Text(first), Reply::Text(second), Reply::List(exec)] = replies
    else {
        return None;
    };
    let is_queued = multi == b"OK" && first == b"QUEUED" && second == b"QUEUED";
    let [Reply::Integer(a), Reply::Integer(b)] = exec[..] else { return None };
    is_queued.then_some((a, b))
}

impl Wire for Resp {
    fn encode(&mut self, op: Op, keys: &[&[u8]], out: &mut Vec<u8>) {
        let value = &self.value;
        match op {
            Op::Set => command(&[b"SET", keys[0], value], out),
            Op::Get => command(&[b"GET", keys[0]], out),
            Op::SetPair => command(&[b"MSET", keys[0], value, keys[1], value], out),
            Op::GetPair => command(&[b"MGET", keys[0], keys[1]], out),
            Op::Lpush => command(&[b"LPUSH", keys[0], value], out),
            Op::Sadd => command(&[b"SADD", keys[0], self.elements.next().1], out),
            Op::Zadd => {
                let (score, member) = self.elements.next();
                command(&[b"ZADD", keys[0], score, member], out);
            }
            Op::IncrementPair => {
                command(&[b"MULTI"], out);
                keys.iter().for_each(|key| command(&[b"INCR", key], out));
                command(&[b"EXEC"], out);
            }
            Op::Increment => command(&[b"INCR", keys[0]], out),
            Op::SetTen => {
                let pairs = keys.iter().flat_map(|key| [*key, value]);
                command(&Vec::from_iter([&b"MSET"[..]].into_iter().chain(pairs)), out);
            }
            Op::Script => command(&[b"EVAL", SCRIPT, b"2", keys[0], keys[1]], out),
            Op::TaggedScript => command(&[b"EVAL", SCRIPT, b"2", b"{x}a", b"{x}b"], out),
            Op::SetGet => {
                command(&[b"SET", keys[0], value], out);
                command(&[b"GET", keys[0]], out);
            }
            Op::RateLimit => {
                command(&[b"MULTI"], out);
                command(&[b"INCR", keys[0]], out);
                command(&[b"EXPIRE", keys[0], b"3600"], out);
                command(&[b"EXEC"], out);
            }
            Op::Insert | Op::Scan => unreachable!("no suite sends {op:?} to Redis"),
        }
        self.in_flight.push_back(op);
    }

    fn decode(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<Decoded, BenchError> {
        let decoded = self.decode_in_flight(input)?;
        if self.is_idle() && decoded.consumed < input.len() {
            return Err(BenchError::Reply("more replies than requests".to_owned()));
        }
        Ok(decoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(ops: &[Op], input: &str) -> Result<Decoded, BenchError> {
        let mut resp = Resp::new(b"abc", 0);
        ops.iter().for_each(|op| resp.encode(*op, &[b"a", b"b"], &mut Vec::new()));
        resp.decode(input.as_bytes(), &mut Vec::new())
    }

    #[test]
    fn a_command_is_framed() {
        let mut out = Vec::new();
        Resp::new(b"0123456789", 0).encode(Op::Set, &[b"k"], &mut out);
        assert_eq!(out, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$10\r\n0123456789\r\n");
    }

    #[test]
    fn an_operation_is_answered_by_its_last_byte() {
        for (op, reply) in [
            (Op::SetPair, "+OK\r\n"),
            (Op::Get, "$3\r\nabc\r\n"),
            (Op::Lpush, ":120\r\n"),
            (Op::Zadd, ":1\r\n"),
            (Op::SetGet, "+OK\r\n$3\r\nabc\r\n"),
            (Op::RateLimit, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:7\r\n:1\r\n"),
            (Op::GetPair, "*2\r\n$3\r\nabc\r\n$3\r\nabc\r\n"),
            (Op::IncrementPair, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:7\r\n:7\r\n"),
        ] {
            for end in 0..reply.len() {
                let decoded = decode(&[op, op], &format!("{reply}{}", &reply[..end])).unwrap();
                assert_eq!(
                    decoded,
                    Decoded { consumed: reply.len(), completed: 1, errors: vec![] }
                );
            }
        }
    }

    #[test]
    fn wrong_replies_and_errors_are_reported() {
        for (op, reply) in [
            (Op::SetPair, "-CROSSSLOT keys\r\n"),
            (Op::Get, "$-1\r\n"),
            (Op::Lpush, ":0\r\n"),
            (Op::Script, ":1\r\n"),
            (Op::SetGet, "+OK\r\n$-1\r\n"),
            (Op::Sadd, "-WRONGTYPE\r\n"),
            (Op::Get, "$3\r\nabd\r\n"),
            (Op::GetPair, "*2\r\n$3\r\nabc\r\n$-1\r\n"),
            (Op::IncrementPair, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:7\r\n:6\r\n"),
            (Op::IncrementPair, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*-1\r\n"),
            (Op::IncrementPair, "+OK\r\n+QUEUED\r\n-CROSSSLOT keys\r\n-EXECABORT\r\n"),
        ] {
            let decoded = decode(&[op, Op::Set], &format!("{reply}+OK\r\n")).unwrap();
            assert_eq!((decoded.completed, decoded.errors.len()), (2, 1), "{reply}");
        }
    }

    #[test]
    fn redirects_and_extra_replies_end_the_run() {
        assert!(matches!(decode(&[Op::Set], "-MOVED 1 x\r\n"), Err(BenchError::Moved(_))));
        assert!(matches!(decode(&[Op::Set], "+OK\r\n+OK\r\n"), Err(BenchError::Reply(_))));
    }
}
