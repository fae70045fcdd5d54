//! The turns of a shard, in which it acts on its input.
//!
//! A *short turn* only polls Raft once and carries out that output. A crowded shard runs one after
//! every few inputs, while their groups are still in the CPU cache.

use raft_core::Storage;

use super::{Effects, Part, Shard};
use crate::api::slice::Slice;

/// Maximum Raft polls per turn. One poll can make more work ready: applying releases reads.
const POLLS_PER_TURN: usize = 4;
/// Short turns stop until the next full turn once they have applied this many bytes. Nothing is
/// sent meanwhile, so a backlog must not delay heartbeats.
const SHORT_TURN_BYTES: usize = 1 << 20;

/// The work that a shard has done since it last sent its output. Entries and reads share it.
#[derive(Debug)]
pub(super) struct Budget {
    /// What remains of the latest slice.
    pub(super) slice: Slice,
    /// Bytes of read replies in this turn.
    pub(super) read_reply_bytes: usize,
    /// Bytes of entries applied since the polls of the last full turn.
    pub(super) short_turn_bytes: usize,
}

impl Budget {
    pub(super) fn new() -> Self {
        Self { slice: Slice::Unlimited, read_reply_bytes: 0, short_turn_bytes: 0 }
    }
}

impl<S: Storage> Shard<S> {
    /// Runs one turn and passes its effects to `io`. Returns whether more work is ready.
    ///
    /// The input since the last turn has already reached the Raft cores and the queues of the
    /// parts. The comments on the phases explain their order.
    pub(crate) fn turn(&mut self, io: &mut impl Effects) -> bool {
        if self.ctx.failed {
            return false;
        }
        self.ctx.metrics.loop_iterations.add(1);
        self.renew_budgets();
        if !self.prepare_poll(io) {
            return false;
        }
        self.feed_raft(io);
        let mut more = self.run_raft(io);
        more |= self.continue_waiting(io);
        more |= self.maintain_state(io);
        self.expire_timeouts(io);
        self.place_leaders(io);
        more || self.has_work()
    }

    /// Runs a short turn. A full turn must follow, for scripts, snapshots, timeouts and any
    /// remaining output. With leases, advance the time first, as for a full turn.
    pub(crate) fn short_turn(&mut self, io: &mut impl Effects) {
        if self.ctx.failed || !self.prepare_poll(io) {
            return;
        }
        // A read must be registered before a write that was proposed after it is applied.
        self.request_read_indexes(io);
        self.poll(io);
    }

    #[inline(always)]
    fn renew_budgets(&mut self) {
        self.budget.read_reply_bytes = 0;
        self.budget.slice = Slice::Unlimited;
        self.immediate_reads.renew_budget();
    }

    /// Phase 1: stops the replicas that must not act, and retries the appends that waited for
    /// space. It precedes any output of Raft, so that such a replica sends nothing and new appends
    /// follow the old ones. Returns false if the WAL has failed.
    fn prepare_poll(&mut self, io: &mut impl Effects) -> bool {
        self.stop_panicked(io);
        self.settle_acks(io);
        if !self.persistence.append_backlog(io) {
            self.fail(io);
            return false;
        }
        self.advance_repair(io);
        true
    }

    /// Phase 2: gives Raft the input that has waited for the turn, so that the polls carry it out
    /// at once. Leases come first, because the reads depend on them. The reads come last, because
    /// forwarding and evaluation add some, and each group confirms all of its reads together.
    #[inline(always)]
    fn feed_raft(&mut self, io: &mut impl Effects) {
        if self.ctx.uses_leases() {
            self.advance_leases();
        }
        self.adoptions.campaign_in_children(&mut self.ctx);
        self.destroy_refused_children(io);
        self.advance_forwarding(io);
        self.evaluate(io);
        self.request_read_indexes(io);
    }

