//! The requests that go to a [shard address](super::cut) instead of a group.
//!
//! Each begins with two words: the receiving node, and its kind. `docs/internals/FORMATS.md` has
//! the rest.

use bytes::{BufMut, Bytes};
use raft_core::{GroupId, NodeId};

use super::admin_wire::{self, AdminRequest};
use super::cut::{
    CutRequest, FOLLOWER_READ, decode_follower_read, encode_follower_read, put_words, take_words,
};
use super::seeding::{self, SeedingRequest};

/// The kind of a [`ReplicaRequest`].
const REPLICA: u64 = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ShardRequest {
    /// An administrative operation for any node.
    Admin(AdminRequest),
    /// A linearizable query for this node's replica of a group.
    FollowerRead { group: GroupId, query: Bytes },
    /// A step of creating, splitting or recovering a group.
    Seeding(SeedingRequest),
    /// A request for one node's replica of a group.
    Replica(ReplicaRequest),
    /// A step of a cut, or a request for a report. Node 0 stands for the node that gets it.
    Cut { node: NodeId, request: CutRequest },
}

impl ShardRequest {
    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Admin(request) => request.encode(),
            Self::FollowerRead { group, query } => encode_follower_read(*group, query),
            Self::Seeding(request) => request.encode(),
            Self::Replica(request) => request.encode(),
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
            REPLICA => ReplicaRequest::decode(bytes).map(Self::Replica),
            _ => CutRequest::decode(bytes).map(|(node, request)| Self::Cut { node, request }),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaRequest {
    pub(crate) node: NodeId,
    pub(crate) group: GroupId,
    pub(crate) op: ReplicaOp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaOp {
    /// Runs a query on the replica's state, however old that is.
    Read(Bytes),
    /// Stops the replica for this cause, and rebuilds it from the others.
    Rebuild(Bytes),
    /// Has the replica avoid leading for a while, for this cause.
    Suspect(Bytes),
}

impl ReplicaRequest {
    pub(crate) fn encode(&self) -> Bytes {
        let (code, operand) = match &self.op {
            ReplicaOp::Read(query) => (1, query),
            ReplicaOp::Rebuild(cause) => (2, cause),
            ReplicaOp::Suspect(cause) => (3, cause),
        };
        let mut out = Vec::new();
        put_words(&mut out, [self.node.0, REPLICA, self.group.0, code]);
        out.put_slice(operand);
        out.into()
    }

    fn decode(bytes: &Bytes) -> Option<Self> {
        let mut rest = &bytes[..];
        let [node, _, group, code] = take_words(&mut rest)?;
        let op = match code {
            1 => ReplicaOp::Read(bytes.slice_ref(rest)),
            2 => ReplicaOp::Rebuild(bytes.slice_ref(rest)),
            3 => ReplicaOp::Suspect(bytes.slice_ref(rest)),
            _ => return None,
        };
        Some(Self { node: NodeId(node), group: GroupId(group), op })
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
        let replica = |op| ShardRequest::Replica(ReplicaRequest { node, group, op });
        let fixtures: [(&[u64], ShardRequest); 7] = [
            (&[2, 16, 7, 3, 5], replica(ReplicaOp::Suspect(encode([5])))),
            (&[2, 16, 7, 1, 5], replica(ReplicaOp::Read(encode([5])))),
            (&[2, 16, 7, 2, 5], replica(ReplicaOp::Rebuild(encode([5])))),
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
            [&[], &[2], &[2, 17, 0, 0, 0], &[2, 11, 7, 2, 9], &[2, 14, 7, 0, 0], &[2, 15, 7, 6, 0]];
        for words in invalid {
            assert_eq!(ShardRequest::decode(&encode(words.iter().copied())), None, "{words:?}");
        }
    }
}
