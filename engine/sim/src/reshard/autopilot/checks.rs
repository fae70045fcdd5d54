//! The invariants of the autopilot: on each version of its record, on the groups, and at the end.

use std::collections::BTreeSet;

use engine::{ConfState, GroupId, NodeId};
use flaredb::autopilot::{Reason, Record};

use super::{GRACE, QUIET, SECOND};
use crate::Nanos;
use crate::cluster::Cluster;
use crate::oracle::CheckResult;
use crate::reshard::connection::Peer;
use crate::reshard::{Count, ReshardEvent};

/// The longest time between a decision of the coordinator and the commit of its record.
const COMMIT_MAX: Nanos = 8 * SECOND;

/// Whether a pause between heartbeats may look like the grace period to a fast clock.
pub(super) fn is_long_silence(pause: Nanos) -> bool {
    pause >= GRACE / 10 * 8
}

impl Cluster {
    /// Checks the records and configurations of the turn that is ending.
    pub(in crate::reshard) fn check_autopilot(&mut self) {
        let Some(workload) = &mut self.reshard.autopilot else { return };
        let mut check = self.reshard.ownership.borrow_mut();
        for (group, _) in check.groups().filter(|(group, _)| workload.groups.insert(*group)) {
            self.lifecycle.active.insert(group.number(), group);
        }
        let records = std::mem::take(&mut check.records);
        drop(check);
        for (version, text) in records {
            if version > self.workload().version {
                self.trace.note(self.now, &[92, version], || format!("RECORD {version}: {text}"));
                let checked = Record::parse(&text).and_then(|new| self.check_record(version, new));
                self.require(checked);
            }
        }
        let checked = self.groups().into_iter().try_for_each(|group| self.check_voters(group));
        self.require(checked);
    }

    fn check_record(&mut self, version: u64, new: Record) -> CheckResult {
        let Some(workload) = &mut self.reshard.autopilot else { return Ok(()) };
        let (old, now) = (std::mem::replace(&mut workload.record, new.clone()), self.now);
        (workload.version, workload.changed_at) = (version, now);
        let marks = |r: &Record| [r.policy.split_ops, r.moves_done, r.splits_done, r.merges_done];
        if version > 1 && marks(&new).iter().zip(marks(&old)).any(|(new, old)| *new < old) {
            return Err(format!("Record Fenced: version {version} undoes an earlier write"));
        }
        let started = new.reshard.as_ref().filter(|job| old.reshard.as_ref() != Some(job));
        if let Some(split) = started.filter(|job| job.split.is_some()) {
            let number = GroupId(split.to).number();
            if !workload.numbers.insert(number) {
                return Err(format!("Numbers Unique: a second split takes group number {number}"));
            }
        }
        for node in new.dead.difference(&old.dead) {
            let heartbeats = workload.heartbeats.get(&(*node as usize - 1));
            let (last, silence) = heartbeats.copied().unwrap_or_default();
            if !is_long_silence(now - last) && silence.is_none_or(|end| now > end + COMMIT_MAX) {
                return Err(format!("Grace Period: node {node} is declared dead too early"));
            }
        }
        let begun = new.moves.iter().filter(|(id, _)| !old.moves.contains_key(id));
        let balancing = begun.filter(|(_, change)| change.reason == Reason::Balance).count();
        workload.late_moves += balancing * usize::from(self.healed.is_some());
        if workload.late_moves > self.plan.replicas * workload.groups.len() + 2 {
            return Err("Autopilot Settles: it has made more moves than there are replicas".into());
        }
        if old.enabled && !new.enabled && self.healed.is_some() {
            // A command with an unknown outcome was applied late.
            self.schedule(now, ReshardEvent::Send(Peer::Operator));
        }
        let counts = &mut self.reshard.counts;
        for (_, change) in new.moves.iter().filter(|(id, _)| !old.moves.contains_key(id)) {
            counts.add(match change.reason {
                Reason::DeadNode => Count::DeadNodeMoves,
                Reason::Repair => Count::Rebuilds,
                Reason::Cleanup => Count::Cleanups,
                Reason::Zones => Count::ZoneMoves,
                _ => Count::BalanceMoves,
            });
        }
        let is_redirected = |(id, change)| old.moves.get(id).is_some_and(|old| old != change);
        counts.add_if(new.moves.iter().any(is_redirected), Count::Redirects);
        counts.add_if(new.splits_done > old.splits_done, Count::AutoSplits);
        counts.add_if(new.merges_done > old.merges_done, Count::AutoMerges);
        counts.add_if(new.abandoned.len() > old.abandoned.len(), Count::FailedSplits);
        let added = new.moves.iter().find(|(id, _)| !old.moves.contains_key(id));
        let voter = started.and_then(|job| job.split.as_ref()?.1.last().copied());
        if let Some(target) = added.and_then(|(_, change)| change.add).or(voter) {
            self.disturb_change(target);
        }
        Ok(())
    }

