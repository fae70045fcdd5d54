//! The child's side of a split on one node.
//!
//! Its replica is seeded, and so runs only from a durable state. In an *adoption*, the part becomes
//! that state: by a snapshot file in memory, and by a checkpoint on disk. A replica that gets no
//! part requests a snapshot like any other.

use std::collections::BTreeMap;

use raft_core::{GroupId, Index, Message, NodeId, SnapshotMeta, Storage, Tick};

use super::{NO_CHILD, PART_MISSING, PART_UNNEEDED};
use crate::api::admin::AdminError;
use crate::api::request::RequestError;
use crate::api::seeding::Seed;
use crate::api::splits::request::Offer;
use crate::api::state_machine::StateMachine;
use crate::plant::Plant;
use crate::shard::disk::DiskMachines;
use crate::shard::membership::Membership;
use crate::shard::seeding::NOT_NOW;
use crate::shard::snapshot::Snapshots;
use crate::shard::{Context, Effects, Part, Shard};

/// Once a child runs elsewhere, its replica waits this many election timeouts for the local parent,
/// and then requests a snapshot.
const GRACE_TIMEOUTS: u64 = 10;

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Reserved,
    /// Another replica runs. No snapshot is requested until then.
    Contacted(Tick),
    Adopting(Offer, Box<SnapshotMeta>),
    /// The offer with this ticket had no part.
    Missing(u64),
    /// The next offer tries again.
    Failed,
}

#[derive(Debug, Default)]
struct Child {
    stage: Stage,
    /// The latest message of a candidate or a leader. Dropping it could cost an election timeout,
    /// or leave the replica without a leader until the next heartbeat.
    held: Option<(NodeId, Message)>,
}

/// The children of splits on a shard.
#[derive(Debug, Default)]
pub(in crate::shard) struct Adoptions {
    waiting: BTreeMap<GroupId, Child>,
    /// These campaign as soon as their logs are reset, unless that time has passed.
    campaigns: Vec<(GroupId, Tick)>,
}

impl Part for Adoptions {
    fn forget(&mut self, group: GroupId, _: bool) {
        self.waiting.remove(&group);
    }
}

impl Adoptions {
    /// Whether a reserved replica may start at any moment, so that requests should wait for it.
    pub(in crate::shard) fn expects_part(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
    ) -> bool {
        let child = self.waiting.get(&group);
        !ctx.failed
            && child.is_some_and(|it| !matches!(it.stage, Stage::Missing(_) | Stage::Failed))
    }

    /// Handles a message for a replica that does not run. Returns whether that expects a part, and
    /// so should request no snapshot.
    pub(in crate::shard) fn hold_for_part(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        from: NodeId,
        message: &Message,
    ) -> bool {
        let until = ctx.after_timeouts(GRACE_TIMEOUTS);
        let Some(child) = self.waiting.get_mut(&group) else {
            return false;
        };
        let asks_for_vote = matches!(message, Message::PreVote(_) | Message::RequestVote(_));
        let is_of_leader = matches!(message, Message::AppendEntries(_) | Message::Heartbeat(_));
        let is_newest = child.held.as_ref().is_none_or(|(_, held)| held.term() <= message.term());
        if asks_for_vote || is_of_leader && is_newest {
            child.held = Some((from, message.clone()));
        }
        if matches!(child.stage, Stage::Reserved) {
            child.stage = Stage::Contacted(until);
        }
        matches!(child.stage, Stage::Contacted(end) if ctx.now < end)
    }

    fn begin_adoption(
        &mut self,
        ctx: &mut Context<impl Storage>,
        disk: &mut DiskMachines,
        membership: &mut Membership,
        child: GroupId,
        offer: Offer,
        meta: SnapshotMeta,
    ) {
        let has_part = place_part(ctx, disk, child, offer, &meta)
            || Plant::SkippedSplitStartsEmpty.is_enabled();
        let stage = if has_part {
            // It takes no snapshot from a peer meanwhile.
            membership.forbid_snapshot_repair(child);
            Stage::Adopting(offer, Box::new(meta))
        } else {
            Stage::Missing(offer.ticket)
        };
        self.waiting.entry(child).or_default().stage = stage;
    }

