//! A shard's reply to a health request. `docs/FORMATS.md` has the layout.

use bytes::{Buf, Bytes};
use raft_core::{GroupId, NodeId};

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
    /// `Leaderless` without members, which earlier versions understand.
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShardHealth {
    pub(crate) shard: usize,
    /// The number of shards on its node.
    pub(crate) shards: usize,
    pub(crate) is_disk_full: bool,
    pub(crate) replicas: Vec<(GroupId, ReplicaState)>,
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
        out.into()
    }

    /// Returns `None` for malformed input.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let input = &mut bytes;
        let mut small = || Some(usize::from(u16::try_from(take(input)?).ok()?));
        let (shard, shards, is_disk_full) = (small()?, small()?, small()? != 0);
        let mut replicas = Vec::new();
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
                _ => return None,
            };
            replicas.push((group, state));
        }
        (shard < shards).then_some(Self { shard, shards, is_disk_full, replicas })
    }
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
        let health = ShardHealth { shard: 1, shards: 2, is_disk_full: true, replicas };
        let bytes = health.encode();
        assert!(bytes.ends_with(&[4, 3, 7, 1, 0xac, 2, 10]));
        assert_eq!(ShardHealth::decode(&bytes), Some(health));
        let truncated = &bytes[..bytes.len() - 1];
        for input in [truncated, &[], &[2, 2, 0], &[0, 1, 0, 1, 4], &[0xff; 20]] {
            assert_eq!(ShardHealth::decode(input), None, "{input:?}");
        }
    }
}
