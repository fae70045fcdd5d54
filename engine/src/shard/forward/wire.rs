//! The records of the forwarding stream between two shards. `net/PROTOCOL.md` has the layout.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft_core::{GroupId, Index, LogId, NodeId, Term};

use crate::api::admin::AdminError;
use crate::api::protocol::PipelineId;
use crate::api::request::{Op, Outcome, RequestError};
use crate::api::staging::Staging;
use crate::shard::reads::leases::LeaseMessage;

/// The largest forwarded command, query or reply.
pub(super) const PAYLOAD_BYTES_MAX: usize = Staging::COMMAND_BYTES_MAX;
/// Payload length (4), kind (1), detail (1), pipeline (2), group (8) and request ID (8).
pub(super) const HEADER_BYTES: usize = 24;

const WRITE: u8 = 1;
const READ: u8 = 2;
const REPLY: u8 = 3;
const ERROR: u8 = 4;
const DEFERRED: u8 = 5;
const TERM: u8 = 6;
const POSTPONED: u8 = 7;
const LEASE: u8 = 8;

/// A peer violated the forwarding protocol. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForwardingError {
    /// The bytes are not a forwarding record.
    #[error("malformed forwarding record")]
    Malformed,
    /// The record is a request, but too many replies to earlier ones are unread.
    #[error("the peer forwards requests but does not read the replies")]
    UnreadReplies,
}

/// A request or its outcome. `id` is chosen by the origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) group: GroupId,
    pub(super) id: u64,
    pub(super) body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Body {
    /// `op` is a write or a linearizable read.
    Request {
        op: Op,
        pipeline: PipelineId,
        follows: bool,
    },
    Outcome(Outcome),
    /// The request is applied, and its outcome follows later.
    Deferred,
    /// The origin's replica of exactly this generation followed the receiver in this term, after
    /// the read with the same ID had arrived. That read is the next record.
    Term(Term),
    /// The reply to the read was dropped, because too many large replies are waiting.
    Postponed,
    /// A message about the read lease with this ID.
    Lease(LeaseMessage),
}

/// The size of a new output buffer.
const RESERVED_BYTES_MIN: usize = 1024;
/// The largest part of the stream that is handed to a peer connection at once.
pub(super) const CHUNK_BYTES: usize = 128 << 10;

