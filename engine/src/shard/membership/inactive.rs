//! Inactive replicas, which have lost acknowledged data. They neither vote nor acknowledge entries,
//! and only redirect callers to the leader.
//!
//! A replica that lacks only the snapshot before its log recovers by requesting one from the
//! leader or, without a leader, from any replica that campaigns. A snapshot holds only committed
//! state, so together with the intact log, term and vote it restores everything that the replica
//! acknowledged.

use raft_core::{
    BootError, ConfState, Config, Entry, GroupId, HardState, Index, InstallSnapshot, LogId,
    Message, NodeId, Role, SnapshotMeta, Storage, Term, Tick,
};

use super::Membership;
use super::control::ControlMessage;
use crate::api::error::StartError;
use crate::api::state_machine::StateMachine;
use crate::plant::Plant;
use crate::shard::snapshot::Snapshots;
use crate::shard::snapshot::jobs::{Arrived, NO_TERM, SnapshotJob};
use crate::shard::{Context, Effects, Shard};

/// Ticks between snapshot requests while no chunk arrives.
pub(in crate::shard) const ASK_TICKS: u64 = 500;

/// A replica that does not run.
#[derive(Clone, Debug)]
pub(crate) struct InactiveReplica {
    /// The term, vote and commit index from the WAL.
    pub(crate) hard: HardState,
    /// The initial configuration from the catalogue.
    pub(crate) origin: ConfState,
    /// The index of the latest configuration that may include this node.
    pub(in crate::shard) epoch: Index,
    /// Whether such a configuration exists.
    pub(in crate::shard) is_member: bool,
    /// If set, any snapshot that covers this index repairs the replica.
    pub(in crate::shard) lacks: Option<Index>,
    pub(in crate::shard) ask_at: Tick,
}

impl InactiveReplica {
    /// Describes the replica with this log. A snapshot can repair it unless the log is corrupt.
    pub(crate) fn new(
        node: NodeId,
        (hard, origin): (HardState, ConfState),
        log: &impl Storage,
        damaged: bool,
    ) -> Self {
        let (first, mut confs) = (log.first_index(), Vec::new());
        let read = log.conf_entries(first, &mut confs);
        let (epoch, is_member) = match read {
            Ok(()) => newest_membership(node, (hard.commit, first.prev()), &confs),
            Err(_) => (log.last_index(), true),
        };
        let lacks = (!damaged).then(|| first.prev());
        Self { hard, origin, epoch, is_member, lacks, ask_at: Tick(0) }
    }

    /// Whether a configuration at or after index `epoch` may include this node.
    pub(super) fn is_member_after(&self, epoch: Index) -> bool {
        self.is_member && self.epoch >= epoch
    }
}

/// Returns the index of the latest configuration that may include `node`, and whether there is one.
/// Considers the last committed configuration and all later ones, because an uncommitted removal
/// may never commit. Configurations up to `before`, where the log starts, are unknown.
fn newest_membership(
    node: NodeId,
    (commit, before): (Index, Index),
    confs: &[Entry],
) -> (Index, bool) {
    let committed = confs.partition_point(|entry| entry.id.index <= commit);
    let standing = &confs[committed.saturating_sub(1)..];
    let names =
        |entry: &&Entry| ConfState::decode(&entry.data).is_none_or(|conf| conf.contains(node));
    match standing.iter().rfind(names) {
        Some(entry) => (entry.id.index, true),
        None => (before, committed == 0),
    }
}

impl Membership {
    /// Records that a replica does not run.
    pub(in crate::shard) fn deactivate(&mut self, group: GroupId, inactive: InactiveReplica) {
        self.inactive.insert(group, inactive);
    }

    /// Keeps an inactive replica from requesting or accepting a snapshot.
    pub(in crate::shard) fn forbid_snapshot_repair(&mut self, group: GroupId) {
        self.inactive.entry(group).and_modify(|inactive| inactive.lacks = None);
    }

    /// Returns the term of an inactive replica.
    pub(in crate::shard) fn inactive_term(&self, group: GroupId) -> Term {
        self.inactive.get(&group).map_or(Term(0), |inactive| inactive.hard.term)
    }

