//! The requests that create and recover groups. `docs/internals/FORMATS.md` has the layout.

use bytes::{BufMut, Bytes};
use raft_core::{ConfState, GroupId, Index, LogId, NodeId, SnapshotMeta, Term};

use super::codec::{put_nodes, take_nodes};
use super::cut::{put_words, take_words};
use super::splits::request::SplitOp;

/// The kind of these requests among those to a [shard address](super::cut).
pub(super) const KIND: u64 = 15;
/// The size of an uploaded part of a snapshot file. Only the last one is shorter.
pub(crate) const UPLOAD_PART_BYTES: usize = 256 << 10;

/// Identifies the existing state from which a group starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seed {
    /// The group's log begins after this entry, or after a later one for the child of a split.
    pub(crate) last: LogId,
    /// Tells apart different states with the same last entry.
    pub(crate) fingerprint: u64,
    /// The initial voters, in ascending order.
    pub(crate) voters: Vec<NodeId>,
}

impl Seed {
    /// Returns the metadata of the group's first snapshot.
    pub(crate) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last: self.last, conf: ConfState::of_voters(self.voters.iter().copied()) }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_words(out, [self.last.term.0, self.last.index.0, self.fingerprint]);
        put_nodes(out, &self.voters);
    }

    pub(crate) fn take(rest: &mut &[u8]) -> Option<Self> {
        let [term, index, fingerprint] = take_words(rest)?;
        let last = LogId::new(Term(term), Index(index));
        let seed = Self { last, fingerprint, voters: take_nodes(rest)? };
        seed.meta().is_valid().then_some(seed)
    }
}

/// A part of the snapshot file of the seed with this fingerprint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UploadPart {
    pub(crate) fingerprint: u64,
    pub(crate) file_bytes: u64,
    pub(crate) offset: u64,
    pub(crate) data: Bytes,
}

/// An operation on exactly one generation of a group. Each is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SeedingOp {
    /// Replies with the [`NumberState`].
    Inspect,
    /// Reserves the ID for a while. Meanwhile a claim with another token gets `Busy`.
    Claim(u64),
    /// Creates a replica that waits for its state.
    Create(Seed),
    /// Stores a part of that state. Replies with the offset at which to continue.
    Upload(UploadPart),
    /// Has the replica tell these voters of the group whenever they connect.
    Invite(Vec<NodeId>),
    /// Cuts the replica off from its group for good, and has it apply its whole log.
    Seal,
    Split(SplitOp),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SeedingRequest {
    pub(crate) node: NodeId,
    pub(crate) group: GroupId,
    pub(crate) op: SeedingOp,
}

impl SeedingRequest {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        put_words(&mut out, [self.node.0, KIND, self.group.0]);
        match &self.op {
            SeedingOp::Inspect => out.put_u64_le(1),
            SeedingOp::Claim(token) => put_words(&mut out, [2, *token]),
            SeedingOp::Create(seed) => {
                out.put_u64_le(3);
                seed.put(&mut out);
            }
            SeedingOp::Upload(part) => {
                put_words(&mut out, [4, part.fingerprint, part.file_bytes, part.offset]);
                out.put_slice(&part.data);
            }
            SeedingOp::Invite(nodes) => {
                out.put_u64_le(5);
                put_nodes(&mut out, nodes);
            }
            SeedingOp::Seal => out.put_u64_le(6),
            SeedingOp::Split(op) => op.put(&mut out),
        }
        out.into()
    }

    pub(crate) fn decode(bytes: &Bytes) -> Option<Self> {
        let mut rest = &bytes[..];
        let [node, KIND, group, code] = take_words(&mut rest)? else { return None };
        let op = match code {
            1 => SeedingOp::Inspect,
            2 => take_words(&mut rest).map(|[token]| SeedingOp::Claim(token))?,
            3 => SeedingOp::Create(Seed::take(&mut rest)?),
            4 => {
                let [fingerprint, file_bytes, offset] = take_words(&mut rest)?;
                let data = bytes.slice_ref(std::mem::take(&mut rest));
                let end = offset.checked_add(data.len() as u64)?;
                if data.len() > UPLOAD_PART_BYTES || end > file_bytes {
                    return None;
                }
                SeedingOp::Upload(UploadPart { fingerprint, file_bytes, offset, data })
            }
            5 => SeedingOp::Invite(take_nodes(&mut rest)?),
            6 => SeedingOp::Seal,
            code => SeedingOp::Split(SplitOp::take(code, &mut rest)?),
        };
        rest.is_empty().then_some(Self { node: NodeId(node), group: GroupId(group), op })
    }
}

/// The condition of a replica. The numbers are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It runs once it has a snapshot.
    Waiting = 0,
    /// It is opening its state, or restoring the snapshot that it has waited for.
    Loading = 1,
    /// It runs, and hears from no leader.
    Running = 2,
    Leading = 3,
    Sealed = 4,
    Stopped = 5,
    /// It runs, and hears from a leader.
    Following = 6,
}

