//! The turns of a shard, in which it acts on its input.
//!
//! A *short turn* only polls Raft once and carries out that output. A crowded shard runs one after
//! every few inputs, while their groups are still in the CPU cache.

use multi_raft::MultiReady;
use raft_core::Storage;

use super::{Effects, Shard};
use crate::api::slice::Slice;

/// Maximum Raft polls per turn. One poll can make more work ready: applying releases reads.
const POLLS_PER_TURN: usize = 4;
/// Short turns stop until the next full turn once they have applied this many bytes. Nothing is
/// sent meanwhile, so a backlog must not delay heartbeats.
const SHORT_TURN_BYTES: usize = 1 << 20;

impl<S: Storage> Shard<S> {
    /// Runs one turn and passes its effects to `io`. Returns whether more work is ready.
    pub(crate) fn turn(&mut self, io: &mut impl Effects) -> bool {
        if self.failed {
            return false;
        }
        self.metrics.loop_iterations().add(1);
        self.read_reply_bytes = 0;
        self.immediate_reads.renew_budget();
        self.slice = Slice::Unlimited;
        if !self.prepare_poll(io) {
            return false;
        }
        if self.uses_leases() {
            self.advance_leases();
        }
        self.campaign_in_children();
        self.destroy_refused_children(io);
        self.advance_forwarding(io);
        self.evaluate(io);
        self.request_read_indexes(io);
        let mut more = (0..POLLS_PER_TURN).all(|_| self.is_overdue() || self.poll(io));
        self.short_turn_bytes = 0;
        more |= self.advance_follower_reads(io);
        self.settle_forwarded(io);
        // Writes that a pause has held back are proposed in the next turn.
        let was_paused = self.cuts.is_paused();
        self.advance_cuts(io);
        more |= was_paused && !self.cuts.is_paused();
        more |= self.advance_staging(io);
        self.report_disk_space(io);
        self.watch_replays();
        self.recover_from_failures(io);
        more |= self.drop_unwanted(io);
        more |= self.take_snapshots(io) | self.snapshots.free_retired() | self.free_garbage();
        more |= self.defragmentation.is_some() && self.defragment();
        self.expire(io);
        self.expire_deferred(io);
        self.expire_stalled(io);
        self.expire_uncommitted(io);
        self.expire_fences();
        self.repeat_queries();
        self.transfer_lagging_leaders();
        self.balance_leaders();
        self.flush_control(io);
        more || !self.reads_open.is_empty()
            || self.has_backlog()
            || self.raft.has_ready() && !self.is_founding()
            || self.has_evaluation_ready()
            || self.next_forwarding().is_some_and(|at| at <= self.now)
    }

    /// Frees the lists that turns reuse. Call it between turns.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.ready = None;
        self.leases.shrink_to_fit();
    }

    /// Whether the latest slice is spent, so that the host should send the output now.
    pub(crate) fn is_overdue(&self) -> bool {
        self.slice.is_spent()
    }

    /// Whether short turns pay: the inputs concern different groups, whose state would leave the
    /// CPU cache before a full turn. They share the last full turn's budget for read replies.
    pub(crate) fn prefers_short_turns(&self) -> bool {
        self.raft.is_crowded()
            && !self.is_overdue()
            && self.short_turn_bytes < SHORT_TURN_BYTES
            && self.read_reply_bytes <= self.limits.read_reply_bytes_max / 2
    }

    /// Runs a short turn. A full turn must follow, for scripts, snapshots, timeouts and any
    /// remaining output. With leases, advance the time first, as for a full turn.
    pub(crate) fn short_turn(&mut self, io: &mut impl Effects) {
        if self.failed || !self.prepare_poll(io) {
            return;
        }
        // A read must be registered before a write that was proposed after it is applied.
        self.request_read_indexes(io);
        self.poll(io);
    }

    /// Does what must precede any output of Raft. Returns false if the WAL has failed.
    fn prepare_poll(&mut self, io: &mut impl Effects) -> bool {
        self.stop_panicked(io);
        self.settle_acks(io);
        if !self.persist_backlog(io) {
            self.fail(io);
            return false;
        }
        self.advance_repair(io);
        true
    }

    /// Polls Raft and carries out its output. Returns false if there was none or the WAL failed.
    #[inline]
    fn poll(&mut self, io: &mut impl Effects) -> bool {
        if self.is_founding() || !self.raft.has_ready() {
            return false;
        }
        let mut ready = self.ready.take().unwrap_or_default();
        let has_output = self.raft.poll_ready(&mut ready) && self.carry_out(&mut ready, io);
        self.ready = Some(ready);
        has_output
    }

    /// Returns false if the WAL has failed.
    #[inline(never)]
    fn carry_out(&mut self, ready: &mut MultiReady, io: &mut impl Effects) -> bool {
        self.send(ready, io);
        if self.uses_leases() {
            self.report_receipts(ready);
        }
        self.mark_successors(ready, io);
        if !ready.snapshots.is_empty() {
            self.install_snapshots(ready, io);
        }
        if !self.persist(ready, io) {
            self.fail(io);
            return false;
        }
        if !ready.committed_entries.is_empty() || !ready.reads.is_empty() {
            self.slice = self.limits.slice.start();
        }
        self.apply_timed(ready, io);
        self.observe(ready, io);
        self.settle_reads(ready, io);
        self.note_overrun();
        self.stop_panicked(io);
        true
    }

    #[inline(never)]
    fn send(&mut self, ready: &mut MultiReady, io: &mut impl Effects) {
        for (to, message) in ready.nodes.drain(..) {
            self.metrics.coalesced_heartbeats_sent().add(1);
            io.send_to_node(to, message);
        }
        for (to, message) in ready.peer_shards.drain(..) {
            self.metrics.coalesced_heartbeats_sent().add(1);
            io.send_to_shard(to, message);
        }
        if self.disk.is_enabled() {
            self.withhold_snapshots(ready, io);
        }
        for batch in &mut ready.messages {
            self.metrics.messages_sent.add(batch.messages.len() as u64);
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
            self.hold_pending_reads(group);
            self.drop_backlog(group, io);
            // Fails only for an unknown group, which is reported below.
            let _ = self.raft.pause_apply(group, false);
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
