//! A shard's reply to a health request. `docs/internals/FORMATS.md` has the layout.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};
use raft_core::{GroupId, Index, LogId, NodeId, Term};

/// What a leader knows about a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Current = 0,
    Behind = 1,
    Silent = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) node: NodeId,
    /// Whether it is among the voters, and among the outgoing voters of a joint configuration.
    pub(crate) votes: [bool; 2],
    pub(crate) progress: Progress,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaState {
    Following,
    Stopped,
    /// It has applied no entry of its leader's term yet, or has no configuration. Encoded as
    /// `Leaderless` without members.
    CatchingUp,
    /// `epoch` is the index of the configuration that has these members.
    Leaderless {
        epoch: u64,
        members: Vec<Member>,
    },
    Leading {
        term: u64,
        members: Vec<Member>,
    },
}

/// The candidates for which a replica may vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoteRule {
    /// None, because Raft is paused until all nodes of a new cluster have started.
    Nobody,
    /// Those without entries, because the replica may have lost its log.
    EmptyLog,
    /// Those whose last entry is this or a later one.
    AtLeast(LogId),
}

/// How a replica takes part in an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ElectionState {
    /// The last entry of its log.
    pub(crate) last: LogId,
    pub(crate) rule: VoteRule,
}

/// The records of a reply that only some replicas have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Details {
    /// The replicas whose latest snapshot has failed.
    pub(crate) failing_snapshots: BTreeSet<GroupId>,
    /// The replicas that know no leader, or whose votes are restricted.
    pub(crate) elections: BTreeMap<GroupId, ElectionState>,
}

impl Details {
    fn encode(&self, out: &mut Vec<u8>) {
        for group in &self.failing_snapshots {
            put(out, [group.0, 4]);
        }
        for (group, ElectionState { last, rule }) in &self.elections {
            put(out, [group.0, 5, last.term.0, last.index.0]);
            match rule {
                VoteRule::Nobody => put(out, [0]),
                VoteRule::EmptyLog => put(out, [1]),
                VoteRule::AtLeast(id) => put(out, [2, id.term.0, id.index.0]),
            }
        }
    }

    /// Decodes one record, after its group and kind.
    fn decode_record(&mut self, group: GroupId, kind: u64, input: &mut &[u8]) -> Option<()> {
        match kind {
            4 => _ = self.failing_snapshots.insert(group),
            5 => {
                let last = log_id(input)?;
                let rule = match take(input)? {
                    0 => VoteRule::Nobody,
                    1 => VoteRule::EmptyLog,
                    2 => VoteRule::AtLeast(log_id(input)?),
                    _ => return None,
                };
                self.elections.insert(group, ElectionState { last, rule });
            }
            _ => return None,
        }
        Some(())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardHealth {
    pub(crate) shard: usize,
    /// The number of shards on its node.
    pub(crate) shards: usize,
    pub(crate) is_disk_full: bool,
    pub(crate) replicas: Vec<(GroupId, ReplicaState)>,
    pub(crate) details: Details,
}

impl ShardHealth {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        put(&mut out, [self.shard as u64, self.shards as u64, self.is_disk_full.into()]);
        for (group, state) in &self.replicas {
            let (kind, details) = match state {
                ReplicaState::Following => (0, None),
                ReplicaState::Stopped => (1, None),
                ReplicaState::CatchingUp => (2, Some((0, &[][..]))),
                ReplicaState::Leaderless { epoch, members } => (2, Some((*epoch, &members[..]))),
                ReplicaState::Leading { term, members } => (3, Some((*term, &members[..]))),
            };
            put(&mut out, [group.0, kind]);
            let Some((number, members)) = details else { continue };
            put(&mut out, [number, members.len() as u64]);
            for Member { node, votes: [voter, outgoing], progress } in members {
                let flags = u64::from(*voter) | u64::from(*outgoing) << 1 | (*progress as u64) << 2;
                put(&mut out, [node.0, flags]);
            }
        }
        self.details.encode(&mut out);
        out.into()
    }

    /// Returns `None` for malformed input.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let input = &mut bytes;
        let mut small = || Some(usize::from(u16::try_from(take(input)?).ok()?));
        let (shard, shards, is_disk_full) = (small()?, small()?, small()? != 0);
        let (mut replicas, mut details) = (Vec::new(), Details::default());
        while !input.is_empty() {
            let group = GroupId(take(input)?);
            let state = match take(input)? {
                0 => ReplicaState::Following,
                1 => ReplicaState::Stopped,
                2 => match (take(input)?, members(input)?) {
                    (0, members) if members.is_empty() => ReplicaState::CatchingUp,
                    (epoch, members) => ReplicaState::Leaderless { epoch, members },
                },
                3 => ReplicaState::Leading { term: take(input)?, members: members(input)? },
                kind => {
                    details.decode_record(group, kind, input)?;
                    continue;
                }
            };
            replicas.push((group, state));
        }
        (shard < shards).then_some(Self { shard, shards, is_disk_full, replicas, details })
    }
}

