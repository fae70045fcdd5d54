//! The digests of a group's replicas at one log index.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_core::{Index, NodeId};

use super::cut::{encode, take_words};

/// The result of [`ClusterAdmin::compare_replicas`](crate::ClusterAdmin::compare_replicas).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaDigests {
    /// The log index at which the digests were computed.
    pub index: Index,
    /// The digest of each member that was compared.
    pub digests: BTreeMap<NodeId, u64>,
    /// The other members, each with the reason.
    pub unchecked: BTreeMap<NodeId, String>,
}

impl ReplicaDigests {
    /// Whether two replicas have different states.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.digests.values().min() != self.digests.values().max()
    }
}

/// A replica's reply to a request for its digest at some index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DigestReply {
    /// Ask again.
    Pending,
    /// It has applied this later index already.
    Passed(Index),
    /// `None` if the state machine has no digest.
    Done(Option<u64>),
}

impl DigestReply {
    pub(crate) fn encode(self) -> Bytes {
        encode(match self {
            Self::Pending => [0, 0],
            Self::Passed(applied) => [1, applied.0],
            Self::Done(Some(digest)) => [2, digest],
            Self::Done(None) => [3, 0],
        })
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        Some(match take_words(&mut bytes)? {
            [0, _] => Self::Pending,
            [1, applied] => Self::Passed(Index(applied)),
            [2, digest] => Self::Done(Some(digest)),
            [3, _] => Self::Done(None),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use raft_core::GroupId;

    use super::*;
    use crate::api::cut::CutRequest;

    #[test]
    fn the_formats_of_digests_and_read_indexes_are_stable() {
        let (group, index) = (GroupId(7), Index(9));
        for (request, words) in [
            (CutRequest::ReadIndex { group }, [2, 12, 7, 0, 0]),
            (CutRequest::Digest { group, index }, [2, 13, 7, 9, 0]),
        ] {
            assert_eq!(request.encode(NodeId(2)), encode(words));
            assert_eq!(CutRequest::decode(&encode(words)), Some((NodeId(2), request)));
        }
        for (reply, words) in [
            (DigestReply::Pending, [0, 0]),
            (DigestReply::Passed(index), [1, 9]),
            (DigestReply::Done(Some(5)), [2, 5]),
            (DigestReply::Done(None), [3, 0]),
        ] {
            assert_eq!(reply.encode(), encode(words));
            assert_eq!(DigestReply::decode(&encode(words)), Some(reply));
        }
    }
}
