//! One attempt to decide a recorded split, in the order that [`SplitRequests`] requires.

use std::collections::BTreeSet;

use autopilot::Split;
use engine::bare::SplitRequests;
use engine::{GroupId, NodeId, NodeView, Op, Outcome};

use crate::registry::RangeInfo;
use crate::wire;

/// The request that an attempt is sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Query,
    /// A parent that has retired before the split was recorded may be destroyed at any time, so it
    /// gets no child. One that retires later is kept until the split has left the record.
    Describe,
    Reserve,
    Invite,
    Propose,
    /// Replaces the later stages if the parent has retired, or too few voters have reserved.
    Cancel,
}

#[derive(Debug)]
pub(super) struct Attempt {
    requests: SplitRequests,
    parent: GroupId,
    leader: NodeId,
    voters: BTreeSet<NodeId>,
    /// The reachable voters, without those whose reservation has failed.
    present: BTreeSet<NodeId>,
    stage: Stage,
    /// The nodes that have yet to reply in this stage. Empty once the attempt has ended.
    awaited: BTreeSet<NodeId>,
    verdict: Option<bool>,
}

impl Attempt {
    pub(super) fn new(split: &Split, leader: NodeId, reachable: &BTreeSet<NodeId>) -> Self {
        let voters = Vec::from_iter(split.voters.iter().copied().map(NodeId));
        let (parent, child) = (GroupId(split.parent), GroupId(split.child));
        let requests = SplitRequests::new(parent, child, &voters, split.key.clone().into());
        let voters = BTreeSet::from_iter(voters);
        let (present, awaited) = (&voters & reachable, [leader].into());
        Self {
            requests,
            parent,
            leader,
            voters,
            present,
            stage: Stage::Query,
            awaited,
            verdict: None,
        }
    }

    /// Returns whether the parent has accepted the split, once that is known.
    pub(super) fn verdict(&self) -> Option<bool> {
        self.verdict
    }

    pub(super) fn has_failed(&self) -> bool {
        self.awaited.is_empty() && self.verdict.is_none()
    }

    /// Returns the requests that have no outcome yet.
    pub(super) fn requests(&self, view: &NodeView) -> Vec<(Stage, NodeId, GroupId, Op)> {
        let request = |node: &NodeId| {
            let requests = self.requests.clone().on(*node);
            let (address, op) = match self.stage {
                Stage::Query => requests.query(view),
                Stage::Describe => (self.parent, Op::Read(wire::Query::Describe.encode())),
                Stage::Reserve => requests.reserve(view),
                Stage::Invite => {
                    requests.invite(&Vec::from_iter(&self.voters - &self.present), view)
                }
                Stage::Propose => requests.propose(view),
                Stage::Cancel => requests.cancel(view),
            };
            (self.stage, *node, address, op)
        };
        self.awaited.iter().map(request).collect()
    }

    pub(super) fn outcome(&mut self, stage: Stage, node: NodeId, outcome: Outcome) {
        if stage != self.stage || !self.awaited.remove(&node) {
            return;
        }
        match (stage, outcome) {
            (Stage::Reserve | Stage::Invite, Ok(_)) => {}
            (Stage::Reserve, Err(_)) => _ = self.present.remove(&node),
            (Stage::Describe, Ok(reply)) => {
                if wire::decode::<RangeInfo>(&reply).is_some_and(|info| info.is_retired) {
                    self.present.clear();
                }
            }
            (_, Ok(reply)) => self.verdict = SplitRequests::verdict(&reply),
            (_, Err(error)) => {
                tracing::debug!(?stage, %node, %error, "step of a split failed; retrying");
                return self.awaited.clear();
            }
        }
        if self.awaited.is_empty() && self.verdict.is_none() {
            self.advance();
        }
    }

    fn advance(&mut self) {
        let (leader, present) = ([self.leader].into(), self.present.clone());
        let has_quorum = present.contains(&self.leader) && 2 * present.len() > self.voters.len();
        (self.stage, self.awaited) = match self.stage {
            Stage::Propose | Stage::Cancel => return,
            _ if !has_quorum => (Stage::Cancel, leader),
            Stage::Query => (Stage::Describe, leader),
            Stage::Describe => (Stage::Reserve, present),
            Stage::Reserve if present != self.voters => (Stage::Invite, present),
            Stage::Reserve | Stage::Invite => (Stage::Propose, leader),
        };
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use engine::RequestError;

    use super::Stage::{Cancel, Describe, Invite, Propose, Query, Reserve};
    use super::*;

    /// Returns the stages of an attempt whose leader is node 1 of 3, if these requests fail.
    fn stages(failing: &[(Stage, u64)]) -> Vec<Stage> {
        let split = Split::new(2, 3, b"k".into(), vec![1, 2, 3]);
        let mut attempt = Attempt::new(&split, NodeId(1), &[1, 2, 3].map(NodeId).into());
        let mut stages = Vec::new();
        while let Some(node) = attempt.awaited.first().copied() {
            stages.push(attempt.stage);
            let fails = failing.contains(&(attempt.stage, node.0));
            let outcome = if fails { Err(RequestError::NoLeader) } else { Ok(Bytes::new()) };
            attempt.outcome(attempt.stage, node, outcome);
        }
        stages.dedup();
        stages
    }

    #[test]
    fn a_split_is_proposed_only_after_a_majority_with_the_leader_has_reserved_it() {
        assert_eq!(stages(&[]), [Query, Describe, Reserve, Propose]);
        assert_eq!(stages(&[(Query, 1)]), [Query]);
        assert_eq!(stages(&[(Reserve, 3)]), [Query, Describe, Reserve, Invite, Propose]);
        assert_eq!(stages(&[(Reserve, 3), (Invite, 1)]), [Query, Describe, Reserve, Invite]);
        assert_eq!(stages(&[(Reserve, 1)]), [Query, Describe, Reserve, Cancel]);
        assert_eq!(stages(&[(Reserve, 2), (Reserve, 3)]), [Query, Describe, Reserve, Cancel]);
    }

    #[test]
    fn a_retired_parent_gets_no_child() {
        let (split, node) = (Split::new(2, 3, b"k".into(), vec![1]), NodeId(1));
        let mut attempt = Attempt::new(&split, node, &[node].into());
        let retired = RangeInfo { is_retired: true, ..RangeInfo::default() };
        attempt.outcome(Query, node, Ok(Bytes::new()));
        attempt.outcome(Describe, node, Ok(wire::encode(&retired).into()));
        assert_eq!(attempt.stage, Cancel);
    }
}