fn log_id(input: &mut &[u8]) -> Option<LogId> {
    Some(LogId::new(Term(take(input)?), Index(take(input)?)))
}

fn members(input: &mut &[u8]) -> Option<Vec<Member>> {
    let count = take(input)?;
    let member = |_| {
        let (node, flags) = (NodeId(take(input)?), take(input)?);
        let all = [Progress::Current, Progress::Behind, Progress::Silent];
        let progress = all.into_iter().find(|progress| *progress as u64 == flags >> 2)?;
        Some(Member { node, votes: [flags & 1 != 0, flags & 2 != 0], progress })
    };
    (0..count).map(member).collect()
}

/// Appends numbers as unsigned LEB128.
fn put<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    for mut number in numbers {
        while number >= 0x80 {
            out.push(number as u8 | 0x80);
            number >>= 7;
        }
        out.push(number as u8);
    }
}

fn take(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = input.try_get_u8().ok()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_round_trips_and_malformed_input_is_rejected() {
        let member = Member { node: NodeId(300), votes: [false, true], progress: Progress::Silent };
        let replicas = vec![
            (GroupId(1), ReplicaState::Following),
            (GroupId(2), ReplicaState::Stopped),
            (GroupId(5), ReplicaState::CatchingUp),
            (GroupId(3), ReplicaState::Leaderless { epoch: u64::MAX, members: Vec::new() }),
            (GroupId(4), ReplicaState::Leading { term: 7, members: vec![member] }),
        ];
        let details = Details::default();
        let health = ShardHealth { shard: 1, shards: 2, is_disk_full: true, replicas, details };
        let bytes = health.encode();
        assert!(bytes.ends_with(&[4, 3, 7, 1, 0xac, 2, 10]));
        assert_eq!(ShardHealth::decode(&bytes), Some(health));
        let truncated = &bytes[..bytes.len() - 1];
        for input in [truncated, &[], &[2, 2, 0], &[0, 1, 0, 1, 6], &[0xff; 20]] {
            assert_eq!(ShardHealth::decode(input), None, "{input:?}");
        }
    }

    #[test]
    fn details_have_fixed_bytes() {
        let id = |term, index| LogId::new(Term(term), Index(index));
        let rules = [VoteRule::Nobody, VoteRule::EmptyLog, VoteRule::AtLeast(id(8, 9))];
        let states = rules.map(|rule| ElectionState { last: id(6, 7), rule });
        let elections = (1..).map(GroupId).zip(states).collect();
        let details = Details { failing_snapshots: [GroupId(9)].into(), elections };
        let health = ShardHealth { shards: 1, details, ..ShardHealth::default() };
        let bytes = [0, 1, 0, 9, 4, 1, 5, 6, 7, 0, 2, 5, 6, 7, 1, 3, 5, 6, 7, 2, 8, 9];
        assert_eq!(health.encode()[..], bytes);
        assert_eq!(ShardHealth::decode(&bytes), Some(health));
        assert_eq!(ShardHealth::decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(ShardHealth::decode(&[0, 1, 0, 1, 5, 6, 7, 3]), None);
    }
}
