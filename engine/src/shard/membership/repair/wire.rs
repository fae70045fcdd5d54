//! The messages of replica repair. They travel as control messages and may be lost.

use bytes::{Buf, BufMut, Bytes};
use raft_core::{GroupId, NodeId, Term};

use crate::api::codec::{put_nodes, take_nodes};

/// The first byte of every repair message, which tells it from other control messages.
pub const REPAIR_TAG: u8 = 0x52;

/// Identifies one attempt to rebuild a replica. No two attempts of a node share an ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AttemptId {
    pub(super) incarnation: u64,
    pub(super) serial: u64,
}

/// A message about a whole node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeNote {
    /// The receiver's latest incarnation that the sender has recorded; zero if none.
    Seen(u64),
    /// The sender's incarnation, for the receiver to record.
    Running(u64),
}

/// A step of an attempt to rebuild a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Rebuild {
    /// Asks the leader for its term, confirmed by a quorum.
    AskTerm,
    /// No leader had been elected in a later term when the attempt began.
    Term(Term),
    /// Asks for a leader that is established in a term after this one.
    AskLeaderAfter(Term),
    /// The sender is established as leader of `term`. Its replica began with these voters.
    Granted { term: Term, initial_voters: Vec<NodeId> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RepairMessage {
    Node(NodeNote),
    Group(GroupId, AttemptId, Rebuild),
    /// The receiver is a voter of this group, and may have missed its creation.
    Invitation(GroupId),
    /// The sender needs no further invitation.
    HasReplica(GroupId),
}

impl RepairMessage {
    /// The group that the message concerns, if any.
    pub(super) fn group(&self) -> Option<GroupId> {
        match self {
            Self::Node(_) => None,
            Self::Group(group, ..) | Self::Invitation(group) | Self::HasReplica(group) => {
                Some(*group)
            }
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        let (kind, value) = match self {
            Self::Node(NodeNote::Seen(incarnation)) => (1, *incarnation),
            Self::Node(NodeNote::Running(incarnation)) => (2, *incarnation),
            Self::Group(.., Rebuild::AskTerm) => (3, 0),
            Self::Group(.., Rebuild::Term(term)) => (4, term.0),
            Self::Group(.., Rebuild::AskLeaderAfter(term)) => (5, term.0),
            Self::Group(.., Rebuild::Granted { term, .. }) => (6, term.0),
            Self::Invitation(group) => (7, group.0),
            Self::HasReplica(group) => (8, group.0),
        };
        let mut out = vec![REPAIR_TAG, kind];
        out.put_u64_le(value);
        if let Self::Group(group, attempt, step) = self {
            for word in [group.0, attempt.incarnation, attempt.serial] {
                out.put_u64_le(word);
            }
            if let Rebuild::Granted { initial_voters, .. } = step {
                put_nodes(&mut out, initial_voters);
            }
        }
        out.into()
    }

    /// Returns `None` for malformed input.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let [REPAIR_TAG, kind, rest @ ..] = bytes else { return None };
        let mut rest = rest;
        let value = rest.try_get_u64_le().ok()?;
        let message = match kind {
            1 => Self::Node(NodeNote::Seen(value)),
            2 => Self::Node(NodeNote::Running(value)),
            7 => Self::Invitation(GroupId(value)),
            8 => Self::HasReplica(GroupId(value)),
            _ => {
                let mut word = || rest.try_get_u64_le().ok();
                let group = GroupId(word()?);
                let attempt = AttemptId { incarnation: word()?, serial: word()? };
                let term = Term(value);
                let step = match kind {
                    3 => Rebuild::AskTerm,
                    4 => Rebuild::Term(term),
                    5 => Rebuild::AskLeaderAfter(term),
                    6 => Rebuild::Granted { term, initial_voters: take_nodes(&mut rest)? },
                    _ => return None,
                };
                Self::Group(group, attempt, step)
            }
        };
        rest.is_empty().then_some(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_of_invitations_is_stable() {
        for (message, bytes) in [
            (RepairMessage::Invitation(GroupId(9)), b"\x52\x07\x09\0\0\0\0\0\0\0"),
            (RepairMessage::HasReplica(GroupId(9)), b"\x52\x08\x09\0\0\0\0\0\0\0"),
        ] {
            assert_eq!(message.encode()[..], bytes[..]);
            assert_eq!(RepairMessage::decode(bytes), Some(message));
        }
    }

    #[test]
    fn messages_round_trip_and_other_lengths_are_rejected() {
        let attempt = AttemptId { incarnation: 1 << 60, serial: 3 };
        let of_group = |step| RepairMessage::Group(GroupId(9), attempt, step);
        let messages = [
            RepairMessage::Node(NodeNote::Seen(7)),
            RepairMessage::Node(NodeNote::Running(8)),
            of_group(Rebuild::AskTerm),
            of_group(Rebuild::Term(Term(4))),
            of_group(Rebuild::AskLeaderAfter(Term(4))),
            of_group(Rebuild::Granted { term: Term(5), initial_voters: vec![NodeId(2)] }),
        ];
        for message in messages {
            let bytes = message.encode();
            assert_eq!(RepairMessage::decode(&bytes), Some(message));
            for end in 0..bytes.len() {
                assert_eq!(RepairMessage::decode(&bytes[..end]), None);
            }
            assert_eq!(RepairMessage::decode(&[&bytes[..], b"x"].concat()), None);
        }
    }
}
