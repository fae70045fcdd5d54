//! RPCs between members, outside Raft: proposal forwarding, read index, membership and health.
//!
//! They form a byte stream carried in `Bulk::Note` frames (see PROTOCOL.md in `net`), ahead of the
//! same iteration's Raft messages, so a follower learns a command's log ID before its entry
//! arrives.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use net::NodeVersions;
use raft_core::{ConfStep, Index, LogId, NodeId, Term};

use super::error::ChangeRefusal;
use super::health::Condition;

/// The payload of a proposed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Proposal {
    /// A state machine command.
    Command(Bytes),
    /// A membership change.
    Change(ConfStep),
}

impl Proposal {
    /// Returns the payload size, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Command(command) => command.len(),
            Self::Change(_) => 0,
        }
    }
}

/// The reason a request was rejected. A rejected proposal is never applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The peer is busy or is not the leader.
    Retry,
    /// The command exceeds the entry size limit.
    TooLarge,
    /// The membership change is invalid.
    Change(ChangeRefusal),
}

/// A request or reply. The requester chooses `request_id`, and the reply echoes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Rpc {
    Propose {
        request_id: u64,
        proposal: Proposal,
    },
    /// The command was appended at `id`. The entry applied at that index decides its outcome.
    Appended {
        request_id: u64,
        id: LogId,
    },
    /// The membership change is committed. A node that removes itself cannot learn this from the
    /// log.
    Changed {
        request_id: u64,
    },
    Rejected {
        request_id: u64,
        reason: Rejection,
    },
    Read {
        request_id: u64,
    },
    ReadIndex {
        request_id: u64,
        index: Index,
    },
    /// Asks whether the sender is still a member. `conf` is the index of its newest configuration.
    CheckMembership {
        conf: Index,
    },
    /// The requester is not in the committed configuration at index `conf`.
    Removed {
        conf: Index,
    },
    /// Opens each connection, with the receiver's latest incarnation that the sender has `seen`.
    Greeting {
        seen: u64,
    },
    /// Replies to a greeting, once the sender has durably acted on it.
    Incarnation(u64),
    /// The sender's health, sent every second and on a change.
    Report {
        condition: Condition,
        commit: Index,
    },
    /// A question about node-local state of the receiver's state machine.
    Query {
        request_id: u64,
        data: Bytes,
    },
    Answer {
        request_id: u64,
        data: Bytes,
    },
    /// The versions that the sender knows.
    Versions(NodeVersions),
    /// A report of [`net::health::Monitor`].
    Measurements(Bytes),
}

/// The newest command version that this build supports.
pub(crate) const VERSION: u8 = 3;
/// Header size: length, kind and request ID.
const HEADER_BYTES: usize = 13;
/// Upper bound on an RPC's size. An entry is at most 4 MiB.
const RPC_BYTES_MAX: usize = 8 << 20;

/// The peer violated the RPC encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed peer message")]
pub(crate) struct MalformedRpc;

