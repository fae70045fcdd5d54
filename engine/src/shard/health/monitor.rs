//! Runs the shard's health monitor, whose penalties the leader balancer follows.

use std::time::Duration;

use multi_raft::PeerShard;
use net::Impairment;
use net::health::{LinkId, Monitor, Penalty, Segments};
use raft_core::Storage;

use crate::shard::{Effects, Shard};

impl<S: Storage> Shard<S> {
    pub(crate) fn monitor(&self) -> &Monitor {
        &self.monitor
    }

    pub(crate) fn monitor_mut(&mut self) -> &mut Monitor {
        &mut self.monitor
    }

    /// Runs a check of the monitor and publishes its result. Returns the reports to send.
    pub(crate) fn check_health(
        &mut self,
        now: Duration,
        segments: impl Fn(LinkId) -> Option<Segments>,
    ) -> Vec<(LinkId, Vec<u8>)> {
        // A replay ends by itself, and its replica declines transfers until then.
        let lags = |group| !self.replays.contains(group) && self.is_lagging(group);
        let is_lagging = self.backlog.groups().any(lags);
        self.leadership.balance_request_rates(&mut self.ctx, &self.monitor, now);
        let reports = self.monitor.check(now, is_lagging, self.leadership.request_rate(), segments);
        self.ctx.view.note_conditions(self.ctx.index, self.monitor.conditions(self.ctx.node));
        self.ctx.metrics.impaired.set(self.monitor.impairment().is_some().into());
        self.leases.update_obstacle(&self.ctx, &self.monitor);
        reports
    }

    /// Call it after [`Shard::check_health`].
    pub(crate) fn react_to_disk_health(&mut self, io: &mut impl Effects) {
        if self.monitor.impairment() == Some(Impairment::StalledDisk) {
            // Only durable entries are applied, so these callers can learn more from a new leader.
            for group in self.deferred.groups() {
                if self.ctx.replicas.get(group).is_some_and(|replica| !replica.leading) {
                    self.fail_deferred(group, io);
                }
            }
        } else if self.monitor.wants_disk_probe() && !self.persistence.is_stuck() {
            self.probe_disk(io);
        }
    }
}

pub(in crate::shard) fn penalty_of(monitor: &Monitor, peer: PeerShard) -> Penalty {
    monitor.penalty_of((peer.node(), peer.shard()))
}
