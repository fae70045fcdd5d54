//! Polls the Raft cores and carries out their output.

use multi_raft::MultiReady;
use raft_core::Storage;

use crate::shard::{Effects, Shard};

impl<S: Storage> Shard<S> {
    /// Polls Raft and carries out its output. Returns false if there was none or the WAL failed.
    #[inline]
    pub(in crate::shard) fn poll(&mut self, io: &mut impl Effects) -> bool {
        if self.repair.is_founding() || !self.ctx.raft.has_ready() {
            return false;
        }
        let mut ready = self.ready.take().unwrap_or_default();
        let has_output = self.ctx.raft.poll_ready(&mut ready) && self.carry_out(&mut ready, io);
        self.ready = Some(ready);
        has_output
    }

    /// Returns false if the WAL has failed.
    ///
    /// The messages of a poll need none of its writes, so they go first. A snapshot resets its log
    /// before that is appended to. Entries are applied before the events are handled, so that the
    /// handlers see only the writes that are still pending.
    #[inline(never)]
    fn carry_out(&mut self, ready: &mut MultiReady, io: &mut impl Effects) -> bool {
        self.send(ready, io);
        if self.ctx.uses_leases() {
            self.leases.report_receipts(&self.ctx, &mut self.forwarding, ready);
        }
        self.mark_successors(ready, io);
        if !ready.snapshots.is_empty() {
            self.install_snapshots(ready, io);
        }
        if !self.persistence.append(&self.ctx, ready, io) {
            self.fail(io);
            return false;
        }
        if !ready.committed_entries.is_empty() || !ready.reads.is_empty() {
            self.budget.slice = self.ctx.limits.slice.start();
        }
        self.apply_timed(ready, io);
        self.observe(ready, io);
        self.settle_reads(ready, io);
        self.backlog.note_overrun(&self.ctx, &self.budget);
        self.stop_panicked(io);
        true
    }

    #[inline(never)]
    fn send(&mut self, ready: &mut MultiReady, io: &mut impl Effects) {
        for (to, message) in ready.nodes.drain(..) {
            self.ctx.metrics.coalesced_heartbeats_sent.add(1);
            io.send_to_node(to, message);
        }
        for (to, message) in ready.peer_shards.drain(..) {
            self.ctx.metrics.coalesced_heartbeats_sent.add(1);
            io.send_to_shard(to, message);
        }
        if self.ctx.is_on_disk {
            self.withhold_snapshots(ready, io);
        }
        for batch in &mut ready.messages {
            self.ctx.metrics.messages_sent.add(batch.messages.len() as u64);
            for (group, message) in &batch.messages {
                io.send(batch.to, *group, message);
            }
            // The messages share entries with the log.
            batch.messages.clear();
        }
    }

    /// Installs the snapshots that the cores accepted. If one is not staged, its replica stops: the
    /// state that depends on it is neither persisted nor reported as persisted.
    #[cold]
    fn install_snapshots(&mut self, ready: &mut MultiReady, io: &mut impl Effects) {
        for (group, snapshot) in ready.snapshots.drain(..) {
            self.pipelines.hold_pending_reads(&mut self.ctx, group);
            self.drop_backlog(group, io);
            // Fails only for an unknown group, which is reported below.
            let _ = self.ctx.raft.pause_apply(group, false);
            if self.install_snapshot(group, &snapshot, io) {
                self.persistence.restart(group, snapshot.last);
                continue;
            }
            let last = snapshot.last;
            tracing::error!(%group, %last, "replica stopped: the snapshot to install is missing");
            self.stop_faulted(group, "the snapshot to install is missing", io);
            ready.hard_states.retain(|(of, _)| *of != group);
            ready.entries_to_persist.retain(|(of, _)| *of != group);
        }
    }
}