impl Rpc {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.put_u32_le(0);
        match self {
            Self::Propose { request_id, proposal: Proposal::Command(command) } => {
                put_header(out, 1, *request_id);
                out.extend_from_slice(command);
            }
            Self::Propose { request_id, proposal: Proposal::Change(step) } => {
                put_header(out, 2, *request_id);
                let (kind, node) = match step {
                    ConfStep::AddVoter(node) => (1, node),
                    ConfStep::AddLearner(node) => (2, node),
                    ConfStep::Remove(node) => (3, node),
                };
                out.put_u8(kind);
                out.put_u64_le(node.0);
            }
            Self::Appended { request_id, id } => {
                put_header(out, 3, *request_id);
                out.put_u64_le(id.term.0);
                out.put_u64_le(id.index.0);
            }
            Self::Rejected { request_id, reason } => {
                put_header(out, 4, *request_id);
                out.put_u8(match reason {
                    Rejection::Retry => 0,
                    Rejection::TooLarge => u8::MAX,
                    Rejection::Change(refusal) => *refusal as u8,
                });
            }
            Self::Read { request_id } => put_header(out, 5, *request_id),
            Self::Changed { request_id } => put_header(out, 7, *request_id),
            Self::ReadIndex { request_id, index } => {
                put_header(out, 6, *request_id);
                out.put_u64_le(index.0);
            }
            Self::CheckMembership { conf } => put_header(out, 8, conf.0),
            Self::Removed { conf } => put_header(out, 9, conf.0),
            Self::Greeting { seen } => put_header(out, 10, *seen),
            Self::Incarnation(incarnation) => put_header(out, 11, *incarnation),
            Self::Report { condition, commit } => {
                put_header(out, 12, commit.0);
                out.put_u8(*condition as u8);
            }
            Self::Query { request_id, data } => {
                put_header(out, 13, *request_id);
                out.extend_from_slice(data);
            }
            Self::Answer { request_id, data } => {
                put_header(out, 14, *request_id);
                out.extend_from_slice(data);
            }
            Self::Measurements(report) => {
                put_header(out, 16, 0);
                out.extend_from_slice(report);
            }
            Self::Versions(table) => {
                put_header(out, 15, 0);
                out.append(&mut table.encode());
            }
        }
        let length = (out.len() - start) as u32;
        out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    }

    /// Decodes the next RPC from the front of `stream`. Returns `None` if it is incomplete.
    pub(crate) fn decode(stream: &mut BytesMut) -> Result<Option<Self>, MalformedRpc> {
        let Some(length) = stream.first_chunk().map(|word| u32::from_le_bytes(*word) as usize)
        else {
            return Ok(None);
        };
        if !(HEADER_BYTES..=RPC_BYTES_MAX).contains(&length) {
            return Err(MalformedRpc);
        }
        if stream.len() < length {
            stream.reserve(length - stream.len());
            return Ok(None);
        }
        let mut item = stream.split_to(length).freeze();
        item.advance(4);
        Self::decode_body(item).map(Some).ok_or(MalformedRpc)
    }

    fn decode_body(mut item: Bytes) -> Option<Self> {
        let (kind, request_id) = (item.get_u8(), item.get_u64_le());
        let rpc = match kind {
            1 => {
                // Copy, so that a retained command does not pin the receive buffer.
                let command = Bytes::copy_from_slice(&item);
                return Some(Self::Propose { request_id, proposal: Proposal::Command(command) });
            }
            2 => {
                let (kind, node) = (item.try_get_u8().ok()?, NodeId(item.try_get_u64_le().ok()?));
                let step = match kind {
                    1 => ConfStep::AddVoter(node),
                    2 => ConfStep::AddLearner(node),
                    3 => ConfStep::Remove(node),
                    _ => return None,
                };
                Self::Propose { request_id, proposal: Proposal::Change(step) }
            }
            3 => {
                let term = Term(item.try_get_u64_le().ok()?);
                let id = LogId::new(term, Index(item.try_get_u64_le().ok()?));
                Self::Appended { request_id, id }
            }
            4 => {
                let reason = match item.try_get_u8().ok()? {
                    0 => Rejection::Retry,
                    u8::MAX => Rejection::TooLarge,
                    change => Rejection::Change(ChangeRefusal::from_u8(change)?),
                };
                Self::Rejected { request_id, reason }
            }
            5 => Self::Read { request_id },
            6 => Self::ReadIndex { request_id, index: Index(item.try_get_u64_le().ok()?) },
            7 => Self::Changed { request_id },
            8 => Self::CheckMembership { conf: Index(request_id) },
            9 => Self::Removed { conf: Index(request_id) },
            10 => Self::Greeting { seen: request_id },
            11 => Self::Incarnation(request_id),
            12 => {
                let condition = Condition::from_u8(item.try_get_u8().ok()?);
                Self::Report { condition, commit: Index(request_id) }
            }
            13 => return Some(Self::Query { request_id, data: item }),
            14 => return Some(Self::Answer { request_id, data: item }),
            15 => return NodeVersions::decode(&item).map(Self::Versions),
            16 => return Some(Self::Measurements(item)),
            _ => return None,
        };
        item.is_empty().then_some(rpc)
    }
}

fn put_header(out: &mut Vec<u8>, kind: u8, request_id: u64) {
    out.put_u8(kind);
    out.put_u64_le(request_id);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rpcs_round_trip_through_a_fragmented_stream() {
        let propose = |proposal| Rpc::Propose { request_id: 7, proposal };
        let items = [
            propose(Proposal::Command(Bytes::from_static(b"set x"))),
            propose(Proposal::Command(Bytes::new())),
            propose(Proposal::Change(ConfStep::AddVoter(NodeId(1)))),
            propose(Proposal::Change(ConfStep::AddLearner(NodeId(2)))),
            propose(Proposal::Change(ConfStep::Remove(NodeId(3)))),
            Rpc::Appended { request_id: 8, id: LogId::new(Term(2), Index(9)) },
            Rpc::Changed { request_id: 9 },
            Rpc::Rejected { request_id: 9, reason: Rejection::Retry },
            Rpc::Rejected { request_id: 9, reason: Rejection::TooLarge },
            Rpc::Rejected { request_id: 9, reason: Rejection::Change(ChangeRefusal::Behind) },
            Rpc::Read { request_id: 10 },
            Rpc::ReadIndex { request_id: 11, index: Index(12) },
            Rpc::CheckMembership { conf: Index(13) },
            Rpc::Removed { conf: Index(14) },
            Rpc::Greeting { seen: 15 },
            Rpc::Incarnation(17),
            Rpc::Measurements(Bytes::from_static(b"H")),
            Rpc::Versions(NodeVersions::default()),
            Rpc::Report { condition: Condition::DiskFull, commit: Index(18) },
            Rpc::Query { request_id: 19, data: Bytes::from_static(b"query") },
            Rpc::Answer { request_id: 19, data: Bytes::new() },
        ];
        let mut wire = Vec::new();
        items.iter().for_each(|item| item.encode(&mut wire));
        let (mut stream, mut found) = (BytesMut::new(), Vec::new());
        for part in wire.chunks(3) {
            stream.extend_from_slice(part);
            while let Some(item) = Rpc::decode(&mut stream).unwrap() {
                found.push(item);
            }
        }
        assert_eq!(found, items);
    }

    #[test]
    fn malformed_rpcs_are_rejected() {
        for bytes in [&[0u8; 4][..], &[255; 4], &[13, 0, 0, 0, 99, 0, 0, 0, 0, 0, 0, 0, 0]] {
            assert_eq!(Rpc::decode(&mut BytesMut::from(bytes)), Err(MalformedRpc));
        }
        let mut long = Vec::new();
        Rpc::Read { request_id: 1 }.encode(&mut long);
        long.push(0);
        long[0] += 1;
        assert_eq!(Rpc::decode(&mut BytesMut::from(&long[..])), Err(MalformedRpc));
    }
}