impl Record {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let (words, lease_words);
        let (kind, detail, pipeline, payload): (_, _, _, &[u8]) = match &self.body {
            Body::Request { op, pipeline, follows } => {
                let (kind, data) = match op {
                    Op::Write(data) => (WRITE, data),
                    Op::Read(data) => (READ, data),
                    Op::ReadHere(_) | Op::Admin(_) => {
                        unreachable!("local requests are not forwarded")
                    }
                };
                (kind, u8::from(*follows), pipeline.to_wire(), data)
            }
            Body::Deferred => (DEFERRED, 0, 0, &[]),
            Body::Postponed => (POSTPONED, 0, 0, &[]),
            Body::Term(term) => (TERM, 0, 0, &term.0.to_le_bytes()),
            Body::Lease(message) => {
                let (code, arguments) = message.encode();
                lease_words = arguments.map(u64::to_le_bytes);
                (LEASE, code, 0, lease_words.as_flattened())
            }
            Body::Outcome(Ok(reply)) => (REPLY, 0, 0, reply),
            Body::Outcome(Err(error)) => {
                let (code, first, second) = encode_error(*error);
                words = [first.to_le_bytes(), second.to_le_bytes()];
                (ERROR, code, 0, words.as_flattened())
            }
        };
        assert!(payload.len() <= PAYLOAD_BYTES_MAX, "a forwarded payload is bounded");
        let bytes_min = if out.is_empty() { RESERVED_BYTES_MIN } else { 0 };
        // The next record would otherwise make the buffer grow, which copies a long payload.
        let spare = if payload.len() > CHUNK_BYTES { CHUNK_BYTES } else { 0 };
        out.reserve(bytes_min.max(HEADER_BYTES + payload.len() + spare));
        let kinds = u64::from(kind) | u64::from(detail) << 8 | u64::from(pipeline) << 16;
        let header = [payload.len() as u64 | kinds << 32, self.group.0, self.id];
        out.put_slice(header.map(u64::to_le_bytes).as_flattened());
        out.put_slice(payload);
    }

    /// Takes the first record from `input`, or returns `None` if it is incomplete.
    pub(super) fn take(input: &mut BytesMut) -> Result<Option<Self>, ForwardingError> {
        let Some(mut header) = input.get(..HEADER_BYTES) else { return Ok(None) };
        let length = header.get_u32_le() as usize;
        let (kind, detail, pipeline) = (header.get_u8(), header.get_u8(), header.get_u16_le());
        let (group, id) = (GroupId(header.get_u64_le()), header.get_u64_le());
        if length > PAYLOAD_BYTES_MAX {
            return Err(ForwardingError::Malformed);
        }
        if input.len() < HEADER_BYTES + length {
            if input.len() >= CHUNK_BYTES {
                // Growing step by step would copy the input. The last chunk may overshoot.
                input.reserve(HEADER_BYTES + length + CHUNK_BYTES - input.len());
            }
            return Ok(None);
        }
        input.advance(HEADER_BYTES);
        let payload = input.split_to(length).freeze();
        let body = match (kind, detail, PipelineId::from_wire(pipeline)) {
            (WRITE | READ, 0 | 1, Some(pipeline)) => {
                let op = if kind == WRITE { Op::Write(payload) } else { Op::Read(payload) };
                Body::Request { op, pipeline, follows: detail == 1 }
            }
            (DEFERRED, 0, None) if length == 0 => Body::Deferred,
            (POSTPONED, 0, None) if length == 0 => Body::Postponed,
            (TERM, 0, None) if length == 8 => Body::Term(Term((&payload[..]).get_u64_le())),
            (LEASE, code, None) if length == 24 => {
                let words = [0, 8, 16].map(|offset| (&payload[offset..]).get_u64_le());
                Body::Lease(LeaseMessage::decode(code, words))
            }
            (REPLY, 0, None) => Body::Outcome(Ok(payload)),
            (ERROR, code, None) if length == 16 => Body::Outcome(Err(decode_error(code, payload)?)),
            _ => return Err(ForwardingError::Malformed),
        };
        Ok(Some(Self { group, id, body }))
    }
}

fn encode_error(error: RequestError) -> (u8, u64, u64) {
    match error {
        RequestError::NotLeader { leader } => (1, leader.0, 0),
        RequestError::NoLeader => (2, 0, 0),
        RequestError::Replaying => (3, 0, 0),
        RequestError::UnknownGroup(group) => (4, group.0, 0),
        RequestError::Busy { retry_after } => (5, retry_after.as_millis() as u64, 0),
        RequestError::TooLarge => (6, 0, 0),
        RequestError::TooNew { node } => (7, node.0, 0),
        // The receiver cannot tell these two apart; see `AdminStep::on`.
        RequestError::Stopped | RequestError::Refused(AdminError::NoSnapshot) => (8, 0, 0),
        RequestError::Refused(error) => {
            let [number, operand] = error.encode();
            (10, number, operand)
        }
        RequestError::Uncertain { id } => (9, id.term.0, id.index.0),
    }
}

