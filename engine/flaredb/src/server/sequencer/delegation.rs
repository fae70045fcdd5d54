//! The runs that this core has sent to the sequencers of other nodes.
//!
//! Each has a number in one of the core's sessions, and its batch commits only if that number is
//! unused. So if the result is lost, a [fence](crate::kv::resend) returns the run's reply or
//! cancels the run, as for any forwarded write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;

use bytes::Bytes;
use engine::{NodeId, Op, Outcome, ProtocolContext};

use super::{Sequencer, Task};
use crate::kv::resend::Sequence;
use crate::plant::Plant;
use crate::server::job::{FenceJob, Job, LOST, is_changed};
use crate::state::sequencing::{Anchor, Header, Run, ScriptCost, ScriptUsage, Status, Waiter};
use crate::state::sessions::Lease;

/// The interval between checks for lost results and withdrawn runs, in microseconds.
const CHECK_INTERVAL: u64 = 100_000;
/// How long a result may take once there is a sign that it is lost.
const SUSPECT_TIMEOUT: u64 = 500_000;
/// How long it may take otherwise. A fence also fails the rest of its batch.
const TIMEOUT: u64 = 10_000_000;

#[derive(Debug)]
struct Delegation {
    node: NodeId,
    anchor: Anchor,
    lease: Lease,
    waiter: Weak<Waiter>,
    sent: u64,
    /// The messenger's generation when the run was sent.
    generation: u64,
    is_withdrawal_sent: bool,
}

#[derive(Debug, Default)]
pub(super) struct Delegations {
    pending: BTreeMap<Sequence, Delegation>,
    /// The number of runs so far.
    count: u64,
    checked: u64,
}

impl Sequencer {
    /// Sends a run to `node`. Returns `false` if it has not left this node.
    pub(super) fn delegate(
        &mut self,
        node: NodeId,
        anchor: Anchor,
        replica_sets: Option<u64>,
        run: &Run,
        waiter: &Weak<Waiter>,
        context: &ProtocolContext<'_>,
    ) -> bool {
        let Op::Write(entry) = &run.op else { return false };
        let (own, core, sent) = (context.view().node(), self.shard, context.unix_micros());
        // With a key of its own, the run's fence waits for no other batch.
        self.delegations.count += 1;
        let key = anchor.key(format!("{own}.{core}.{}", self.delegations.count).as_bytes());
        let lease = self.server.lease(core, key.clone(), own, context.unix_ms());
        let (sequence, generation) = (lease.sequence(), self.server.messenger().generation());
        let header =
            Header::Run { anchor, core, sequence, key: key.into(), shape: run.shape, replica_sets };
        let is_sent = self.server.send_to_node(node, header.encode(entry));
        if is_sent {
            let (waiter, is_withdrawal_sent) = (waiter.clone(), false);
            let delegation =
                Delegation { node, anchor, lease, waiter, sent, generation, is_withdrawal_sent };
            self.delegations.pending.insert(sequence, delegation);
        }
        is_sent
    }

    /// Handles a result. One that comes after the start of the fence is ignored.
    pub(super) fn end_delegation(
        &mut self,
        sequence: Sequence,
        status: Status,
        reply: Bytes,
        context: &mut ProtocolContext<'_>,
    ) {
        let Some(Delegation { mut lease, waiter, .. }) = self.delegations.pending.remove(&sequence)
        else {
            return;
        };
        if status == Status::Uncertain && !Plant::OrphanedBatchRestarted.is_enabled() {
            let fence = FenceJob::new(lease, LOST, context.unix_ms());
            return self.start_job(Job::Fence(Box::new(fence)), Task::Fence(waiter), context);
        }
        lease.note_reply(reply.len());
        drop(lease);
        self.jobs.send_acknowledgements(&self.server, context);
        let outcome = matches!(status, Status::Done | Status::Slow).then_some(Ok(reply));
        let cost = if status == Status::Slow { ScriptCost::Excessive } else { ScriptCost::Normal };
        self.settle(&waiter, outcome, ScriptUsage { slots: None, cost });
    }

    pub(super) fn finish_fence(&self, waiter: &Weak<Waiter>, outcome: Outcome) {
        let is_cancelled = outcome.as_ref().is_ok_and(|reply| is_changed(reply));
        self.settle(waiter, (!is_cancelled).then_some(outcome), ScriptUsage::default());
    }

    /// Tells the other sequencers whose clients have left. If that is lost, they serve the runs.
    fn send_withdrawals(&mut self) {
        let mut by_queue = BTreeMap::<_, BTreeSet<_>>::new();
        for (sequence, run) in &mut self.delegations.pending {
            if !run.is_withdrawal_sent && Waiter::has_left(&run.waiter) {
                run.is_withdrawal_sent = true;
                by_queue.entry((run.node, run.anchor)).or_default().insert(*sequence);
            }
        }
        for ((node, anchor), sequences) in by_queue {
            self.server.send_to_node(node, Header::Withdraw { anchor, sequences }.encode(&[]));
        }
    }

    /// Passes on withdrawals, and fences the runs whose results may be lost. Returns the
    /// microseconds until the next check.
    pub(super) fn check_delegations(&mut self, context: &mut ProtocolContext<'_>) -> Option<u64> {
        let (now, view) = (context.unix_micros(), context.view());
        let elapsed = now.abs_diff(self.delegations.checked);
        if self.delegations.pending.is_empty() {
            return None;
        } else if elapsed < CHECK_INTERVAL {
            return Some(CHECK_INTERVAL - elapsed);
        }
        self.delegations.checked = now;
        self.send_withdrawals();
        let (generation, table) = (self.server.messenger().generation(), self.server.slot_table());
        let lost = self.delegations.pending.iter().filter(|(_, it)| {
            // A connection may have broken and returned, or a frozen leader may have been replaced.
            let is_suspect = it.generation != generation
                || view.leader(table.group_of(it.anchor.slot())) != Some(it.node);
            let timeout = if is_suspect { SUSPECT_TIMEOUT } else { TIMEOUT };
            !view.is_connected(it.node) || now.abs_diff(it.sent) > timeout
        });
        for sequence in Vec::from_iter(lost.map(|(sequence, _)| *sequence)) {
            self.end_delegation(sequence, Status::Uncertain, Bytes::new(), context);
        }
        Some(CHECK_INTERVAL)
    }
}
