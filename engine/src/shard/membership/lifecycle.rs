//! Replicas that come to be and end while the shard runs.

use multi_raft::Tombstone;
use raft_core::{ConfState, GroupId, HardState, Index, NodeId, Role, Storage};

use super::Ack;
use super::catalogue::{CATALOGUE, Catalogue, Record};
use super::control::ControlMessage;
use crate::api::admin::AdminError;
use crate::api::view::{GROUP_NUMBER_MAX, GroupSpec, shard_of};
use crate::shard::replica::Replica;
use crate::shard::snapshot::jobs::SnapshotJob;
use crate::shard::{Effects, Shard};

impl<S: Storage> Shard<S> {
    /// Forgets this node's replica of a group, which has stopped. Its state goes bit by bit.
    pub(in crate::shard) fn remove_replica(&mut self, group: GroupId) {
        let place = (group.number() / self.shards) as usize;
        let there = self.replicas.get_mut(place);
        if let Some(replica) = there.and_then(|there| there.take_if(|r| r.id == group)) {
            self.snapshots.retire(replica.machine);
            self.metrics.groups.set(self.metrics.groups.read().saturating_sub(1));
        }
    }

    /// This node's replica of the group of a number, in whatever life.
    pub(super) fn replica_of_number(&self, group: GroupId) -> Option<&Replica> {
        let place = usize::try_from(group.number() / self.shards).ok()?;
        let there = self.replicas.get(place)?.as_ref();
        there.filter(|r| r.id.number() == group.number())
    }

    /// Which group is meant by one in its first life: the one that has its number now.
    pub(in crate::shard) fn resolve(&self, group: GroupId) -> GroupId {
        let there = self.replica_of_number(group).filter(|_| group.life() == 0);
        there.map_or(group, |replica| replica.id)
    }

    /// Takes over what the records of an earlier run say: what was destroyed, which nodes there
    /// are, and where the next record goes. The replicas are made by the caller.
    pub(crate) fn remember(&mut self, catalogue: &Catalogue) {
        for tombstone in catalogue.tombstones() {
            self.raft.bury(tombstone);
            if tombstone.gone {
                self.view.note_gone(tombstone.group);
            }
        }
        self.membership.next = catalogue.next;
        self.membership.marks.clone_from(&catalogue.marks);
        for record in catalogue.nodes.records() {
            self.membership.nodes.merge(record.clone());
        }
        // The host knows only what the configuration says.
        self.membership.nodes_changed = !self.membership.nodes.updates().is_empty();
    }

    /// Whether there can be a group of this number, and its replica here is on this shard. Under
    /// others there are the records themselves, or nothing ever.
    pub(super) fn may_hold(&self, group: GroupId) -> bool {
        let here = shard_of(group, self.shards as usize) == self.index;
        here && (1..=GROUP_NUMBER_MAX).contains(&group.number())
    }

    /// Makes a replica that begins with this configuration, empty if it is to learn it.
    pub(super) fn create_replica(
        &mut self,
        group: GroupId,
        record: &Record,
        hard: HardState,
        conf: ConfState,
        acks: Vec<Ack>,
        io: &mut impl Effects,
    ) -> Result<(), (AdminError, Vec<Ack>)> {
        if !self.may_hold(group) {
            return Err((AdminError::Number, acks));
        }
        let machines = self.snapshots.machines.clone();
        let (Some(machines), Some(replica_factory)) =
            (machines, self.membership.replica_factory.clone())
        else {
            return Err((AdminError::NotMade, acks));
        };
        let voters = conf.voters.clone();
        let (config, storage) = replica_factory(group, hard, conf);
        // What is to go with the old replica would take the new one's snapshots along.
        let forgets = |ack: &Ack| matches!(ack, Ack::Forget(of) if *of == group);
        let forgets = self.persistence.acks().chain(&self.membership.acked).any(forgets);
        if forgets || storage.first_index() > Index(1) || storage.last_index() > Index(0) {
            return Err((AdminError::Deleting, acks));
        }
        // The replica is made first: one that cannot be must not be on record.
        if let Err(error) = self.create(group, voters, config, storage, machines(group)) {
            tracing::warn!(%group, %error, "a replica cannot be made");
            let destroyed = self.raft.tombstone(group).is_some_and(|t| t.group >= group);
            let why = if destroyed { AdminError::Destroyed } else { AdminError::NotMade };
            return Err((why, acks));
        }
        self.record(record, acks, io);
        tracing::info!(%group, "a replica comes to be");
        Ok(())
    }

