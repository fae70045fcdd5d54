//! Ends a run of the split workload as soon as the cluster has settled.

use super::{Count, SplitEvent};
use crate::cluster::Cluster;
use crate::oracle::CheckResult;
use crate::queue::Event;
use crate::{NANOS_PER_MS, Nanos};

const POLL_INTERVAL: Nanos = 200 * NANOS_PER_MS;
/// A reserved child tries to cancel its split every 30 election timeouts.
const SETTLE_TIMEOUT: Nanos = 60_000 * NANOS_PER_MS;
/// How long after healing a recovery may still begin.
const LATE_RECOVERY_TIMEOUT: Nanos = 5000 * NANOS_PER_MS;

impl Cluster {
    pub(super) fn settle_splits(&mut self) {
        self.end_absence(None);
        if !self.quiet && self.now < self.plan.faults_for + LATE_RECOVERY_TIMEOUT {
            // The faults rarely leave a moment at which a quorum can be lost without any write.
            let groups = self.groups();
            if let Some(group) = groups.get(self.rng.index(groups.len())) {
                self.begin_recovery(*group);
            }
        }
        let serving = self.check_ranges_serve();
        self.quiet |= serving.is_ok();
        let settled = serving.and_then(|()| self.check_ranges_converged());
        if settled.is_err() && self.now < self.plan.faults_for + SETTLE_TIMEOUT {
            return self.queue.push(self.now + POLL_INTERVAL, Event::Splits(SplitEvent::Settle));
        }
        self.check_ranges();
        self.require(settled.and_then(|()| self.check_range_cuts()));
        self.run_final_checks();
    }

    fn check_ranges_serve(&self) -> CheckResult {
        if let Some(group) = self.splits.jobs.keys().chain(self.lifecycle.destroying.keys()).next()
        {
            return Err(format!("Recovery: the job for group {group} has not ended"));
        }
        if let Some(key) = self.unserved_key() {
            let group = self.splits.ledger.lock().owner(key);
            return Err(format!("Recovery: group {group} took no write after healing"));
        }
        self.unrepaired().into_iter().chain(self.membership_violations()).next().map_or(Ok(()), Err)
    }

    fn check_ranges_converged(&mut self) -> CheckResult {
        self.convergence_violations().into_iter().next().map_or(Ok(()), Err)?;
        let ledger = self.splits.ledger.lock();
        for host in self.nodes.iter_mut().filter_map(|node| node.host.as_mut()) {
            let node = host.view.node();
            if let Some(ticket) = host.pending.keys().next() {
                return Err(format!("One Answer: request {ticket} at node {node} got no reply"));
            }
            // The other checks see only replicas that run.
            let mut destroyed = self.splits.refused.iter().chain(&self.splits.abandoned);
            if let Some(group) = destroyed.find(|group| host.shard.has_stopped(**group)) {
                return Err(format!("The Dead Stay Dead: node {node} still hosts group {group}"));
            }
            for group in Vec::from_iter(host.shard.raft().groups()) {
                if host.digest(group) != Some(ledger.latest_digest(group)) {
                    return Err(format!(
                        "Writes Kept: node {node} lacks the latest state of group {group}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_range_cuts(&self) -> CheckResult {
        let mut ledger = self.splits.ledger.lock();
        for (at, cut) in &self.splits.cuts {
            ledger.counts().add(Count::Cuts);
            if let Some((key, groups)) = ledger.miscovered_key(cut) {
                let ms = at / NANOS_PER_MS;
                return Err(format!("Cut Covers Keys: at {ms} ms, key {key} is in {groups:?}"));
            }
        }
        Ok(())
    }
}
