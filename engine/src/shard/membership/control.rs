//! What nodes tell each other beside Raft: who is of the cluster, who leads what, what is gone.
//! Notes may be lost; what matters is told again when a lane comes up.

use bytes::{Buf, BufMut, Bytes};
use raft_core::{GroupId, Index, NodeId, Term};

use crate::api::codec::{put_nodes, take_bool, take_nodes};
use crate::api::nodes::NodeRecord;

/// Records per note at most.
const RECORDS_MAX: u64 = 4096;

/// Something to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlMessage {
    /// Nodes of the cluster.
    Nodes(Vec<NodeRecord>),
    /// The receiver is no member of the group, unless by this entry or a later one; or the group is
    /// gone altogether.
    Gone {
        /// The group.
        group: GroupId,
        /// That entry.
        epoch: Index,
        /// The group itself was destroyed.
        gone: bool,
    },
    /// The sender leads a group of which the receiver is no voter.
    Led {
        /// The group.
        group: GroupId,
        /// The sender's term.
        term: Term,
        /// The voters.
        voters: Vec<NodeId>,
    },
    /// How many groups the sending shard leads, and whether it wants to lead none.
    Load {
        /// The number.
        led: u64,
        /// It gives its groups away.
        draining: bool,
    },
    /// The receiver leads a group of which the sender lacks everything up to this entry.
    Lacks {
        /// The group.
        group: GroupId,
        /// The entry.
        through: Index,
    },
    /// The receiver leads a group of which the sender has a replica, and no vote: it wants to be
    /// told if it is no member any more.
    Holds {
        /// The group.
        group: GroupId,
    },
}

impl ControlMessage {
    /// The bytes of the note.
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

    /// Reads what [`ControlMessage::encode`] wrote; `None` for anything else.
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