impl Stage {
    /// Whether the replica takes part in its group.
    pub(crate) fn takes_part(self) -> bool {
        matches!(self, Self::Running | Self::Following | Self::Leading)
    }

    fn decode(number: u64) -> Option<Self> {
        [
            Self::Waiting,
            Self::Loading,
            Self::Running,
            Self::Leading,
            Self::Sealed,
            Self::Stopped,
            Self::Following,
        ]
        .into_iter()
        .find(|stage| *stage as u64 == number)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaSummary {
    pub(crate) group: GroupId,
    pub(crate) stage: Stage,
    /// The last entry of its log.
    pub(crate) last: LogId,
    pub(crate) applied: Index,
    /// The voters, and the outgoing voters of a joint configuration.
    pub(crate) voters: [Vec<NodeId>; 2],
    pub(crate) seed: Option<Seed>,
}

/// The knowledge of one node about a group number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NumberState {
    /// The first generation that is not known to be destroyed.
    pub(crate) current: GroupId,
    pub(crate) election_timeout_micros: u64,
    pub(crate) replica: Option<ReplicaSummary>,
}

impl NumberState {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        put_words(&mut out, [self.current.0, self.election_timeout_micros]);
        if let Some(ReplicaSummary { group, stage, last, applied, voters, seed }) = &self.replica {
            put_words(&mut out, [group.0, *stage as u64, last.term.0, last.index.0, applied.0]);
            voters.iter().for_each(|nodes| put_nodes(&mut out, nodes));
            if let Some(seed) = seed {
                seed.put(&mut out);
            }
        }
        out.into()
    }

    pub(crate) fn decode(mut rest: &[u8]) -> Option<Self> {
        let [current, election_timeout_micros] = take_words(&mut rest)?;
        let mut state = Self { current: GroupId(current), election_timeout_micros, replica: None };
        if let Some([group, stage, term, index, applied]) = take_words(&mut rest) {
            state.replica = Some(ReplicaSummary {
                group: GroupId(group),
                stage: Stage::decode(stage)?,
                last: LogId::new(Term(term), Index(index)),
                applied: Index(applied),
                voters: [take_nodes(&mut rest)?, take_nodes(&mut rest)?],
                seed: if rest.is_empty() { None } else { Some(Seed::take(&mut rest)?) },
            });
        }
        rest.is_empty().then_some(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::cut::encode;

    fn seed() -> Seed {
        Seed { last: LogId::new(Term(4), Index(9)), fingerprint: 77, voters: vec![NodeId(2)] }
    }

    fn request_bytes(words: &[u64]) -> Bytes {
        encode([2, 15, 7].iter().chain(words).copied())
    }

    #[test]
    fn the_format_of_requests_is_stable() {
        let part = UploadPart { fingerprint: 77, file_bytes: 90, offset: 10, data: encode([5]) };
        let fixtures: [(&[u64], SeedingOp); 6] = [
            (&[1], SeedingOp::Inspect),
            (&[2, 8], SeedingOp::Claim(8)),
            (&[3, 4, 9, 77, 1, 2], SeedingOp::Create(seed())),
            (&[4, 77, 90, 10, 5], SeedingOp::Upload(part)),
            (&[5, 1, 3], SeedingOp::Invite(vec![NodeId(3)])),
            (&[6], SeedingOp::Seal),
        ];
        for (words, op) in fixtures {
            let request = SeedingRequest { node: NodeId(2), group: GroupId(7), op };
            let bytes = request_bytes(words);
            assert_eq!(request.encode(), bytes);
            assert_eq!(SeedingRequest::decode(&bytes), Some(request));
        }
    }

    #[test]
    fn invalid_requests_are_rejected() {
        let invalid: [&[u64]; 5] =
            [&[14], &[1, 0], &[3, 4, 0, 77, 1, 2], &[3, 4, 9, 77, 0], &[4, 77, 17, 10, 5]];
        for words in invalid {
            assert_eq!(SeedingRequest::decode(&request_bytes(words)), None, "{words:?}");
        }
    }

    #[test]
    fn the_format_of_a_state_is_stable() {
        let replica = ReplicaSummary {
            group: GroupId(7),
            stage: Stage::Sealed,
            last: LogId::new(Term(5), Index(12)),
            applied: Index(11),
            voters: [vec![NodeId(2)], Vec::new()],
            seed: Some(seed()),
        };
        let unseeded = ReplicaSummary { seed: None, ..replica.clone() };
        let words = [7, 1000, 7, 4, 5, 12, 11, 1, 2, 0, 4, 9, 77, 1, 2];
        for (replica, length) in [(None, 2), (Some(unseeded), 10), (Some(replica), 15)] {
            let state = NumberState { current: GroupId(7), election_timeout_micros: 1000, replica };
            let bytes = encode(words.into_iter().take(length));
            assert_eq!(state.encode(), bytes);
            assert_eq!(NumberState::decode(&bytes), Some(state));
            assert_eq!(NumberState::decode(&bytes[..bytes.len() - 1]), None);
        }
    }
}