    fn conf_of(&self, group: GroupId) -> Option<&ConfState> {
        Some(self.replica_at(self.leader_of(group)?, group)?.conf())
    }

    /// Only the rebuilding of a replica in place takes a voter away, and only until it is back.
    fn check_voters(&self, group: GroupId) -> CheckResult {
        let Some(workload) = &self.reshard.autopilot else { return Ok(()) };
        let replicas = (0..self.plan.nodes).filter_map(|node| self.replica_at(node, group));
        let committed = replicas.filter(|raft| raft.conf_index() <= raft.commit());
        let newest = committed.max_by_key(|raft| raft.commit());
        // A replica that lags may still have the configuration of an earlier rebuild.
        let Some(raft) = newest.filter(|raft| raft.commit() >= self.oracle.top(group).index) else {
            return Ok(());
        };
        let change = workload.record.moves.get(&group.0);
        // Any move rebuilds its own new replica if that is lost.
        let is_lost = |node: u64| self.lost_disks.iter().any(|disk| disk.node.0 == node);
        let may_lack = usize::from(change.is_some_and(|change| {
            change.reason == Reason::Repair || change.add.is_some_and(is_lost)
        }));
        let (voters, wanted) = (&raft.conf().voters, self.plan.replicas);
        if !voters.is_empty() && voters.len() + may_lack < wanted {
            return Err(format!("Voters Kept: group {group} has only the voters {voters:?}"));
        }
        Ok(())
    }

    pub(super) fn is_replaced(&self, node: usize) -> CheckResult {
        let id = NodeId(node as u64 + 1);
        let needs = |group: &GroupId| self.conf_of(*group).is_none_or(|conf| conf.contains(id));
        match self.groups().into_iter().find(needs) {
            Some(group) => Err(format!("Dead Node Replaced: node {id} is still in group {group}")),
            None => Ok(()),
        }
    }

    pub(super) fn is_autopilot_settled(&self) -> CheckResult {
        let Some(workload) = &self.reshard.autopilot else { return Ok(()) };
        let record = &workload.record;
        if !record.enabled || record.running() > 0 || self.now < workload.changed_at + QUIET {
            return Err(format!("Autopilot Settles: the record is still at {}", record.encode()));
        }
        let mut held = vec![0u64; self.plan.nodes];
        for group in self.groups() {
            let hosts = self.replicas_of(group);
            let wanted = ConfState::of_voters(hosts.iter().map(|node| NodeId(*node as u64 + 1)));
            if hosts.len() != self.plan.replicas || self.conf_of(group) != Some(&wanted) {
                let (conf, hosts) = (self.conf_of(group), wanted.voters);
                return Err(format!("Replicas Restored: group {group} on {hosts:?} has {conf:?}"));
            }
            let zones = BTreeSet::from_iter(hosts.iter().filter_map(|node| workload.zone(*node)));
            if workload.has_zones && zones.len() < hosts.len() {
                return Err(format!("Zones Spread: group {group} is only in {zones:?}"));
            }
            hosts.into_iter().for_each(|node| held[node] += 1);
        }
        // All groups are so small that they count alike.
        for (a, b) in (0..held.len()).flat_map(|a| (0..held.len()).map(move |b| (a, b))) {
            if workload.zone(a) == workload.zone(b) && held[a] > (held[b] + 1).max(held[b] * 6 / 5)
            {
                return Err(format!("Nodes Balanced: the nodes have {held:?} replicas"));
            }
        }
        Ok(())
    }
}
