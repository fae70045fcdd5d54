//! The requests that go to a [shard address](super::cut) instead of a group.
//!
//! Each begins with two words: the receiving node, and its kind. `docs/internals/FORMATS.md` has
//! the rest.

use bytes::Bytes;
use raft_core::{GroupId, NodeId};

use super::admin_wire::{self, AdminRequest};
use super::cut::{
    CutRequest, FOLLOWER_READ, decode_follower_read, encode_follower_read, take_words,
};
use super::seeding::{self, SeedingRequest};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ShardRequest {
    /// An administrative operation for any node.
    Admin(AdminRequest),
    /// A linearizable query for this node's replica of a group.
    FollowerRead { group: GroupId, query: Bytes },
    /// A step of creating, splitting or recovering a group.
    Seeding(SeedingRequest),
    /// A step of a cut, or a request for a report. Node 0 stands for the node that gets it.
    Cut { node: NodeId, request: CutRequest },
}

impl ShardRequest {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Admin(request) => request.encode(),
            Self::FollowerRead { group, query } => encode_follower_read(*group, query),
            Self::Seeding(request) => request.encode(),
            Self::Cut { node, request } => request.encode(*node),
        }
    }

    /// Returns `None` for a malformed request, and for a kind of a later release.
    pub(crate) fn decode(bytes: &Bytes) -> Option<Self> {
        let [_, kind] = take_words(&mut &bytes[..])?;
        match kind {
            admin_wire::KIND => AdminRequest::decode(bytes).map(Self::Admin),
            FOLLOWER_READ => decode_follower_read(bytes)
                .map(|(group, query)| Self::FollowerRead { group, query }),
            seeding::KIND => SeedingRequest::decode(bytes).map(Self::Seeding),
            _ => CutRequest::decode(bytes).map(|(node, request)| Self::Cut { node, request }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::admin::AdminOp;
    use crate::api::cut::encode;
    use crate::api::seeding::SeedingOp;

    #[test]
    fn each_kind_keeps_its_bytes() {
        let (node, group) = (NodeId(2), GroupId(7));
        let admin = AdminRequest { node, group, is_checked: false, op: AdminOp::Campaign };
        let seal = SeedingRequest { node, group, op: SeedingOp::Seal };
        let fixtures: [(&[u64], ShardRequest); 4] = [
            (&[2, 11, 7, 0, 9], ShardRequest::Admin(admin)),
            (&[0, 14, 7, 5], ShardRequest::FollowerRead { group, query: encode([5]) }),
            (&[2, 15, 7, 6], ShardRequest::Seeding(seal)),
            (&[2, 3, 0, 0, 0], ShardRequest::Cut { node, request: CutRequest::Probe }),
        ];
        for (words, request) in fixtures {
            let bytes = encode(words.iter().copied());
            assert_eq!(request.encode(), bytes);
            assert_eq!(ShardRequest::decode(&bytes), Some(request));
        }
    }

    #[test]
    fn unknown_and_malformed_requests_are_rejected() {
        let invalid: [&[u64]; 6] =
            [&[], &[2], &[2, 16, 0, 0, 0], &[2, 11, 7, 2, 9], &[2, 14, 7, 0, 0], &[2, 15, 7, 6, 0]];
        for words in invalid {
            assert_eq!(ShardRequest::decode(&encode(words.iter().copied())), None, "{words:?}");
        }
    }
}