    /// Phase 3: sends, persists, applies, and serves the leader's reads. Returns whether it has
    /// stopped before Raft ran out of output.
    #[inline(always)]
    fn run_raft(&mut self, io: &mut impl Effects) -> bool {
        let more = (0..POLLS_PER_TURN).all(|_| self.is_overdue() || self.poll(io));
        self.budget.short_turn_bytes = 0;
        more
    }

    /// Phase 4: continues the requests that waited for the entries that were just applied. Returns
    /// whether more are ready.
    #[inline(always)]
    fn continue_waiting(&mut self, io: &mut impl Effects) -> bool {
        let mut more = self.advance_follower_reads(io);
        self.settle_forwarded(io);
        // Writes that a pause has held back are proposed in the next turn.
        let was_paused = self.cuts.is_paused();
        self.advance_cuts(io);
        more |= was_paused && !self.cuts.is_paused();
        more | self.advance_staging(io)
    }

    /// Phase 5: takes one step of each background task. It follows the polls, so that a snapshot
    /// includes the latest entries, and a received one has had its chance to be accepted. Returns
    /// whether more steps are ready.
    #[inline(always)]
    fn maintain_state(&mut self, io: &mut impl Effects) -> bool {
        self.persistence.report_disk_space(&self.ctx, &self.disk, io);
        self.replays.watch(&self.ctx);
        self.recover_from_failures(io);
        let mut more = self.drop_unwanted(io);
        more |= self.take_snapshots(io)
            | self.garbage.free_retired()
            | self.garbage.free_some(&mut self.ctx);
        more |= self.defragmentation.is_running() && self.defragmentation.step(&mut self.ctx);
        more
    }

    /// Phase 6: fails the parked, pending and deferred requests that have timed out, and runs the
    /// other timers. It follows the phases that complete them, so that an outcome of this turn
    /// takes precedence.
    #[inline(always)]
    fn expire_timeouts(&mut self, io: &mut impl Effects) {
        self.wake_sleepers(self.ctx.now, io);
        self.expire_parked(io);
        self.expire_writes(io);
        self.expire_deferred(io);
        self.expire_stalled(io);
        self.expire_uncommitted(io);
        self.pipelines.expire(&self.ctx);
        self.seeding.expire_claims(&self.ctx);
        self.repeat_queries();
    }

    /// Phase 7: starts leadership transfers, and sends the control messages of the whole turn. It
    /// is last, so that the load report has this turn's elections and disk space.
    #[inline(always)]
    fn place_leaders(&mut self, io: &mut impl Effects) {
        self.transfer_lagging_leaders();
        self.balance_leaders();
        self.membership.flush_control(io);
    }

    /// Whether work remains for the next turn, or for [`Shard::run_backlog`].
    #[inline(always)]
    fn has_work(&self) -> bool {
        self.leader_reads.has_open()
            || self.has_backlog()
            || self.ctx.raft.has_ready() && !self.repair.is_founding()
            || self.evaluations.has_ready(&self.ctx, &self.cuts, &self.staged, &self.disk)
            || self.forwarding.next_deadline(&self.ctx).is_some_and(|at| at <= self.ctx.now)
    }

    /// Frees the lists that turns reuse. Call it between turns.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.ready = None;
        self.leases.shrink_to_fit();
        self.forwarding.shrink_to_fit();
    }

    /// Whether the latest slice is spent, so that the host should send the output now.
    pub(crate) fn is_overdue(&self) -> bool {
        self.budget.slice.is_spent()
    }

    /// Whether short turns pay: the inputs concern different groups, whose state would leave the
    /// CPU cache before a full turn. They share the last full turn's budget for read replies.
    pub(crate) fn prefers_short_turns(&self) -> bool {
        self.ctx.raft.is_crowded()
            && !self.is_overdue()
            && self.budget.short_turn_bytes < SHORT_TURN_BYTES
            && self.budget.read_reply_bytes <= self.ctx.limits.read_reply_bytes_max / 2
    }
}
