//! Builds single requests of a split. The steps are in `procedure::split`.

use bytes::Bytes;
use raft_core::{GroupId, NodeId};

use crate::api::cut::address_on;
use crate::api::request::Op;
use crate::api::seeding::{Seed, SeedingOp, SeedingRequest};
use crate::api::splits::Verdict;
use crate::api::splits::request::{SplitOp, reservation};
use crate::api::view::NodeView;

/// Builds the requests of [`split_group`](crate::ClusterAdmin::split_group), in the order of its
/// methods. Submit each on the node of `view`, to the shard of the returned address.
#[derive(Clone, Debug)]
pub(super) struct SplitRequests {
    parent: GroupId,
    child: GroupId,
    seed: Seed,
    argument: Bytes,
}

impl SplitRequests {
    /// `voters` are the parent's, in ascending order.
    pub(super) fn new(parent: GroupId, child: GroupId, voters: &[NodeId], argument: Bytes) -> Self {
        Self { parent, child, seed: reservation(parent, &argument, voters), argument }
    }

    /// Asks the parent's leader for an earlier [verdict](Self::verdict). If there is one, no other
    /// request may follow.
    pub(super) fn query(&self, view: &NodeView) -> (GroupId, Op) {
        request(self.parent, SeedingOp::Split(SplitOp::Query(self.child)), view)
    }

    /// Creates the child's replica. A majority that includes the parent's leader must confirm it.
    pub(super) fn reserve(&self, view: &NodeView) -> (GroupId, Op) {
        let op = SplitOp::Reserve { parent: self.parent, seed: self.seed.clone() };
        request(self.child, SeedingOp::Split(op), view)
    }

    /// Has a reserved replica invite the voters that have none.
    pub(super) fn invite(&self, absent: &[NodeId], view: &NodeView) -> (GroupId, Op) {
        request(self.child, SeedingOp::Invite(absent.to_vec()), view)
    }

    /// Has the parent's leader log the split, and reply with the [verdict](Self::verdict).
    pub(super) fn propose(&self, view: &NodeView) -> (GroupId, Op) {
        let Self { parent, child, seed, argument, .. } = self.clone();
        request(parent, SeedingOp::Split(SplitOp::Propose { child, seed, argument }), view)
    }

    /// Returns whether the split was accepted, or `None` if it is undecided.
    pub(super) fn verdict(mut reply: &[u8]) -> Option<bool> {
        Verdict::take(&mut reply).map(|verdict| verdict.is_accepted)
    }
}

fn request(group: GroupId, op: SeedingOp, view: &NodeView) -> (GroupId, Op) {
    let node = view.node();
    (address_on(node, group, view), Op::Read(SeedingRequest { node, group, op }.encode()))
}
