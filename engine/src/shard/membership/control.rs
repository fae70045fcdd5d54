//! Control messages about nodes, leaders and removed replicas. They may be lost; the necessary
//! state is sent again when a peer reconnects.

use bytes::{Buf, BufMut, Bytes};
use raft_core::{GroupId, Index, NodeId, Term};

use crate::api::codec::{put_nodes, take_bool, take_nodes};
use crate::api::nodes::NodeRecord;

/// Maximum node records per message.
const RECORDS_MAX: u64 = 4096;

/// A message between shards of different nodes, outside the Raft protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlMessage {
    /// Updates to the node table.
    Nodes(Vec<NodeRecord>),
    /// The receiver was removed from the group, or the group was destroyed.
    Gone {
        /// The group.
        group: GroupId,
        /// A configuration at or after this index that includes the receiver overrides the removal.
        epoch: Index,
        /// The group itself was destroyed.
        gone: bool,
    },
    /// The sender leads a group in which the receiver is not a voter.
    Led {
        /// The group.
        group: GroupId,
        /// The sender's term.
        term: Term,
        /// The voters.
        voters: Vec<NodeId>,
    },
    /// The load of the sending shard, for leader balancing.
    Load {
        /// The number of groups that it leads.
        led: u64,
        /// Whether it is giving up leadership.
        draining: bool,
    },
    /// Asks a replica for a snapshot to replace one that the sender has lost.
    Lacks {
        /// The group.
        group: GroupId,
        /// The index that the snapshot must cover.
        through: Index,
    },
    /// Asks the receiver to reply with `Gone` if the sender was removed from the group or the group
    /// was destroyed.
    Holds {
        /// The group.
        group: GroupId,
    },
}

impl ControlMessage {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::Nodes(records) => {
                out.put_u8(1);
                out.put_u64_le(records.len() as u64);
                records.iter().for_each(|record| record.put(&mut out));
            }
            Self::Gone { group, epoch, gone } => {
                out.put_u8(2);
                out.put_u64_le(group.0);
                out.put_u64_le(epoch.0);
                out.put_u8(u8::from(*gone));
            }
            Self::Led { group, term, voters } => {
                out.put_u8(3);
                out.put_u64_le(group.0);
                out.put_u64_le(term.0);
                put_nodes(&mut out, voters);
            }
            Self::Load { led, draining } => {
                out.put_u8(4);
                out.put_u64_le(*led);
                out.put_u8(u8::from(*draining));
            }
            Self::Lacks { group, through } => {
                out.put_u8(5);
                out.put_u64_le(group.0);
                out.put_u64_le(through.0);
            }
            Self::Holds { group } => {
                out.put_u8(6);
                out.put_u64_le(group.0);
            }
        }
        out.into()
    }

    /// Decodes the output of [`ControlMessage::encode`]. Returns `None` for malformed input.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes;
        let kind = rest.try_get_u8().ok()?;
        let word = rest.try_get_u64_le().ok()?;
        let note = match kind {
            1 if word <= RECORDS_MAX => {
                let records = (0..word).map(|_| NodeRecord::take(&mut rest));
                Self::Nodes(records.collect::<Option<_>>()?)
            }
            2 => {
                let epoch = Index(rest.try_get_u64_le().ok()?);
                Self::Gone { group: GroupId(word), epoch, gone: take_bool(&mut rest)? }
            }
            3 => {
                let term = Term(rest.try_get_u64_le().ok()?);
                Self::Led { group: GroupId(word), term, voters: take_nodes(&mut rest)? }
            }
            4 => Self::Load { led: word, draining: take_bool(&mut rest)? },
            5 => Self::Lacks { group: GroupId(word), through: Index(rest.try_get_u64_le().ok()?) },
            6 => Self::Holds { group: GroupId(word) },
            _ => return None,
        };
        rest.is_empty().then_some(note)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::view::NodeSpec;

    #[test]
    fn a_note_survives_its_bytes_and_nothing_else_does() {
        let peer_addr = "[::1]:7".parse().unwrap();
        let spec = NodeSpec { id: NodeId(4), peer_addr, client_addr: None };
        let record = NodeRecord { spec, version: 2, removed: false };
        let (group, voters) = (GroupId(9), vec![NodeId(1), NodeId(7)]);
        let notes = [
            ControlMessage::Nodes(vec![record.clone(), record]),
            ControlMessage::Gone { group, epoch: Index(5), gone: true },
            ControlMessage::Led { group, term: Term(3), voters },
            ControlMessage::Load { led: 12, draining: false },
            ControlMessage::Lacks { group, through: Index(8) },
            ControlMessage::Holds { group },
        ];
        for note in notes {
            let bytes = note.encode();
            assert_eq!(ControlMessage::decode(&bytes), Some(note));
            for end in 0..bytes.len() {
                assert_eq!(ControlMessage::decode(&bytes[..end]), None);
            }
            assert_eq!(ControlMessage::decode(&[&bytes[..], b"x"].concat()), None);
        }
        assert_eq!(ControlMessage::decode(&[1, 255, 255, 255, 255, 255, 255, 255, 255]), None);
    }
}
