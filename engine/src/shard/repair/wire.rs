//! The messages of replica repair. They travel as control messages and may be lost.

use bytes::{Buf, BufMut, Bytes};
use raft_core::{GroupId, NodeId, Term};

use crate::api::codec::{put_nodes, take_nodes};
use crate::api::cut::{put_words, take_words};
use crate::api::seeding::Seed;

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

/// How the replicas of a group were created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Creation {
    /// Empty, with these voters.
    Empty(Vec<NodeId>),
    /// For a restored state.
    Seeded(Seed),
    /// For a part of this parent.
    Reserved(GroupId, Seed),
}

impl Creation {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Empty(voters) => {
                put_words(out, [0]);
                put_nodes(out, voters);
            }
            Self::Seeded(seed) => {
                put_words(out, [1]);
                seed.put(out);
            }
            Self::Reserved(parent, seed) => {
                put_words(out, [2, parent.0]);
                seed.put(out);
            }
        }
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        match take_words(rest)? {
            [0] => take_nodes(rest).map(Self::Empty),
            [1] => Seed::take(rest).map(Self::Seeded),
            [2] => {
                let [parent] = take_words(rest)?;
                Some(Self::Reserved(GroupId(parent), Seed::take(rest)?))
            }
            _ => None,
        }
    }
}

/// Lets a voter that has never had a replica create one without a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LateStart {
    pub(super) group: GroupId,
    /// A run of the receiver that began before the group could run.
    pub(super) incarnation: u64,
    pub(super) creation: Creation,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RepairMessage {
    Node(NodeNote),
    Group(GroupId, AttemptId, Rebuild),
    /// The receiver is a voter of this group, and may have missed its creation.
    Invitation(GroupId),
    /// The sender needs no further invitation.
    HasReplica(GroupId),
    /// Follows an invitation.
    LateStart(LateStart),
}

impl RepairMessage {
    /// The group that the message concerns, if any.
    pub(super) fn group(&self) -> Option<GroupId> {
        match self {
            Self::Node(_) => None,
            Self::LateStart(start) => Some(start.group),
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
            Self::LateStart(start) => (9, start.group.0),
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
        if let Self::LateStart(start) = self {
            out.put_u64_le(start.incarnation);
            start.creation.put(&mut out);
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
            9 => {
                let (group, [incarnation]) = (GroupId(value), take_words(&mut rest)?);
                let creation = Creation::take(&mut rest)?;
                Self::LateStart(LateStart { group, incarnation, creation })
            }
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
    use raft_core::{Index, LogId};

    use super::*;
    use crate::api::cut::encode;

    #[test]
    fn the_format_of_a_late_start_is_stable() {
        let voters = vec![NodeId(3)];
        let seed = Seed { last: LogId::new(Term(4), Index(5)), fingerprint: 77, voters };
        for (creation, words) in [
            (Creation::Empty(seed.voters.clone()), &[9, 88, 0, 1, 3][..]),
            (Creation::Seeded(seed.clone()), &[9, 88, 1, 4, 5, 77, 1, 3]),
            (Creation::Reserved(GroupId(2), seed), &[9, 88, 2, 2, 4, 5, 77, 1, 3]),
        ] {
            let start = LateStart { group: GroupId(9), incarnation: 88, creation };
            let message = RepairMessage::LateStart(start);
            let bytes = [&b"\x52\x09"[..], &encode(words.iter().copied())].concat();
            assert_eq!(message.encode(), bytes);
            assert_eq!(RepairMessage::decode(&bytes), Some(message));
            assert_eq!(RepairMessage::decode(&bytes[..bytes.len() - 1]), None);
        }
    }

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