fn decode_error(code: u8, mut payload: Bytes) -> Result<RequestError, ForwardingError> {
    let (first, second) = (payload.get_u64_le(), payload.get_u64_le());
    Ok(match code {
        1 => RequestError::NotLeader { leader: NodeId(first) },
        2 => RequestError::NoLeader,
        3 => RequestError::Replaying,
        4 => RequestError::UnknownGroup(GroupId(first)),
        5 => RequestError::Busy { retry_after: Duration::from_millis(first) },
        6 => RequestError::TooLarge,
        7 => RequestError::TooNew { node: NodeId(first) },
        8 => RequestError::Stopped,
        9 => RequestError::Uncertain { id: LogId::new(Term(first), Index(second)) },
        10 => RequestError::Refused(
            AdminError::decode([first, second]).ok_or(ForwardingError::Malformed)?,
        ),
        _ => return Err(ForwardingError::Malformed),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = b"\x02\0\0\0\x01\x01\x01\0\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0hi";

    fn record(body: Body) -> Record {
        Record { group: GroupId(7), id: 9, body }
    }

    #[test]
    fn records_round_trip_in_any_fragmentation() {
        let request = |op, follows| Body::Request { op, pipeline: PipelineId::FIRST, follows };
        let mut bodies = vec![
            request(Op::Write("hi".into()), true),
            request(Op::Read("".into()), false),
            Body::Outcome(Ok("ok".into())),
            Body::Deferred,
            Body::Postponed,
        ];
        let words = Bytes::from_iter(1..=16);
        bodies.extend(
            (1..=9).map(|code| Body::Outcome(Err(decode_error(code, words.clone()).unwrap()))),
        );
        let sent: Vec<_> = bodies.into_iter().map(record).collect();
        let (mut wire, mut input, mut received) = (BytesMut::new(), BytesMut::new(), Vec::new());
        sent.iter().for_each(|record| record.encode(&mut wire));
        assert!(wire.starts_with(GOLDEN));
        for byte in wire {
            input.put_u8(byte);
            received.extend(Record::take(&mut input).unwrap());
        }
        assert_eq!(received, sent);
    }

    #[test]
    fn the_format_of_a_term_does_not_change() {
        let mut wire = BytesMut::new();
        record(Body::Term(Term(3))).encode(&mut wire);
        assert_eq!(wire, [0x06_0000_0008, 7, 9, 3].map(u64::to_le_bytes).as_flattened());
        assert_eq!(Record::take(&mut wire), Ok(Some(record(Body::Term(Term(3))))));
    }

    #[test]
    fn the_format_of_a_postponement_does_not_change() {
        let mut wire = BytesMut::new();
        record(Body::Postponed).encode(&mut wire);
        assert_eq!(wire, [0x07_0000_0000, 7, 9].map(u64::to_le_bytes).as_flattened());
        assert_eq!(Record::take(&mut wire), Ok(Some(record(Body::Postponed))));
    }

    #[test]
    fn the_formats_of_lease_messages_do_not_change() {
        let asked = raft_core::Tick(4);
        let messages = [
            (LeaseMessage::Enabled, [0, 0, 0]),
            (LeaseMessage::Request { term: Term(3), asked }, [3, 4, 0]),
            (LeaseMessage::Grant { asked, micros: 5, floor: Index(6) }, [4, 5, 6]),
            (LeaseMessage::Refusal, [0, 0, 0]),
            (LeaseMessage::Release, [0, 0, 0]),
            (LeaseMessage::Received { index: Index(6) }, [6, 0, 0]),
            (LeaseMessage::Unknown(7), [0, 0, 0]),
        ];
        for (code, (message, [first, second, third])) in (1..).zip(messages) {
            let mut wire = BytesMut::new();
            record(Body::Lease(message)).encode(&mut wire);
            let words = [code << 40 | 0x08_0000_0018, 7, 9, first, second, third];
            assert_eq!(wire, words.map(u64::to_le_bytes).as_flattened());
            assert_eq!(Record::take(&mut wire), Ok(Some(record(Body::Lease(message)))));
        }
    }

    #[test]
    fn a_malformed_header_is_an_error() {
        for (offset, value) in [(3, 9), (4, 0), (4, REPLY), (4, ERROR), (5, 2), (6, 0)] {
            let mut input = BytesMut::from(GOLDEN);
            input[offset] = value;
            assert_eq!(
                Record::take(&mut input),
                Err(ForwardingError::Malformed),
                "byte {offset} = {value}"
            );
        }
    }

    #[test]
    fn a_long_record_is_not_moved_by_the_bytes_that_follow() {
        let reply = |bytes| Body::Outcome(Ok(vec![7; bytes].into()));
        let (mut output, group) = (BytesMut::new(), GroupId(1));
        Record { group, id: 1, body: reply(8 * CHUNK_BYTES) }.encode(&mut output);
        let capacity = output.capacity();
        Record { group, id: 2, body: reply(100) }.encode(&mut output);
        assert_eq!(output.capacity(), capacity);

        let mut input = BytesMut::from(&output[..CHUNK_BYTES]);
        assert!(Record::take(&mut input).unwrap().is_none());
        assert!(input.capacity() >= output.len());
    }
}