    /// Whether the replica is inactive and a snapshot would repair it.
    pub(in crate::shard) fn needs_snapshot(&self, group: GroupId) -> bool {
        self.inactive.get(&group).is_some_and(|inactive| inactive.lacks.is_some())
    }

    /// Asks a peer for a snapshot, if that would repair the replica, unless one was requested
    /// recently or has arrived.
    pub(in crate::shard) fn request_snapshot(
        &mut self,
        now: Tick,
        snapshots: &Snapshots,
        group: GroupId,
        peer: NodeId,
    ) {
        let on_its_way = snapshots.pending_files().any(|arrived| arrived.group == group);
        let Some(inactive) = self.inactive.get_mut(&group) else { return };
        let Some(through) = inactive.lacks.filter(|_| now >= inactive.ask_at && !on_its_way) else {
            return;
        };
        inactive.ask_at = Tick(now.0 + ASK_TICKS);
        self.send(peer, ControlMessage::Lacks { group, through });
    }

    /// Returns the Raft configuration and the log of an inactive replica.
    pub(in crate::shard) fn inactive_log<S: Storage>(
        &self,
        ctx: &Context<S>,
        group: GroupId,
    ) -> Option<(Config, S)> {
        let InactiveReplica { hard, origin, .. } = self.inactive.get(&group)?;
        Some(ctx.replica_factory.as_ref()?(group, *hard, origin.clone()))
    }

    /// Lets an inactive replica with an intact log request a snapshot.
    pub(in crate::shard) fn allow_snapshot_repair(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
    ) {
        let lacks = self.inactive_log(ctx, group).map(|(_, log)| log.first_index().prev());
        self.inactive.entry(group).and_modify(|inactive| inactive.lacks = lacks);
    }

    /// Whether a seeded replica has never run.
    pub(in crate::shard) fn awaits_first_state(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
    ) -> bool {
        self.annotations.seed(group).is_some()
            && self.inactive_log(ctx, group).is_some_and(|(_, log)| log.last_index() == Index(0))
    }

