//! The loss of a quorum, which a job repairs with `ClusterAdmin::recover_group`.
//!
//! All voters of a group but one go down. The survivor has every committed entry in its log, so no
//! write may be lost. The others return with their old replicas once the group is destroyed.

use std::collections::BTreeSet;

use engine::internal::procedure::RequestSummary;
use engine::{GroupId, NodeId};

use super::jobs::{Arguments, index_of, saved_file};
use super::{Absence, Count, Splits};
use crate::NANOS_PER_MS;
use crate::calls::MemoryFiles;
use crate::cluster::Cluster;
use crate::queue::Event;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Saving,
    /// A call has begun to destroy the group.
    Destroying,
    /// A node has confirmed that.
    Destroyed,
}

#[derive(Clone, Debug)]
pub(super) struct Recovery {
    stage: Stage,
    old: GroupId,
    new: GroupId,
    lost: Vec<NodeId>,
}

fn is_destruction(request: &RequestSummary) -> bool {
    request.operation.eq_ignore_ascii_case("destroy")
}

impl Splits {
    pub(crate) fn keeps_down(&self, node: usize) -> bool {
        let recovery = self.recovery.as_ref().filter(|it| it.stage != Stage::Destroyed);
        recovery.is_some_and(|it| it.lost.iter().any(|lost| index_of(*lost) == node))
            || self.absence.and_then(Absence::node_kept_down) == Some(node)
    }

    /// Whether the file of a recovery may be the only copy of its group.
    pub(super) fn has_destroyed_group(&self) -> bool {
        self.recovery.as_ref().is_some_and(|it| it.stage == Stage::Destroyed)
    }
}

impl Cluster {
    pub(super) fn begin_recovery(&mut self, old: GroupId) {
        let splits = &self.splits;
        let is_due = splits.has_recovery && splits.abandoned.is_none() && splits.splits_begun > 0;
        if !is_due || !splits.pending.is_empty() || !self.membership_violations().is_empty() {
            return;
        }
        let Some(((_, mut lost), new)) = self.stable_members(old).zip(old.next_generation()) else {
            return;
        };
        let survivor = lost.remove(self.rng.index(lost.len()));
        let (top, place) = (self.oracle.top(old), self.plan.place_of(index_of(survivor), old));
        let term = self.nodes[place].log.as_ref().and_then(|log| log.term(old, top.index));
        if lost.is_empty() || term != Some(top.term) || !self.has_full_redundancy() {
            return;
        }
        self.trace.note(self.now, &[97, old.0, survivor.0], || {
            format!("RECOVER group {old} from node {survivor}")
        });
        lost.iter().for_each(|node| self.kill(index_of(*node), true));
        self.lifecycle.active.remove(&old.number());
        self.operator.remove_goal(old);
        self.splits.abandoned = Some(old);
        // Its export could never end.
        self.splits.jobs.remove(&old);
        let mut voters = self.draw_voters();
        // A majority of the new voters must respond.
        while 2 * voters.iter().filter(|node| lost.contains(node)).count() >= voters.len() {
            match voters.iter().position(|node| lost.contains(node)) {
                Some(position) => _ = voters.remove(position),
                None => voters.push(survivor),
            }
        }
        self.splits.recovery = Some(Recovery { stage: Stage::Saving, old, new, lost });
        self.begin_job(new, Arguments::Recovery { group: old, voters });
    }

    /// Gives the keys to the new generation when a call begins to destroy the old one.
    pub(crate) fn watch_recovery(&mut self, files: &MemoryFiles, requests: &[RequestSummary]) {
        let destroys = requests.iter().any(is_destruction);
        let recovery = self.splits.recovery.as_mut();
        let Some(recovery) = recovery.filter(|it| destroys && it.stage == Stage::Saving) else {
            return;
        };
        recovery.stage = Stage::Destroying;
        let Recovery { old, new, .. } = *recovery;
        let Some(file) = saved_file(files) else {
            return self.fail(format!("Writes Kept: group {old} is destroyed before it is saved"));
        };
        self.splits.ledger.lock().note_recovered(old, new);
        self.oracle.record_seed(new, file.meta.last);
    }

    /// Lets the lost nodes return if `request`, which has succeeded, has destroyed their group.
    pub(super) fn note_destruction(&mut self, request: RequestSummary) {
        let is_awaited = |it: &&mut Recovery| {
            it.stage == Stage::Destroying && is_destruction(&request) && request.group == it.old
        };
        let Some(recovery) = self.splits.recovery.as_mut().filter(is_awaited) else { return };
        recovery.stage = Stage::Destroyed;
        for node in recovery.lost.iter().copied().map(index_of) {
            let at = self.now + self.rng.below(1000 * NANOS_PER_MS);
            self.queue.push(at, Event::Start { node });
        }
    }

    /// Call it once the new generation serves. It then gets voters on the nodes that have returned.
    pub(super) fn end_recovery(&mut self) {
        let Some(Recovery { new, .. }) = self.splits.recovery.take() else { return };
        self.splits.recovered_at = self.now;
        self.splits.count(Count::Recoveries);
        let voters = BTreeSet::from_iter(self.draw_voters());
        self.set_goal(new, voters);
    }
}
