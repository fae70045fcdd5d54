//! The splits that jobs make with `ClusterAdmin::split_group`, and the faults that aim at them.

use std::collections::BTreeSet;

use engine::internal::procedure::RequestSummary;
use engine::{GroupId, Index, NodeId};

use super::jobs::{Arguments, index_of};
use super::ledger::Accepted;
use super::range::FIRST_GROUP;
use super::{Count, SplitEvent};
use crate::cluster::Cluster;
use crate::faults::Fault;
use crate::oracle::is_quorum;

/// The splits of a run, and those at one time.
const SPLITS_MAX: u64 = 6;
const PENDING_MAX: usize = 2;

/// A split whose child does not serve yet.
#[derive(Clone, Debug)]
pub(super) struct Split {
    parent: GroupId,
    /// A call that is repeated after a refusal uses the next generation.
    child: GroupId,
    /// The parent's voters before the first call.
    voters: Vec<NodeId>,
    /// The nodes that any call has asked to reserve the child.
    asked: BTreeSet<NodeId>,
    has_absent_voter: bool,
    has_lost_disk: bool,
    /// The latest call has reserved the child.
    is_reserved: bool,
    is_accepted: bool,
}

impl Split {
    pub(super) fn child(&self) -> GroupId {
        self.child
    }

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
        let split = Split {
            parent,
            child,
            voters,
            asked: BTreeSet::new(),
            has_absent_voter: false,
            has_lost_disk: false,
            is_reserved: false,
            is_accepted: false,
        };
        splits.pending.insert(child, split);
        self.begin_job(child, Arguments::Split { parent, number: child.number(), key: at });
    }

    /// Follows the requests that a call is about to send. Returns their longest delay, in ms.
    pub(crate) fn watch_split(&mut self, key: GroupId, requests: &[RequestSummary]) -> u64 {
        let (Some(split), Some(first)) = (self.splits.pending.get_mut(&key), requests.first())
        else {
            return 1;
        };
        match first.operation.to_ascii_lowercase().as_str() {
            "reserve" => {
                split.has_absent_voter |= requests.len() < split.voters.len();
                if first.group > split.child {
                    self.splits.refused.push(std::mem::replace(&mut split.child, first.group));
                    self.lifecycle.destroyed += 1;
                    split.asked.clear();
                }
                split.asked.extend(requests.iter().filter_map(|request| request.node));
            }
            "propose" => {
                split.is_reserved = true;
                return self.disturb_reservation(key);
            }
            "query" | "destroy" => split.is_reserved = false,
            _ => {}
        }
        1
    }

    /// Checks the result of a call: the child, or `None` for a refusal.
    pub(super) fn check_verdict(&mut self, key: GroupId, result: Option<GroupId>) {
        let Some(split) = self.splits.pending.get(&key) else { return };
        let accepted = split.is_accepted.then_some(split.child);
        if result != accepted {
            self.fail(format!("True Verdict: a split returns {result:?} instead of {accepted:?}"));
        }
    }

    pub(super) fn end_refused_split(&mut self, key: GroupId) {
        self.check_verdict(key, None);
        let Some(Split { parent, child, voters, .. }) = self.splits.pending.remove(&key) else {
            return;
        };
        if self.stable_members(parent).is_some_and(|(_, current)| current != voters) {
            self.splits.count(Count::RefusedForVoters);
        }
        self.splits.refused.push(child);
        self.lifecycle.destroyed += 1;
    }

    /// Decides whether the user gives up on a split after an interruption.
    pub(super) fn orphans_split(&mut self, key: GroupId) -> bool {
        let is_reserved = self.splits.pending.get(&key).is_some_and(|split| split.is_reserved);
        is_reserved && self.healed.is_none() && self.rng.one_in(3)
    }

    /// Ends a split without a caller if its child serves or has been cancelled. Returns whether so.
    pub(super) fn end_orphaned_split(&mut self, key: GroupId) -> bool {
        let Some(&Split { child, is_accepted, .. }) = self.splits.pending.get(&key) else {
            return true;
        };
        if self.activate(child) {
            self.splits.pending.remove(&key);
        } else if !is_accepted && self.has_no_replica(child) {
            self.splits.count(Count::Cancelled);
            self.end_refused_split(key);
        }
        !self.splits.pending.contains_key(&key)
    }

    /// Whether all nodes run, and none has even a waiting replica of a group.
    fn has_no_replica(&mut self, group: GroupId) -> bool {
        let mut hosts = self.nodes.iter_mut().map(|node| node.host.as_mut());
        hosts.all(|host| host.is_some_and(|host| host.shard.machine(group).is_none()))
    }

    /// Often disturbs a split just before its entry. Returns the longest delay of that, in ms.
    fn disturb_reservation(&mut self, key: GroupId) -> u64 {
        let split = self.splits.pending.get(&key).filter(|_| self.healed.is_none());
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
        self.splits.pending.entry(GroupId(child.number())).and_modify(|it| it.is_accepted = true);
        self.check_reserved(child, entry.index);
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

    /// Checks a split that has taken effect at this index of its parent.
    fn check_reserved(&mut self, child: GroupId, index: Index) {
        let Some(split) = self.splits.pending.get(&GroupId(child.number())) else { return };
        let replicas = (0..self.plan.nodes).filter_map(|node| self.replica_at(node, split.parent));
        let conf = replicas.filter(|it| it.commit() >= index).find_map(|it| it.conf_at(index));
        if let Some(conf) = conf.filter(|conf| !is_quorum(conf, &split.asked)) {
            self.fail(format!(
                "Split Is Reserved: group {child} is reserved at most on {:?}, but its parent has \
                 {conf:?}",
                split.asked
            ));
        }
    }

    fn count_split(&self, parent: GroupId, child: GroupId) {
        let mut ledger = self.splits.ledger.lock();
        let counts = ledger.counts();
        counts.add(if self.is_on_disk { Count::OnDisk } else { Count::InMemory });
        let is_across = self.plan.place_of(0, parent) != self.plan.place_of(0, child);
        counts.add_if(is_across, Count::AcrossShards);
        let Some(split) = self.splits.pending.get(&GroupId(child.number())) else { return };
        counts.add_if(split.has_absent_voter, Count::WithAbsentVoter);
        let is_lost = |voter: &NodeId| self.repair.is_missing(index_of(*voter), parent);
        counts.add_if(split.voters.iter().any(is_lost), Count::RepairsDuringSplits);
    }
}