    /// Fails if a seeded replica is about to start without a snapshot.
    pub(in crate::shard) fn check_seeded_start(
        &self,
        group: GroupId,
        snapshot: Index,
    ) -> Result<(), StartError> {
        match self.annotations.seed(group) {
            Some(seed) if snapshot == Index(0) && !Plant::SeededReplicaStartsEmpty.is_enabled() => {
                let error = BootError::SnapshotGap { snapshot, first: seed.last.index.next() };
                Err(StartError::Group { group, error })
            }
            _ => Ok(()),
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Adds a replica that cannot run. Its requests are redirected or fail with `Stopped`.
    pub(crate) fn add_inactive(
        &mut self,
        group: GroupId,
        inactive: InactiveReplica,
        machine: Box<dyn StateMachine>,
    ) {
        self.membership.deactivate(group, inactive);
        self.add(group, false, LogId::default(), machine);
        self.reservations.watch(&self.ctx, &self.membership, group);
        if let Some(replica) = self.ctx.replicas.get_mut(group) {
            replica.stopped = true;
        }
    }

    /// Postpones the next snapshot request. Called when a chunk arrives.
    pub(crate) fn defer_snapshot_request(&mut self, group: GroupId) {
        let ask_at = Tick(self.ctx.now.0 + ASK_TICKS);
        if let Some(inactive) = self.membership.inactive.get_mut(&group) {
            inactive.ask_at = ask_at;
        }
    }

    /// Sends the latest snapshot to a member that lost its own. If it is too old, schedules a new
    /// snapshot for the member's next request.
    pub(in crate::shard) fn send_repair_snapshot(
        &mut self,
        to: NodeId,
        group: GroupId,
        through: Index,
        io: &mut impl Effects,
    ) {
        let runs = self.ctx.replicas.get(group).is_some_and(|replica| !replica.stopped)
            && !self.membership.is_sealed(group);
        let Some(core) = self.ctx.raft.replica(group).filter(|it| runs && it.conf().contains(to))
        else {
            return;
        };
        let term = match core.role() {
            Role::Leader => core.term(),
            _ if Plant::OnlyLeaderRepairs.is_enabled() => return,
            _ => NO_TERM,
        };
        let snapshot = Box::new(core.storage().snapshot_meta());
        if self.ctx.is_on_disk && self.request_export(group, through, io).is_none() {
            return self.disk.await_export(group, to, through);
        }
        if snapshot.last.index < through.max(Index(1)) {
            return self.snapshots.want(group);
        }
        self.disk.renew_export(&self.ctx, group);
        tracing::info!(%group, %to, last = %snapshot.last, "sending a repair snapshot");
        io.send(to, group, &Message::InstallSnapshot(InstallSnapshot { term, snapshot }));
    }

    /// Restarts an inactive replica from a restored snapshot.
    pub(in crate::shard) fn reactivate(
        &mut self,
        arrived: &Arrived,
        mut machine: Box<dyn StateMachine>,
        io: &mut impl Effects,
    ) {
        let (group, last) = (arrived.group, arrived.meta.last);
        self.ctx.panics.guard(group, || machine.installed());
        if let Err(error) = self.activate(group, Some(&arrived.meta), machine, io) {
            // Another snapshot would fail too, so none is requested.
            tracing::error!(%group, %last, %error, "repair snapshot does not match the log");
            return self.ctx.note_fault(group, &error.to_string());
        }
        tracing::info!(%group, %last, from = %arrived.from, "replica repaired with a snapshot");
        if self.ctx.replicas.get_mut(group).is_some_and(|replica| !replica.stopped) {
            self.repair.cancel_rebuild(group);
            self.repair.forget_loss(&mut self.ctx, group);
            match self.ctx.is_on_disk {
                true => self.disk.restore(group, arrived.meta.clone()),
                false => self.ctx.publish_installed(group, last),
            }
        }
        io.snapshot(SnapshotJob::Installed { group, index: last.index });
    }

    /// Starts an inactive replica. On an error it stays inactive, and requests no snapshot.
    pub(in crate::shard) fn activate(
        &mut self,
        group: GroupId,
        snapshot: Option<&SnapshotMeta>,
        machine: Box<dyn StateMachine>,
        io: &mut impl Effects,
    ) -> Result<(), StartError> {
        snapshot.into_iter().for_each(|meta| io.keep_snapshot(group, meta));
        let (config, log) = self
            .membership
            .inactive_log(&self.ctx, group)
            .ok_or(StartError::Config("no replica factory"))?;
        let is_preferred = self.ctx.replicas.get(group).is_some_and(|replica| replica.preferred);
        let first = Vec::from_iter(is_preferred.then_some(self.ctx.node));
        let created = self.create(group, first, config, log, machine);
        if created.is_ok() {
            self.membership.inactive.remove(&group);
            // The new replica has replaced the inactive one.
            self.ctx.metrics.groups.set(self.ctx.metrics.groups.read() - 1);
        } else {
            io.drop_snapshot(group);
            self.membership.forbid_snapshot_repair(group);
        }
        created
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_core::EntryKind;

    #[test]
    fn a_configuration_that_may_never_come_to_be_ends_no_membership() {
        let entry = |index, voters: &[u64]| {
            let conf = ConfState::of_voters(voters.iter().copied().map(NodeId));
            let id = LogId::new(Term(1), Index(index));
            Entry { id, kind: EntryKind::ConfChange, data: conf.encode() }
        };
        let confs = [entry(5, &[1, 2, 3]), entry(7, &[1, 2, 3, 4]), entry(9, &[1, 2, 3])];
        let of_4 = |commit, confs| newest_membership(NodeId(4), (Index(commit), Index(3)), confs);
        assert_eq!(of_4(8, &confs), (Index(7), true), "it removed itself, perhaps in vain");
        assert_eq!(of_4(9, &confs), (Index(3), false));
        assert_eq!(of_4(4, &confs[..1]), (Index(3), true), "what came before may name it");
        assert_eq!(of_4(9, &[]), (Index(3), true));
    }
}
