//! The steps of `ClusterAdmin::split_group`, and the faults that aim at them.

use engine::bare::SplitRequests;
use engine::{GroupId, NodeId};

use super::jobs::{Kind, Step, index_of};
use super::ledger::Accepted;
use super::range::FIRST_GROUP;
use super::{Count, SplitEvent};
use crate::cluster::Cluster;
use crate::faults::Fault;

/// The splits of a run, and those at one time.
const SPLITS_MAX: u64 = 6;
const PENDING_MAX: usize = 2;

/// A split whose child does not serve yet.
#[derive(Clone, Debug)]
pub(super) struct Split {
    parent: GroupId,
    voters: Vec<NodeId>,
    requests: SplitRequests,
    has_absent_voter: bool,
    has_lost_disk: bool,
    /// The caller has died after the reservation.
    is_orphaned: bool,
    is_accepted: bool,
}

impl Split {
    pub(super) fn tolerates_loss(&self) -> bool {
        !self.has_absent_voter && !self.has_lost_disk
    }

    pub(super) fn is_accepted(&self) -> bool {
        self.is_accepted
    }

    pub(super) fn note_loss(&mut self) {
        self.has_lost_disk = true;
    }
}

impl Cluster {
    /// Returns the leader and the voters of a group, unless it is changing them.
    pub(super) fn stable_members(&self, group: GroupId) -> Option<(NodeId, Vec<NodeId>)> {
        let node = self.leader_of(group)?;
        let (leader, conf) = (self.nodes[node].id(), self.replica_at(node, group)?.conf());
        (!conf.is_joint() && conf.voters.contains(&leader)).then(|| (leader, conf.voters.clone()))
    }

    pub(super) fn begin_split(&mut self, parent: GroupId) {
        let keys = self.splits.ledger.lock().keys_of(parent);
        let Some((_, voters)) = self.stable_members(parent) else { return };
        let splits = &mut self.splits;
        let has_room = splits.splits_begun < SPLITS_MAX && splits.pending.len() < PENDING_MAX;
        if keys.len() < 2 || !has_room {
            return;
        }
        splits.splits_begun += 1;
        let child = GroupId(FIRST_GROUP.0 + splits.splits_begun);
        let at = keys[1 + self.rng.index(keys.len() - 1)];
        self.trace.note(self.now, &[95, parent.0, at.into()], || {
            format!("SPLIT group {parent} at key {at} into group {child} on {voters:?}")
        });
        let requests = SplitRequests::new(parent, child, &voters, vec![at].into());
        let split = Split {
            parent,
            voters,
            requests,
            has_absent_voter: false,
            has_lost_disk: false,
            is_orphaned: false,
            is_accepted: false,
        };
        splits.pending.insert(child, split);
        self.begin_job(child);
    }

    pub(super) fn plan_split(&mut self, child: GroupId) -> Option<Vec<Step>> {
        let Split { parent, voters, requests, is_accepted, is_orphaned, .. } =
            self.splits.pending.get(&child)?.clone();
        if is_accepted || is_orphaned {
            if self.finish_job(child) {
                self.splits.pending.remove(&child);
            } else if is_orphaned && self.has_no_replica(child) {
                self.splits.count(Count::Cancelled);
                self.end_refused_split(child);
            }
            return None;
        }
        let (leader, _) = self.stable_members(parent)?;
        let (present, absent) = self.running_majority(&voters)?;
        self.splits.pending.get_mut(&child)?.has_absent_voter |= !absent.is_empty();
        let mut steps = vec![self.job_step(Kind::Query, leader, |view| requests.query(view))];
        for node in &present {
            steps.push(self.job_step(Kind::Reserve, *node, |view| requests.reserve(view)));
        }
        for node in present.iter().filter(|_| !absent.is_empty()) {
            steps.push(self.job_step(Kind::Invite, *node, |view| requests.invite(&absent, view)));
        }
        steps.push(self.job_step(Kind::Propose, leader, |view| requests.propose(view)));
        Some(steps)
    }

    /// Returns whether the reply decides the split.
    pub(super) fn receive_verdict(&mut self, child: GroupId, reply: &[u8]) -> bool {
        let Some(is_accepted) = SplitRequests::verdict(reply) else { return false };
        if is_accepted {
            self.splits.pending.entry(child).and_modify(|split| split.is_accepted = true);
        } else if let Some(Split { parent, voters, .. }) = self.splits.pending.get(&child).cloned()
        {
            if self.stable_members(parent).is_some_and(|(_, current)| current != voters) {
                self.splits.count(Count::RefusedForVoters);
            }
            self.end_refused_split(child);
            self.lifecycle.destroying.insert(child, self.all_nodes());
        }
        true
    }

