//! The operations of a split, which travel in [seeding requests](crate::api::seeding).

use bytes::{BufMut, Bytes};
use raft_core::{GroupId, Index, LogId, NodeId, Term};

use crate::api::cut::{encode, put_words, take_words};
use crate::api::seeding::Seed;

/// Returns the seed with which a child is reserved on these sorted voters. The split's entry is not
/// known yet, so `last` is only a lower bound.
pub(crate) fn reservation(parent: GroupId, argument: &[u8], voters: &[NodeId]) -> Seed {
    let of_call = crc32c::crc32c_append(crc32c::crc32c(&parent.0.to_le_bytes()), argument);
    let of_voters = crc32c::crc32c(&encode(voters.iter().map(|node| node.0)));
    let fingerprint = (u64::from(of_call) << 32) | u64::from(of_voters);
    Seed { last: LogId::new(Term(1), Index(1)), fingerprint, voters: voters.to_vec() }
}

/// Whether a fingerprint is that of a [`reservation`] for this call, with any voters.
pub(crate) fn is_of_call(fingerprint: u64, parent: GroupId, argument: &[u8]) -> bool {
    fingerprint >> 32 == reservation(parent, argument, &[]).fingerprint >> 32
}

/// Tells a child's shard that the parent's state on this node includes the split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    /// Equal in the repetitions of one offer.
    pub(crate) ticket: u64,
    pub(crate) fingerprint: u64,
    pub(crate) entry: LogId,
    /// This node has led the parent, and should lead the child.
    pub(crate) campaigns: bool,
}

/// Each is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SplitOp {
    /// To a replica of the parent: fails if its state machine does not support splits.
    Check,
    /// To the parent's leader: replies with the verdict on this child, or with nothing.
    Query(GroupId),
    /// To the child: creates a replica that waits for its part. There must be no verdict yet.
    Reserve { parent: GroupId, seed: Seed },
    /// To the parent's leader, once it and a majority have reserved the child: replies with the
    /// verdict.
    Propose { child: GroupId, seed: Seed, argument: Bytes },
    /// To the child, from its own node. It gets `Busy` until the adoption has ended.
    Offer(Offer),
    /// To the child, on any node. It gets `Busy` while a reserved replica is not known to have
    /// committed an entry after `split`.
    Confirm { split: Index, fingerprint: u64 },
    /// To the parent's leader: refuses the split unless it has a verdict, and replies with that.
    Cancel { child: GroupId, fingerprint: u64 },
}

impl SplitOp {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Check => out.put_u64_le(7),
            Self::Query(child) => put_words(out, [8, child.0]),
            Self::Reserve { parent, seed } => {
                put_words(out, [9, parent.0]);
                seed.put(out);
            }
            Self::Propose { child, seed, argument } => {
                put_words(out, [10, child.0]);
                seed.put(out);
                out.put_slice(argument);
            }
            Self::Offer(Offer { ticket, fingerprint, entry, campaigns }) => {
                put_words(out, [11, *ticket, *fingerprint, entry.term.0, entry.index.0]);
                out.put_u64_le(u64::from(*campaigns));
            }
            Self::Confirm { split, fingerprint } => put_words(out, [12, split.0, *fingerprint]),
            Self::Cancel { child, fingerprint } => put_words(out, [13, child.0, *fingerprint]),
        }
    }

    /// Decodes the operands of the operation with this code.
    pub(crate) fn take(code: u64, rest: &mut &[u8]) -> Option<Self> {
        match code {
            7 => Some(Self::Check),
            8 => take_words(rest).map(|[child]| Self::Query(GroupId(child))),
            9 => {
                let [parent] = take_words(rest)?;
                Some(Self::Reserve { parent: GroupId(parent), seed: Seed::take(rest)? })
            }
            10 => {
                let [child] = take_words(rest)?;
                let seed = Seed::take(rest)?;
                let argument = Bytes::copy_from_slice(std::mem::take(rest));
                Some(Self::Propose { child: GroupId(child), seed, argument })
            }
            11 => {
                let [ticket, fingerprint, term, index, campaigns] = take_words(rest)?;
                let entry = LogId::new(Term(term), Index(index));
                let offer = Offer { ticket, fingerprint, entry, campaigns: campaigns == 1 };
                (term > 0 && index > 0 && campaigns <= 1).then_some(Self::Offer(offer))
            }
            12 => {
                let [split, fingerprint] = take_words(rest)?;
                Some(Self::Confirm { split: Index(split), fingerprint })
            }
            13 => {
                let [child, fingerprint] = take_words(rest)?;
                Some(Self::Cancel { child: GroupId(child), fingerprint })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::seeding::{SeedingOp, SeedingRequest};

    #[test]
    fn the_format_of_requests_is_stable() {
        let (child, entry) = (GroupId(3), LogId::new(Term(4), Index(9)));
        let seed = Seed { fingerprint: 77, ..reservation(GroupId(7), b"", &[NodeId(2)]) };
        let offer = Offer { ticket: 6, fingerprint: 77, entry, campaigns: true };
        let fixtures: [(&[u64], SplitOp); 7] = [
            (&[7], SplitOp::Check),
            (&[8, 3], SplitOp::Query(child)),
            (&[9, 5, 1, 1, 77, 1, 2], SplitOp::Reserve { parent: GroupId(5), seed: seed.clone() }),
            (&[10, 3, 1, 1, 77, 1, 2, 5], SplitOp::Propose { child, seed, argument: encode([5]) }),
            (&[11, 6, 77, 4, 9, 1], SplitOp::Offer(offer)),
            (&[12, 9, 77], SplitOp::Confirm { split: Index(9), fingerprint: 77 }),
            (&[13, 3, 77], SplitOp::Cancel { child, fingerprint: 77 }),
        ];
        for (words, op) in fixtures {
            let op = SeedingOp::Split(op);
            let request = SeedingRequest { node: NodeId(2), group: GroupId(7), op };
            let bytes = encode([2, 15, 7].iter().chain(words).copied());
            assert_eq!(request.encode(), bytes);
            assert_eq!(SeedingRequest::decode(&bytes), Some(request));
        }
    }

    #[test]
    fn the_fingerprint_is_stable() {
        let fingerprint = reservation(GroupId(7), b"m", &[NodeId(2)]).fingerprint;
        assert_eq!(fingerprint, 0xa26b_7908_1e50_48c4);
        assert!(is_of_call(fingerprint, GroupId(7), b"m"));
        assert!(!is_of_call(fingerprint, GroupId(7), b"n"));
    }
}
