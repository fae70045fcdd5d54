//! The end of a run: all handoffs must finish without traffic, and then every key is read.

use flaredb::slots::{SlotRange, SlotSet, slot_of};

use super::ReshardEvent;
use super::model::key_names;
use crate::cluster::Cluster;
use crate::injection::SETTLE_MS;
use crate::oracle::CheckResult;
use crate::queue::Event;
use crate::{NANOS_PER_MS, Nanos};

/// The invariants of resharding. `history` and `clients` check replies, and `ownership` handoffs.
pub(crate) const INVARIANTS: &[&str] = &[
    "Linearizability: The history of each hash tag is linearizable. A FLARE.ONCE write takes \
     effect once, a READONLY read may be stale only without leases and within its bound, and \
     FLUSHALL clears the slots that its node served.",
    "Pipeline Order: Within a pipeline and hash tag, writes take effect in order, even if one \
     waits for a lock, and a read sees the earlier writes and no later one. A request fails as \
     overtaken only if its slot returned to an earlier owner meanwhile.",
    "Pipeline Fence: No write takes effect after a refusal for its slot in the same pipeline.",
    "Once Replays: A repeated FLARE.ONCE write gets its first reply.",
    "Complete Scan: A scan returns every key that exists throughout in the slots that its node \
     served when it began, and no key that is absent throughout.",
    "Client Errors: Clients get only documented errors. Without faults, they get no refusal but \
     MOVED, and no unknown outcome.",
    "One Owner: No two groups serve a slot, and a group gains only slots that were released to it. \
     At the end, every slot has an owner.",
    "Equal Contents: The target takes ownership of the values, fields and deadlines that the \
     source released. Not checked while the target coordinates an open transaction, which can \
     commit in the entry that installs the slots.",
    "Copy Verified: No handoff fails the target's verification.",
    "Handoffs End: After healing, every job, hidden partition, sweep and outbox ends without \
     client traffic.",
    "Swept: At the end, no replica has a key of a slot that its group does not own, or a part \
     of a staged write.",
    "Tables Agree: At the end, every node knows the true owner and epoch of every slot.",
];

/// How long the clients continue after healing.
const TRAFFIC: Nanos = 500 * NANOS_PER_MS;
/// How long the cluster may take to settle after healing.
const SETTLING_MAX: Nanos = 40_000 * NANOS_PER_MS;
const CHECK_INTERVAL: Nanos = 250 * NANOS_PER_MS;
const POSTPONEMENTS_MAX: u32 = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Running,
    /// The cluster has settled, and the clients read every key.
    Verifying,
}

impl Cluster {
    /// Whether the clients generate new requests.
    pub(super) fn has_traffic(&self) -> bool {
        self.healed.is_none_or(|at| self.now < at + TRAFFIC)
    }

    /// The autopilot has three stages to settle.
    fn settling_max(&self) -> Nanos {
        SETTLING_MAX * if self.reshard.autopilot.is_some() { 3 } else { 1 }
    }

    /// Runs periodically after healing, until it schedules the end of the run.
    pub(crate) fn await_settled(&mut self) {
        if self.quiet {
            return self.await_outcomes();
        }
        let is_idle = !self.has_traffic()
            && !self.has_pipelines_in_flight()
            && self.reshard.clients.iter().all(|client| client.is_idle())
            && self.reshard.transactions.is_idle()
            && self.reshard.collections.is_idle();
        let busy = || "Recovery: a client is still waiting".to_owned();
        let settling_max = self.settling_max();
        let settled = self.advance_autopilot().and_then(|()| self.settled());
        match settled.and_then(|()| is_idle.then_some(()).ok_or_else(busy)) {
            Ok(()) if self.reshard.phase == Phase::Running => {
                self.reshard.phase = Phase::Verifying;
                if self.has_transactions() {
                    self.read_all_objects();
                } else if self.has_collections() {
                    self.read_all_collections();
                } else {
                    self.read_everything();
                }
            }
            Ok(()) => self.quiet = true,
            Err(what) if self.healed.is_some_and(|at| self.now > at + settling_max) => {
                return self.fail(what);
            }
            Err(_) => {}
        }
        self.schedule(self.now + CHECK_INTERVAL, ReshardEvent::CheckSettled);
    }