    fn end_refused_split(&mut self, child: GroupId) {
        self.splits.pending.remove(&child);
        self.splits.jobs.remove(&child);
        self.splits.refused.push(child);
        self.lifecycle.destroyed += 1;
    }

    /// Whether all nodes run, and none has even a waiting replica of a group.
    fn has_no_replica(&mut self, group: GroupId) -> bool {
        let mut hosts = self.nodes.iter_mut().map(|node| node.host.as_mut());
        hosts.all(|host| host.is_some_and(|host| host.shard.machine(group).is_none()))
    }

    /// Rarely lets the caller die before it proposes the split. Returns whether it has died.
    pub(super) fn orphan_split(&mut self, child: GroupId) -> bool {
        let dies = self.healed.is_none() && self.rng.one_in(80);
        self.splits.pending.entry(child).and_modify(|split| split.is_orphaned = dies);
        dies
    }

    /// Often disturbs a split just before its entry. Returns the longest delay of that, in ms.
    pub(super) fn disturb_reservation(&mut self, child: GroupId) -> u64 {
        let split = self.splits.pending.get(&child).filter(|_| self.healed.is_none());
        let Some(Split { parent, voters, .. }) = split else { return 1 };
        let (parent, voter) = (*parent, index_of(voters[self.rng.index(voters.len())]));
        // A sole voter can move away from all reserved replicas.
        let is_alone = voters.len() == 1;
        match self.rng.below(10) {
            choice @ (0 | 4 | 5) if choice == 0 || is_alone => {
                self.move_group(parent);
                return 2000;
            }
            1 => self.splits_within(1, SplitEvent::Fault(Fault::Isolate, voter)),
            2 => self.splits_within(5, SplitEvent::Fault(Fault::Kill, voter)),
            3 => self.request_cut(),
            _ => {}
        }
        5
    }

    /// Reports the ledger's violation, and reacts to the splits that have just taken effect.
    pub(crate) fn check_ranges(&mut self) {
        if !self.plan.has_splits {
            return;
        }
        let taken = self.splits.ledger.lock().take_splits();
        match taken {
            Ok(splits) => splits.into_iter().for_each(|split| self.follow_split(split)),
            Err(what) => self.fail(what),
        }
    }

    fn follow_split(&mut self, Accepted { parent, child, entry }: Accepted) {
        self.trace.note(self.now, &[96, child.0], || {
            format!("SPLIT of group {child} takes effect at entry {entry} of group {parent}")
        });
        self.oracle.record_seed(child, entry);
        self.count_split(parent, child);
        if self.healed.is_some() {
            return;
        }
        if self.rng.one_in(2) {
            self.request_snapshots(parent);
        }
        let replicas = self.replicas_of(parent);
        let Some(&node) = replicas.get(self.rng.index(replicas.len())) else { return };
        let within_ms = 10 + self.splits.mail_delay_ms / 2;
        match self.rng.below(12) {
            0 | 1 => self.splits_within(within_ms, SplitEvent::Fault(Fault::Kill, node)),
            2 => self.splits_within(within_ms, SplitEvent::Fault(Fault::Blackout, node)),
            3 | 4 => self.splits_within(3, SplitEvent::FillDatabase(node)),
            5..=7 => self.request_cut(),
            8 => self.move_group(parent),
            9 | 10 => self.splits_within(within_ms, SplitEvent::LoseDisk(node)),
            _ => {}
        }
    }

    fn count_split(&self, parent: GroupId, child: GroupId) {
        let mut ledger = self.splits.ledger.lock();
        let counts = ledger.counts();
        counts.add(if self.is_on_disk { Count::OnDisk } else { Count::InMemory });
        let is_across = self.plan.place_of(0, parent) != self.plan.place_of(0, child);
        counts.add_if(is_across, Count::AcrossShards);
        let Some(split) = self.splits.pending.get(&child) else { return };
        counts.add_if(split.has_absent_voter, Count::WithAbsentVoter);
        let is_lost = |voter: &NodeId| self.repair.is_missing(index_of(*voter), parent);
        counts.add_if(split.voters.iter().any(is_lost), Count::RepairsDuringSplits);
    }
}
