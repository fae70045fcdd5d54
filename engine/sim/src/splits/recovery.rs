//! The steps of `ClusterAdmin::recover_group`, which end with those of `restore_group`.
//!
//! All voters of a group but one go down. The survivor has every committed entry in its log, so no
//! write may be lost. The others return with their old replicas once it has destroyed the group.

use engine::bare::RestoreRequests;
use engine::{AdminOp, GroupId, Index, NodeId, Op, Term};
use net::Bulk;

use super::jobs::{Kind, Step, index_of};
use super::{Absence, Count, SplitEvent, Splits};
use crate::NANOS_PER_MS;
use crate::cluster::Cluster;
use crate::faults::Fault;
use crate::queue::Event;
use crate::snapshots::{Snapshot, frames_of};

const UPLOAD_PART_BYTES: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Exporting,
    Destroying,
    Seeding,
    Uploading,
}

#[derive(Clone, Debug)]
pub(super) struct Recovery {
    stage: Stage,
    old: GroupId,
    new: GroupId,
    survivor: NodeId,
    lost: Vec<NodeId>,
    /// The voters of the new generation.
    voters: Vec<NodeId>,
    file: Option<Snapshot>,
}

impl Splits {
    pub(crate) fn keeps_down(&self, node: usize) -> bool {
        let recovery = self.recovery.as_ref().filter(|it| it.stage < Stage::Seeding);
        recovery.is_some_and(|it| it.lost.iter().any(|lost| index_of(*lost) == node))
            || self.absence.and_then(Absence::node_kept_down) == Some(node)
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
        let (stage, voters) = (Stage::Exporting, self.draw_voters());
        self.splits.recovery =
            Some(Recovery { stage, old, new, survivor, lost, voters, file: None });
        self.begin_job(new);
    }

    pub(super) fn plan_recovery(&mut self) -> Option<Vec<Step>> {
        let Recovery { stage, old, new, survivor, voters, file, .. } =
            self.splits.recovery.clone()?;
        if self.finish_job(new) {
            (self.splits.recovery, self.splits.recovered_at) = (None, self.now);
            self.splits.count(Count::Recoveries);
            return None;
        }
        let Some(file) = file else {
            let last = self.replica_at(index_of(survivor), old)?.status().last;
            return Some(vec![
                self.job_step(Kind::Seal, survivor, |view| RestoreRequests::seal(old, view)),
                self.admin_step(Kind::Export, survivor, old, AdminOp::Snapshot(last.index)),
            ]);
        };
        let destroy = |node| {
            self.admin_step(Kind::Destroy, node, old, AdminOp::Drop { epoch: Index(0), gone: true })
        };
        if stage == Stage::Destroying {
            return Some(vec![destroy(survivor)]);
        }
        let requests = RestoreRequests::new(new, file.meta.last, &voters);
        let (present, absent) = self.running_majority(&voters)?;
        if stage == Stage::Uploading {
            let target = present[self.rng.index(present.len())];
            return Some(self.plan_upload(new, target, &requests, &file));
        }
        let mut steps = Vec::from_iter(present.iter().copied().map(destroy));
        for node in &present {
            steps.push(self.job_step(Kind::Create, *node, |view| requests.create(view)));
        }
        for node in present.iter().filter(|_| !absent.is_empty()) {
            steps.push(self.job_step(Kind::Invite, *node, |view| requests.invite(&absent, view)));
        }
        Some(steps)
    }

    fn plan_upload(
        &self,
        group: GroupId,
        target: NodeId,
        requests: &RestoreRequests,
        file: &Snapshot,
    ) -> Vec<Step> {
        if !self.replicas_of(group).is_empty() {
            // Its campaign makes the other voters request the state.
            return Vec::new();
        }
        let upload = |frame| {
            let Bulk::Piece(piece) = frame else { return None };
            Some(self.job_step(Kind::Upload, target, |view| requests.upload(piece, view)))
        };
        frames_of(group, Term(0), file, UPLOAD_PART_BYTES).into_iter().filter_map(upload).collect()
    }

    fn admin_step(&self, kind: Kind, node: NodeId, group: GroupId, op: AdminOp) -> Step {
        self.job_step(kind, node, |_| (group, Op::Admin(Box::new(op))))
    }

    /// Call it when all steps of an attempt have succeeded.
    pub(super) fn advance_recovery(&mut self) {
        let Some(mut recovery) = self.splits.recovery.take() else { return };
        match recovery.stage {
            Stage::Exporting => {
                recovery.file = self.exported_file(index_of(recovery.survivor), recovery.old);
                if let Some(file) = &recovery.file {
                    self.splits.ledger.lock().note_recovered(recovery.old, recovery.new);
                    self.oracle.record_seed(recovery.new, file.meta.last);
                    recovery.stage = Stage::Destroying;
                }
            }
            Stage::Destroying => {
                for node in recovery.lost.iter().copied().map(index_of) {
                    let at = self.now + self.rng.below(1000 * NANOS_PER_MS);
                    self.queue.push(at, Event::Start { node });
                }
                recovery.stage = Stage::Seeding;
            }
            Stage::Seeding | Stage::Uploading => recovery.stage = Stage::Uploading,
        }
        if self.rng.one_in(6) {
            let node = self.rng.index(self.plan.nodes);
            self.splits_within(20, SplitEvent::Fault(Fault::Kill, node));
        }
        self.splits.recovery = Some(recovery);
    }

    /// Returns the snapshot that covers the whole log of a replica.
    fn exported_file(&self, node: usize, group: GroupId) -> Option<Snapshot> {
        let last = self.replica_at(node, group)?.status().last;
        self.nodes[self.plan.place_of(node, group)].store.borrow().find(group, last.index).cloned()
    }
}
