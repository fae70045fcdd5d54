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

use super::control::Note;
use crate::api::state_machine::StateMachine;
use crate::shard::snapshot::jobs::{Arrived, SnapshotJob};
use crate::shard::{Outlet, Shard};

/// Ticks between two questions for a snapshot, if nothing comes.
const ASK_TICKS: u64 = 500;

/// A replica that does not run.
#[derive(Clone, Debug)]
pub(crate) struct LeftOut {
    /// Its term, vote and commit, as they are in the log.
    pub(crate) hard: HardState,
    /// The members it began with, as they are on record.
    pub(crate) origin: ConfState,
    /// The entry of the newest configuration that it may know and that names this node, or may.
    pub(crate) epoch: Index,
    /// There is one.
    pub(crate) is_member: bool,
    /// A snapshot up to this entry, or a later one, is all it lacks.
    pub(crate) lacks: Option<Index>,
    pub(crate) ask_at: Tick,
}

impl LeftOut {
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
    pub(crate) fn is_member_after(&self, epoch: Index) -> bool {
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
    pub(crate) fn leave_out(
        &mut self,
        group: GroupId,
        left_out: LeftOut,
        machine: Box<dyn StateMachine>,
    ) {
        self.add(group, false, LogId::default(), machine);
        if let Some(replica) = self.replica(group) {
            replica.stopped = true;
        }
        self.membership.left_out.insert(group, left_out);
        self.note_fault(group);
    }

    /// The term of a replica that does not run.
    pub(crate) fn term_left_out(&self, group: GroupId) -> Term {
        self.membership.left_out.get(&group).map_or(Term(0), |left_out| left_out.hard.term)
    }

    /// Whether a snapshot would make a replica run again that does not.
    pub(crate) fn wants_past(&self, group: GroupId) -> bool {
        self.membership.left_out.get(&group).is_some_and(|left_out| left_out.lacks.is_some())
    }

    /// A leader speaks to a replica that does not run: it may have what is missing here.
    pub(crate) fn ask_for_past(&mut self, group: GroupId, leader: NodeId) {
        let now = self.now;
        let on_its_way = self.pending_snapshots().any(|arrived| arrived.group == group);
        let Some(left_out) = self.membership.left_out.get_mut(&group) else { return };
        let Some(through) = left_out.lacks.filter(|_| now >= left_out.ask_at && !on_its_way) else {
            return;
        };
        left_out.ask_at = Tick(now.0 + ASK_TICKS);
        self.membership.tell(leader, Note::Lacks { group, through });
    }

    /// A piece of a snapshot for such a replica has come: no need to ask for another.
    pub(crate) fn past_comes(&mut self, group: GroupId) {
        let ask_at = Tick(self.now.0 + ASK_TICKS);
        if let Some(left_out) = self.membership.left_out.get_mut(&group) {
            left_out.ask_at = ask_at;
        }
    }

    /// A member lacks what came before its log: it is sent the newest snapshot, or the next one if
    /// that is too old.
    pub(super) fn send_past(
        &mut self,
        to: NodeId,
        group: GroupId,
        through: Index,
        io: &mut impl Outlet,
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
    pub(crate) fn take_past(
        &mut self,
        arrived: &Arrived,
        mut machine: Box<dyn StateMachine>,
        io: &mut impl Outlet,
    ) {
        let (group, last) = (arrived.group, arrived.meta.last);
        let Some(founder) = self.membership.founder.clone() else { return };
        let Some(left_out) = self.membership.left_out.remove(&group) else { return };
        io.keep_snapshot(group, &arrived.meta);
        let (config, storage) = founder(group, left_out.hard, left_out.origin.clone());
        machine.installed();
        self.remove_replica(group);
        let members = left_out.origin.voters.clone();
        if let Err(error) = self.create(group, members, config, storage, machine) {
            tracing::error!(%group, %last, %error, "a snapshot does not fit the log it is for");
            io.drop_snapshot(group);
            if let Some(machines) = self.snapshots.machines.clone() {
                // Another one would fit no better.
                self.leave_out(group, LeftOut { lacks: None, ..left_out }, machines(group));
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