    fn adoption(&self, group: GroupId) -> Option<(Offer, &SnapshotMeta)> {
        match &self.waiting.get(&group)?.stage {
            Stage::Adopting(offer, meta) => Some((*offer, &**meta)),
            _ => None,
        }
    }

    pub(in crate::shard) fn is_adopting(&self, group: GroupId) -> bool {
        self.adoption(group).is_some()
    }

    /// Begins the snapshot file of an in-memory part.
    pub(in crate::shard) fn save_part(
        &self,
        ctx: &mut Context<impl Storage>,
        snapshots: &mut Snapshots,
        child: GroupId,
        io: &mut impl Effects,
    ) {
        let meta = self.adoption(child).map(|(_, meta)| meta.clone());
        let Some((meta, replica)) = meta.zip(ctx.replicas.get_mut(child)) else { return };
        if ctx.panics.query(child, || replica.machine.begin_snapshot()) == Some(true) {
            return snapshots.begin_file(child, meta, io);
        }
        tracing::error!(group = %child, "split not finished: implement or fix `begin_snapshot`");
        ctx.keep_fault(child, "the part from its split takes no snapshot");
    }

    /// Lets an on-disk replica wait for a state again, after its job has found none or has failed.
    pub(in crate::shard) fn resume_waiting(
        &mut self,
        ctx: &Context<impl Storage>,
        membership: &mut Membership,
        group: GroupId,
        has_failed: bool,
    ) {
        if let Some((Offer { ticket, .. }, _)) = self.adoption(group) {
            let stage = if has_failed { Stage::Failed } else { Stage::Missing(ticket) };
            self.waiting.entry(group).or_default().stage = stage;
        }
        membership.allow_snapshot_repair(ctx, group);
    }

    /// Campaigns in the children that this node should lead. A core ignores that until the reset
    /// of its log is durable.
    #[inline]
    pub(in crate::shard) fn campaign_in_children(&mut self, ctx: &mut Context<impl Storage>) {
        self.campaigns.retain(|&(group, until)| {
            // Any election raises the term above that of the split's entry.
            let core = ctx.raft.replica(group);
            let is_first =
                core.is_some_and(|it| it.term() == it.storage().snapshot_meta().last.term);
            is_first && ctx.now < until && ctx.raft.campaign_without_pre_vote(group).is_ok()
        });
    }
}

impl<S: Storage> Shard<S> {
    pub(super) fn reserve_child(
        &mut self,
        parent: GroupId,
        child: GroupId,
        seed: Seed,
        io: &mut impl Effects,
    ) -> Result<(), AdminError> {
        self.create_founder(child, seed, io)?;
        if self.membership.awaits_first_state(&self.ctx, child) {
            self.adoptions.waiting.entry(child).or_default();
            self.record_reservation(parent, child, io);
        }
        Ok(())
    }