    /// Ends the replica of a group here, or notes that there is to be none. With `gone` the group
    /// itself is destroyed. What is given is done when the tombstone is durable.
    pub(in crate::shard) fn destroy_replica(
        &mut self,
        group: GroupId,
        gone: bool,
        mut acks: Vec<Ack>,
        io: &mut impl Effects,
    ) {
        let node = self.node;
        let followed = self.replica(group).and_then(|r| r.leader).filter(|l| *l != node);
        let leader_hint = self.membership.leader_hints.get(&group.number()).copied();
        let leader_hint = leader_hint.filter(|leader_hint| leader_hint.group == group);
        let leader = followed.or(leader_hint.map(|leader_hint| leader_hint.leader));
        let was_here = self.replica(group).is_some();
        let tombstone = if was_here {
            self.abort_snapshot(group, io);
            self.unstage_group(group, io);
            self.stop_replica(group, io);
            self.remove_replica(group);
            self.raft.destroy(group, gone).ok()
        } else {
            None
        };
        // One that did not run may have spoken in its term all the same.
        let term = self.inactive_term(group);
        self.membership.inactive.remove(&group);
        self.membership.marks.remove(&group);
        let tombstone = tombstone.unwrap_or(Tombstone::of_term(group, term, gone));
        self.raft.bury(tombstone);
        // What an earlier tombstone says of the same life still holds.
        let known = self.raft.tombstone(group).unwrap_or(tombstone);
        acks.push(Ack::Forget(group));
        self.record(&Record::Buried(known), acks, io);
        if was_here && !self.failed {
            tracing::info!(%group, gone, "the replica is destroyed");
            if !self.persistence.delete(group, io) {
                self.fail(io);
            }
        }
        io.drop_snapshot(group);
        if gone {
            if leader_hint.is_some() {
                self.membership.leader_hints.remove(&group.number());
            }
            self.view.note_gone(group);
            if !self.is_superseded(group) {
                self.view.note_leader(group, None);
            }
        } else {
            // Others may be asked for it still.
            self.view.note_leader(group, leader);
        }
    }

    /// Does what waited for something that is durable now.
    pub(in crate::shard) fn settle_acks(&mut self, io: &mut impl Effects) {
        for ack in std::mem::take(&mut self.membership.acked) {
            match ack {
                Ack::Reply(to, outcome) => self.reply(to, outcome, io),
                Ack::Forget(group) => io.snapshot(SnapshotJob::Forget { group }),
                Ack::GiveUp(through) => io.compact(CATALOGUE, through),
            }
        }
    }

    /// The members of a group as of its newest configuration changed.
    pub(crate) fn members_changed(&mut self, group: GroupId) {
        let replicas = self.voters(group).to_vec();
        if !replicas.is_empty() {
            self.view.note_group(GroupSpec { id: group, replicas });
        }
    }

    /// Tells the nodes that have no vote in a group who leads it: they send their clients here, and
    /// ask whether they are members if they have a replica. Only this node, if one is named.
    pub(in crate::shard) fn announce_leader(&mut self, group: GroupId, only: Option<NodeId>) {
        let core = self.raft.replica(group);
        // `Replica::leading` is of the last turn: by now the term may be another's.
        let Some(core) = core.filter(|core| core.role() == Role::Leader) else { return };
        let (term, voters) = (core.term(), core.conf().voters.clone());
        for node in self.view.nodes().iter().map(|node| node.id) {
            if node != self.node && !voters.contains(&node) && only.is_none_or(|o| o == node) {
                let voters = voters.clone();
                self.membership.send(node, ControlMessage::Led { group, term, voters });
            }
        }
    }
}