    /// A request that is forwarded to a destroyed group takes many election timeouts to fail.
    fn await_outcomes(&mut self) {
        let mut hosts = self.nodes.iter().filter_map(|node| node.host.as_ref());
        let is_overdue = self.healed.is_some_and(|at| self.now > at + 2 * self.settling_max());
        if is_overdue || hosts.all(|host| host.pending.is_empty()) {
            self.queue.push(self.now + SETTLE_MS * NANOS_PER_MS, Event::FinalChecks);
        } else {
            self.schedule(self.now + CHECK_INTERVAL, ReshardEvent::CheckSettled);
        }
    }

    /// Schedules the end of the run again if replicas differ. Keys still expire without traffic,
    /// and followers learn only from the next heartbeat that such an entry has committed.
    pub(crate) fn postpone_final_checks(&mut self) -> bool {
        let may_wait =
            self.plan.reshard.is_some() && self.reshard.postponements < POSTPONEMENTS_MAX;
        if !may_wait || self.convergence_violations().is_empty() {
            return false;
        }
        self.reshard.postponements += 1;
        self.queue.push(self.now + CHECK_INTERVAL, Event::FinalChecks);
        true
    }

    pub(crate) fn check_reshard(&mut self) -> CheckResult {
        self.settled()?;
        self.swept()?;
        self.stats.undecided += self.reshard.history.check()?;
        self.check_collections()?;
        self.check_transactions()
    }

    /// Searches a snapshot of each replica for the keys of slots that it does not own.
    fn swept(&mut self) -> CheckResult {
        let check = self.reshard.ownership.borrow();
        for (group, ownership) in check.groups().filter(|(group, _)| self.lifecycle.has(*group)) {
            let owned = ownership.slots();
            for host in self.nodes.iter_mut().filter_map(|node| node.host.as_mut()) {
                let Some(machine) = host.shard.machine(group) else { continue };
                if super::ownership::has_parts(machine) {
                    return Err(format!("Swept: group {group} still has parts of a staged write"));
                }
                let bytes = crate::machine::snapshot_chunks(machine).concat();
                if let Some(key) = key_names(&bytes).find(|key| !owned.contains(slot_of(key))) {
                    let key = key.escape_ascii();
                    return Err(format!("Swept: group {group} still has a record of key {key}"));
                }
            }
        }
        Ok(())
    }

    fn settled(&self) -> CheckResult {
        if let Some(number) = self.lifecycle.creating.keys().next() {
            return Err(format!("Recovery: group {number} was not created"));
        }
        let check = self.reshard.ownership.borrow();
        check.locks.ended()?;
        let mut unowned = SlotSet::from(SlotRange::ALL);
        for (group, ownership) in check.groups().filter(|(group, _)| self.lifecycle.has(*group)) {
            if !ownership.is_idle() || ownership.retiring {
                return Err(format!("Handoffs End: group {group} is still at {ownership:?}"));
            }
            if self.leader_of(group).is_none() {
                return Err(format!("Recovery: group {group} has no leader"));
            }
            unowned = unowned.difference(&ownership.slots());
        }
        if !unowned.is_empty() {
            return Err(format!("One Owner: no group owns slots {unowned}"));
        }
        self.membership_violations().into_iter().next().map_or(Ok(()), Err)?;
        (0..self.plan.nodes).try_for_each(|node| self.node_settled(node))
    }

    /// Checks a node's slot table against the replicated ownership.
    fn node_settled(&self, node: usize) -> CheckResult {
        let (check, name) = (self.reshard.ownership.borrow(), node + 1);
        let Some(context) = self.reshard.context(node) else {
            return Err(format!("Recovery: node {name} is not running"));
        };
        if let Some(active) = context.server.active_handoffs().first() {
            return Err(format!("Handoffs End: a replica on node {name} is still at {active:?}"));
        }
        for assignment in context.server.slot_table().assignments().iter() {
            let mut wrong = SlotSet::from(assignment.slots);
            for (_, ownership) in check.groups().filter(|(id, _)| id.number() == assignment.group) {
                for partition in ownership.partitions.iter().filter(|p| p.epoch == assignment.epoch)
                {
                    wrong = wrong.difference(&partition.slots);
                }
            }
            if assignment.in_transit || !wrong.is_empty() {
                return Err(format!("Tables Agree: node {name} still has {assignment:?}"));
            }
        }
        Ok(())
    }
}
