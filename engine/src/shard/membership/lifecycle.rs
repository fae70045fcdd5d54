//! Creates and destroys replicas at run time.

use multi_raft::Tombstone;
use raft_core::{ConfState, Config, GroupId, HardState, Index, NodeId, Role, Storage, Term};

use super::catalogue::{CATALOGUE, Catalogue, Record};
use super::control::ControlMessage;
use super::{Ack, Membership};
use crate::api::admin::AdminError;
use crate::api::state_machine::StateMachine;
use crate::shard::repair::Repair;
use crate::shard::snapshot::jobs::SnapshotJob;
use crate::shard::{Context, Effects, Shard};

impl Membership {
    /// Loads the tombstones, marks, node records and next index of the catalogue. The caller
    /// creates the replicas.
    pub(in crate::shard) fn remember(
        &mut self,
        ctx: &mut Context<impl Storage>,
        repair: &Repair,
        catalogue: &Catalogue,
    ) {
        for tombstone in catalogue.tombstones() {
            ctx.raft.add_tombstone(tombstone);
            if tombstone.gone {
                ctx.view.note_gone(tombstone.group);
            } else {
                self.publish_group(ctx, repair, tombstone.group);
            }
        }
        self.next = catalogue.next;
        self.marks.clone_from(&catalogue.marks);
        self.annotations.clone_from(catalogue.annotations());
        for record in catalogue.nodes.records() {
            self.nodes.merge(record.clone());
        }
        // The host starts with only the configured nodes.
        self.nodes_changed = !self.node_updates().is_empty();
    }

