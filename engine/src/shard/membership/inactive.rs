//! Replicas that do not run here: they have promised to hold what is not here any more. They take
//! part in nothing, so they break no promise, and say where to go.
//!
//! One that lacks nothing but the snapshot before its log gets well by itself: it asks whoever
//! leads its group for one. What a snapshot holds is committed, and with the log behind it, the
//! term and the vote untouched, the replica has all that it ever promised to hold.

use raft_core::{
    ConfState, Entry, GroupId, HardState, Index, InstallSnapshot, LogId, Message, NodeId, Storage,
    Term, Tick,
};

use super::control::ControlMessage;
use crate::api::state_machine::StateMachine;
use crate::shard::snapshot::jobs::{Arrived, SnapshotJob};
use crate::shard::{Effects, Shard};

/// Ticks between two questions for a snapshot, if nothing comes.
const ASK_TICKS: u64 = 500;

/// A replica that does not run.
#[derive(Clone, Debug)]
pub(crate) struct InactiveReplica {
    /// Its term, vote and commit, as they are in the log.
    pub(crate) hard: HardState,
    /// The members it began with, as they are on record.
    pub(crate) origin: ConfState,
    /// The entry of the newest configuration that it may know and that names this node, or may.
    pub(in crate::shard) epoch: Index,
    /// There is one.
    pub(in crate::shard) is_member: bool,
    /// A snapshot up to this entry, or a later one, is all it lacks.
    pub(in crate::shard) lacks: Option<Index>,
    pub(in crate::shard) ask_at: Tick,
}

impl InactiveReplica {
    /// One with this log. Unless it is damaged all it lacks is what came before.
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

    /// Whether it may know of a configuration that names this node and is as new as this one.
    pub(super) fn is_member_after(&self, epoch: Index) -> bool {
        self.is_member && self.epoch >= epoch
    }
}

/// The entry of the newest configuration that names a node, or may, of those that stand in a log:
/// the newest committed one, and what comes after. One that does not name it, and is not committed,
/// may never come to be. Of what came `before` the log nothing is known.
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

impl<S: Storage> Shard<S> {
    /// Notes a group whose replica cannot run here; whoever asks for it is told that it has
    /// stopped.
    pub(crate) fn add_inactive(
        &mut self,
        group: GroupId,
        inactive: InactiveReplica,
        machine: Box<dyn StateMachine>,
    ) {
        self.add(group, false, LogId::default(), machine);
        if let Some(replica) = self.replica(group) {
            replica.stopped = true;
        }
        self.membership.inactive.insert(group, inactive);
        self.note_fault(group);
    }

    /// The term of a replica that does not run.
    pub(super) fn inactive_term(&self, group: GroupId) -> Term {
        self.membership.inactive.get(&group).map_or(Term(0), |inactive| inactive.hard.term)
    }

    /// Whether a snapshot would make a replica run again that does not.
    pub(in crate::shard) fn needs_snapshot(&self, group: GroupId) -> bool {
        self.membership.inactive.get(&group).is_some_and(|inactive| inactive.lacks.is_some())
    }

    /// A leader speaks to a replica that does not run: it may have what is missing here.
    pub(in crate::shard) fn request_snapshot(&mut self, group: GroupId, leader: NodeId) {
        let now = self.now;
        let on_its_way = self.pending_snapshots().any(|arrived| arrived.group == group);
        let Some(inactive) = self.membership.inactive.get_mut(&group) else { return };
        let Some(through) = inactive.lacks.filter(|_| now >= inactive.ask_at && !on_its_way) else {
            return;
        };
        inactive.ask_at = Tick(now.0 + ASK_TICKS);
        self.membership.send(leader, ControlMessage::Lacks { group, through });
    }

    /// A piece of a snapshot for such a replica has come: no need to ask for another.
    pub(crate) fn defer_snapshot_request(&mut self, group: GroupId) {
        let ask_at = Tick(self.now.0 + ASK_TICKS);
        if let Some(inactive) = self.membership.inactive.get_mut(&group) {
            inactive.ask_at = ask_at;
        }
    }

    /// A member lacks what came before its log: it is sent the newest snapshot, or the next one if
    /// that is too old.
    pub(super) fn send_repair_snapshot(
        &mut self,
        to: NodeId,
        group: GroupId,
        through: Index,
        io: &mut impl Effects,
    ) {
        if !self.replica(group).is_some_and(|r| r.leading) {
            return;
        }
        let Some(core) = self.raft.replica(group).filter(|core| core.conf().contains(to)) else {
            return;
        };
        let (term, snapshot) = (core.term(), Box::new(core.storage().snapshot_meta()));
        if snapshot.last.index < through.max(Index(1)) {
            return self.want_snapshot(group);
        }
        tracing::info!(%group, %to, last = %snapshot.last, "a snapshot for who has lost its own");
        io.send(to, group, &Message::InstallSnapshot(InstallSnapshot { term, snapshot }));
    }

    /// The state before the log of a replica that did not run is here: now it runs.
    pub(in crate::shard) fn reactivate(
        &mut self,
        arrived: &Arrived,
        mut machine: Box<dyn StateMachine>,
        io: &mut impl Effects,
    ) {
        let (group, last) = (arrived.group, arrived.meta.last);
        let Some(replica_factory) = self.membership.replica_factory.clone() else { return };
        let Some(inactive) = self.membership.inactive.remove(&group) else { return };
        io.keep_snapshot(group, &arrived.meta);
        let (config, storage) = replica_factory(group, inactive.hard, inactive.origin.clone());
        machine.installed();
        self.remove_replica(group);
        let members = inactive.origin.voters.clone();
        if let Err(error) = self.create(group, members, config, storage, machine) {
            tracing::error!(%group, %last, %error, "a snapshot does not fit the log it is for");
            io.drop_snapshot(group);
            if let Some(machines) = self.snapshots.machines.clone() {
                // Another one would fit no better.
                self.add_inactive(
                    group,
                    InactiveReplica { lacks: None, ..inactive },
                    machines(group),
                );
            }
            return;
        }
        tracing::info!(%group, %last, "the replica runs again, from a snapshot of its leader");
        self.metrics.snapshots_installed.add(1);
        io.snapshot(SnapshotJob::Installed { group, index: last.index });
        self.members_changed(group);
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