    pub(super) fn receive_offer(
        &mut self,
        child: GroupId,
        offer: Offer,
    ) -> Result<&'static [u8], RequestError> {
        if self.ctx.replicas.get(child).is_none() && self.ctx.first_live_generation(child) <= child
        {
            return Ok(NO_CHILD);
        }
        let seed = self.membership.annotations().seed(child);
        let Some(seed) = seed.filter(|seed| seed.fingerprint == offer.fingerprint) else {
            // A restored parent may name an ID whose part now comes from another split.
            return Ok(if self.membership.awaits_first_state(&self.ctx, child) {
                PART_MISSING
            } else {
                PART_UNNEEDED
            });
        };
        let meta = SnapshotMeta { last: offer.entry, ..seed.meta() };
        if !self.membership.awaits_first_state(&self.ctx, child) {
            if Plant::LatePartReplacesChild.is_enabled() {
                place_part(&mut self.ctx, &mut self.disk, child, offer, &meta);
            }
            // Until its log is reset, a restart may make an on-disk replica wait again.
            let runs = self.ctx.replicas.get(child).is_some_and(|it| !it.stopped);
            let core = self.ctx.raft.replica(child).filter(|_| runs);
            let lacks_log = core.is_some_and(|core| core.storage().last_index() == Index(0));
            return if lacks_log { Err(NOT_NOW) } else { Ok(PART_UNNEEDED) };
        }
        if !self.membership.needs_snapshot(child) && !self.is_starting(child) {
            // Its log is corrupt or was rolled back. Only a rebuild from its peers repairs that.
            return Ok(PART_UNNEEDED);
        }
        let known = self.adoptions.waiting.get(&child);
        if known.is_some_and(|it| matches!(it.stage, Stage::Missing(of) if of == offer.ticket)) {
            return Ok(PART_MISSING);
        }
        let has_snapshot = self.snapshots.pending_files().any(|arrived| arrived.group == child);
        if self.membership.needs_snapshot(child) && !has_snapshot {
            self.adoptions.begin_adoption(
                &mut self.ctx,
                &mut self.disk,
                &mut self.membership,
                child,
                offer,
                meta,
            );
        }
        // This also repeats a snapshot that has failed.
        if self.adoptions.is_adopting(child)
            && !self.ctx.is_on_disk
            && !self.snapshots.is_writing_for(child)
        {
            self.snapshots.want(child);
        }
        Err(NOT_NOW)
    }

    /// Starts a replica whose in-memory part is in a durable file.
    pub(in crate::shard) fn start_from_saved_part(
        &mut self,
        child: GroupId,
        meta: &SnapshotMeta,
        io: &mut impl Effects,
    ) {
        let empty = self.ctx.machines.as_ref().map(|machines| machines(child));
        let Some((empty, replica)) = empty.zip(self.ctx.replicas.get_mut(child)) else { return };
        let part = std::mem::replace(&mut replica.machine, empty);
        self.start_child(child, meta, part, io);
    }

    /// Starts a replica from its durable part. On an error it stays inactive.
    pub(in crate::shard) fn start_child(
        &mut self,
        group: GroupId,
        meta: &SnapshotMeta,
        machine: Box<dyn StateMachine>,
        io: &mut impl Effects,
    ) {
        let campaigns = self.adoptions.adoption(group).is_some_and(|(offer, _)| offer.campaigns);
        let child = self.adoptions.waiting.remove(&group);
        if self.ctx.failed {
            return self.garbage.retire(machine);
        }
        self.ctx.clear_fault(group);
        if let Err(error) = self.activate(group, Some(meta), machine, io) {
            tracing::error!(%group, %error, "replica not started after a split; replace it");
            return self.ctx.note_fault(group, &error.to_string());
        }
        tracing::info!(%group, last = %meta.last, "replica started from a split");
        if let Some((from, message)) = child.and_then(|child| child.held) {
            self.step(group, from, message);
        } else if campaigns {
            let until = self.ctx.after_timeouts(1);
            self.adoptions.campaigns.push((group, until));
        }
    }
}

impl<S: Storage> Context<S> {
    /// Whether a child has committed an entry after that of its split, and so has its state on a
    /// majority, or was destroyed.
    pub(super) fn is_independent(&self, child: GroupId, split: Index) -> bool {
        self.replicas.get(child).is_some_and(|it| it.applied.index > split)
            || self.first_live_generation(child) > child
    }
}

/// Makes the part the replica's state, or queues that. Returns false if there is none.
fn place_part(
    ctx: &mut Context<impl Storage>,
    disk: &mut DiskMachines,
    child: GroupId,
    offer: Offer,
    meta: &SnapshotMeta,
) -> bool {
    if ctx.is_on_disk {
        disk.adopt_part(child, meta.clone());
        return true;
    }
    let part = ctx.view.detached_parts().take(child, offer.fingerprint);
    let Some((part, replica)) = part.zip(ctx.replicas.get_mut(child)) else {
        return false;
    };
    replica.machine = part;
    true
}
