//! Gives the shard's health monitor its measurements, and carries its reports.

use std::time::{Duration, Instant};

use multi_raft::PeerShard;

use super::Host;

impl Host {
    fn uptime(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.work.timings.begun)
    }

    pub(super) fn note_disk_progress(&mut self, durable: u64, now: Instant) {
        let uptime = self.uptime(now);
        self.shard.monitor_mut().disk().durable(durable, uptime);
    }

    /// Call it after the completions have been reaped.
    #[inline]
    pub(super) fn watch_health(&mut self, now: Instant) {
        let uptime = self.uptime(now);
        if self.shard.monitor().is_due(uptime) {
            self.check_health(uptime);
        }
    }

    #[cold]
    fn check_health(&mut self, uptime: Duration) {
        if self.wal.in_flight() == 0 || self.wal.awaits_space() {
            self.shard.monitor_mut().disk().cancel();
        }
        let segments = |id| self.peers.segments(id, &self.sockets);
        for (id, report) in self.shard.check_health(uptime, segments) {
            self.peers.push_report(id, report);
        }
        self.with_shard(|shard, io| shard.react_to_disk_health(io));
        self.peers.check_paths(self.shard.monitor(), &self.view, &mut self.sockets);
        self.free_buffers_if_idle();
    }

    /// Buffers keep the size of their largest burst, such as the first elections of all groups.
    fn free_buffers_if_idle(&mut self) {
        let output = (self.metrics.messages_sent.read(), self.metrics.client_bytes_out.read());
        if std::mem::replace(&mut self.work.output_at_last_check, output) == output {
            self.shard.shrink_to_fit();
            self.peers.shrink_to_fit();
            self.sockets.shrink_to_fit();
        }
    }

    /// Starts timing the pending WAL writes. The work since `began` was not time of the disk.
    #[inline]
    pub(super) fn time_disk(&mut self, began: Instant, now: Option<Instant>) {
        let appended = self.work.timings.appended;
        if appended > self.wal.durable().0 {
            let now = now.unwrap_or_else(Instant::now);
            let timer = self.shard.monitor_mut().disk();
            if timer.is_timing() {
                timer.worked(now.saturating_duration_since(began));
            } else {
                let uptime = self.uptime(now);
                self.shard.monitor_mut().disk().submitted(appended, uptime);
            }
        }
    }

    /// Runs a slice of the shard's backlog, which is not time of the disk either.
    pub(super) fn run_backlog(&mut self) {
        let began = Instant::now();
        self.with_shard(|shard, io| shard.run_backlog(io));
        self.shard.monitor_mut().disk().worked(began.elapsed());
    }

    pub(super) fn next_health_check(&self) -> Option<Instant> {
        Some(self.work.timings.begun + self.shard.monitor().next_deadline()?)
    }

    pub(super) fn receive_health_report(&mut self, from: PeerShard, report: &[u8]) {
        let uptime = self.uptime(self.work.now);
        if !self.shard.monitor_mut().receive((from.node(), from.shard()), report, uptime) {
            self.metrics.peers_refused.add(1);
        }
    }
}