    /// Announces this leader to all non-voters, or to `only`. They redirect clients here, and check
    /// their membership if they have a replica.
    pub(in crate::shard) fn announce_leader(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        only: Option<NodeId>,
    ) {
        let core = ctx.raft.replica(group);
        // `Replica::leading` dates from the last turn; another node may lead the current term.
        let Some(core) = core.filter(|core| core.role() == Role::Leader) else { return };
        let (term, voters) = (core.term(), core.conf().voters.clone());
        for node in ctx.view.nodes().iter().map(|node| node.id) {
            if node != ctx.node && !voters.contains(&node) && only.is_none_or(|o| o == node) {
                let voters = voters.clone();
                self.send(node, ControlMessage::Led { group, term, voters });
            }
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Removes a stopped replica. Its state machine is freed incrementally.
    pub(in crate::shard) fn remove_replica(&mut self, group: GroupId) {
        if let Some(replica) = self.ctx.replicas.remove(group) {
            self.garbage.retire(replica.machine);
            self.ctx.metrics.groups.set(self.ctx.metrics.groups.read().saturating_sub(1));
        }
    }

    /// Loads the tombstones, marks, node records and next index of the catalogue. The caller
    /// creates the replicas.
    pub(crate) fn remember(&mut self, catalogue: &Catalogue) {
        self.membership.remember(&mut self.ctx, &self.repair, catalogue);
    }

    /// Returns the settings, the empty log and the state machine of a new replica.
    pub(in crate::shard) fn prepare_replica(
        &self,
        group: GroupId,
        hard: HardState,
        conf: ConfState,
    ) -> Result<(Config, S, Box<dyn StateMachine>), AdminError> {
        if !self.ctx.may_hold(group) {
            return Err(AdminError::Number);
        }
        let (Some(machines), Some(replica_factory)) =
            (&self.ctx.machines, &self.ctx.replica_factory)
        else {
            return Err(AdminError::NotMade);
        };
        // A recovered group has the keys of its predecessor, perhaps in a shared database. None of
        // its replicas has initial voters.
        let awaits_predecessor = conf.voters.is_empty()
            && self.ctx.raft.tombstone(group).is_some_and(|it| self.disk.contains(it.group));
        let (config, storage) = replica_factory(group, hard, conf);
        // A pending deletion of the old replica's snapshots would also delete the new replica's.
        let forgets = |ack: &Ack| matches!(ack, Ack::Forget(of) if *of == group);
        let forgets = self.persistence.acks().chain(&self.membership.acked).any(forgets);
        let has_log = storage.first_index() > Index(1) || storage.last_index() > Index(0);
        if forgets || has_log || self.disk.contains(group) || awaits_predecessor {
            return Err(AdminError::Deleting);
        }
        Ok((config, storage, machines(group)))
    }

    /// Creates a replica with the initial configuration `conf`, which is empty when joining.
    pub(in crate::shard) fn create_replica(
        &mut self,
        group: GroupId,
        record: &Record,
        hard: HardState,
        conf: ConfState,
        acks: Vec<Ack>,
        io: &mut impl Effects,
    ) -> Result<(), (AdminError, Vec<Ack>)> {
        let voters = conf.voters.clone();
        let (config, storage, machine) = match self.prepare_replica(group, hard, conf) {
            Ok(parts) => parts,
            Err(why) => return Err((why, acks)),
        };
        // Create the replica first, so that a failure leaves no record.
        if let Err(error) = self.create(group, voters, config, storage, machine) {
            tracing::warn!(%group, %error, "failed to create a replica");
            let destroyed = self.ctx.raft.tombstone(group).is_some_and(|t| t.group >= group);
            let why = if destroyed { AdminError::Destroyed } else { AdminError::NotMade };
            return Err((why, acks));
        }
        if self.ctx.is_on_disk {
            self.disk.create(group, matches!(record, Record::Created { .. }));
        }
        self.ctx.clear_fault(group);
        self.repair.cancel_rebuild(group);
        self.record(record, acks, io);
        tracing::info!(%group, "replica created");
        Ok(())
    }

    /// Destroys the local replica, if any, and records a tombstone. With `gone`, the group itself
    /// is destroyed. `acks` run once the tombstone is durable.
    pub(in crate::shard) fn destroy_replica(
        &mut self,
        group: GroupId,
        gone: bool,
        mut acks: Vec<Ack>,
        io: &mut impl Effects,
    ) {
        let node = self.ctx.node;
        let followed = self.ctx.replicas.get(group).and_then(|r| r.leader).filter(|l| *l != node);
        let leader_hint = self.membership.leader_hints.get(&group.number()).copied();
        let leader_hint = leader_hint.filter(|hint| hint.group == group);
        let own_term = self.ctx.raft.replica(group).map_or(Term(0), |core| core.term());
        let newer = leader_hint.filter(|hint| hint.term > own_term || followed.is_none());
        let leader = newer.map(|hint| hint.leader).or(followed);
        let was_here = self.ctx.replicas.get(group).is_some();
        let tombstone = if was_here {
            self.snapshots.abort(group, io);
            self.unstage_group(group, io);
            self.stop_replica(group, io);
            self.remove_replica(group);
            self.ctx.raft.destroy(group, gone).ok()
        } else {
            None
        };
        // An inactive replica may have sent messages in its term before it stopped.
        let term = self.membership.inactive_term(group);
        self.forget(group, gone);
        let tombstone = tombstone.unwrap_or(Tombstone::of_term(group, term, gone));
        self.ctx.raft.add_tombstone(tombstone);
        // Record the result of merging with any earlier tombstone of this generation.
        let known = self.ctx.raft.tombstone(group).unwrap_or(tombstone);
        acks.push(Ack::Forget(group));
        self.record(&Record::Buried(known), acks, io);
        if was_here && !self.ctx.failed {
            tracing::info!(%group, destroyed = gone, "replica destroyed");
            if !self.persistence.delete(group, io) {
                self.fail(io);
            }
        }
        io.drop_snapshot(group);
        if gone {
            self.ctx.view.note_gone(group);
            if !self.membership.is_superseded(&self.ctx, group) {
                self.ctx.view.note_leader(group, None);
            }
        } else {
            // The group still exists, so keep redirecting its callers.
            self.membership.publish_group(&self.ctx, &self.repair, group);
            self.ctx.view.note_leader(group, leader);
        }
    }

    /// Runs the actions whose records have become durable.
    pub(in crate::shard) fn settle_acks(&mut self, io: &mut impl Effects) {
        if self.membership.acked.is_empty() {
            return;
        }
        for ack in std::mem::take(&mut self.membership.acked) {
            match ack {
                Ack::Reply(to, outcome) => self.reply(to, outcome, io),
                Ack::Forget(group) => {
                    io.snapshot(SnapshotJob::Forget { group });
                    self.handovers.destroy_state_after_handovers(&mut self.disk, group);
                }
                Ack::GiveUp(through) => io.compact(CATALOGUE, through),
                Ack::RollbackRecorded => self.repair.rollback_recorded(&self.ctx),
                Ack::Sealed(group) => self.commit_sealed(group),
            }
        }
    }
}
