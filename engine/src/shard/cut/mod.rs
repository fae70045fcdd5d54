//! Consistent cuts: one log index per group, all current at one instant.
//!
//! `coordinator` runs the rounds. This file is a shard's part in them: it holds back writes between
//! `Pause` and `Resume`, and keeps the logs that the cut needs. `export` serves those logs.

mod coordinator;
mod export;
mod search;

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_core::{GroupId, Index, LogId, Role, Storage, Term, Tick};

use self::coordinator::Coordinator;
pub(super) use self::coordinator::is_cut_ticket;
use super::disk::DiskMachines;
use super::replicas::replica::Replica;
use super::{Context, Effects, Part, Shard, earliest};
use crate::api::cut::{LeaderReport, ReplicaReport};
use crate::api::reply::ReplyTo;
use crate::api::request::RequestError;
use crate::plant::Plant;

/// A pin ends this long after its last renewal, in election timeouts.
const PIN_TIMEOUTS: u64 = 60;
/// Pins delay snapshots until the shard has applied this many times the log that triggers one.
const PIN_LOG_FACTOR: u64 = 16;

/// A period without new proposals, on behalf of one cut.
#[derive(Debug)]
struct Pause {
    until: Tick,
    /// The coordinator's request, until the groups in `busy` have applied their last proposal.
    waiter: Option<ReplyTo>,
    busy: Vec<GroupId>,
    /// Where each group that this shard leads stood when the coordinator got its reply.
    positions: BTreeMap<GroupId, LogId>,
}

/// The state of a shard's cuts, by cut ID. Empty while there are none.
#[derive(Debug, Default)]
pub(super) struct Cuts {
    pauses: BTreeMap<u64, Pause>,
    /// When each pin expires.
    pins: BTreeMap<u64, Tick>,
    /// The bytes of log that pins may still retain. Snapshots are delayed while this is not zero.
    log_budget: u64,
    /// The snapshot before the newest, of the groups that took one while pinned.
    older_snapshots: BTreeMap<GroupId, Index>,
    coordinator: Coordinator,
}

impl Cuts {
    pub(super) fn is_paused(&self) -> bool {
        !self.pauses.is_empty()
    }

    /// Counts applied log. Returns whether a snapshot that it makes due must be delayed.
    pub(super) fn retains(&mut self, bytes: u64) -> bool {
        // `advance_cuts` takes the last byte, because it must schedule the delayed snapshots then.
        self.log_budget = self.log_budget.saturating_sub(bytes).max(self.log_budget.min(1));
        self.delays_snapshots()
    }

    /// A group has taken a snapshot. It still has the `older` one, and the log after that.
    pub(super) fn snapshot_replaced(&mut self, group: GroupId, older: Index) {
        if !self.pins.is_empty() {
            self.older_snapshots.insert(group, older);
        }
    }

    /// Whether a pin keeps the logs from being compacted.
    pub(super) fn delays_snapshots(&self) -> bool {
        self.log_budget > 0
    }

    pub(super) fn renew_pin(&mut self, ctx: &Context<impl Storage>, cut: u64, keep: bool) {
        let until = if keep { ctx.after_timeouts(PIN_TIMEOUTS) } else { ctx.now };
        // A late renewal must not revive a pin that was released in this turn.
        if let Some(pin) = self.pins.get_mut(&cut).filter(|pin| **pin > ctx.now) {
            *pin = until;
        }
    }
}

impl Part for Cuts {
    const IS_URGENT: bool = true;

    #[inline]
    fn next_deadline(&self, ctx: &Context<impl Storage>) -> Option<Tick> {
        let mut next = self.coordinator.next_deadline();
        if !self.pauses.is_empty() || !self.pins.is_empty() {
            let pauses = self.pauses.values().map(|pause| pause.until).min();
            next = earliest([pauses, self.pins.values().copied().min(), next]);
        }
        next.map(|at| at.max(ctx.now))
    }

    fn forget(&mut self, group: GroupId, _: bool) {
        self.older_snapshots.remove(&group);
    }
}

impl Replica {
    /// Whether this leader has applied an entry of its term, and so all those of earlier terms.
    pub(super) fn is_established(&self) -> bool {
        self.applied.term == self.newest.term
    }

    /// Whether this leader is established and has applied all that it has proposed.
    pub(super) fn is_drained(&self) -> bool {
        self.is_established() && self.applied.index >= self.newest.index
    }
}

impl<S: Storage> Shard<S> {
    pub(super) fn pause(&mut self, cut: u64, ticks: u64, to: ReplyTo, io: &mut impl Effects) {
        self.end_pause(cut, io);
        // Parked writes must not time out.
        let until =
            Tick(self.ctx.now.0 + ticks.min(self.ctx.limits.leaderless_wait_ticks / 2).max(2));
        let busy = self
            .ctx
            .replicas
            .iter()
            .filter(|r| has_proposals(&self.disk, r))
            .map(|r| r.id)
            .collect();
        let pause = Pause { until, waiter: Some(to), busy, positions: BTreeMap::new() };
        self.cuts.pauses.insert(cut, pause);
        // The pin of a reader that hangs must not leave all later cuts without a budget.
        if self.cuts.log_budget == 0 {
            self.cuts.log_budget =
                self.ctx.limits.snapshot_log_bytes.saturating_mul(PIN_LOG_FACTOR);
        }
        self.cuts.pins.insert(cut, self.ctx.after_timeouts(PIN_TIMEOUTS));
    }

    /// Ends a pause. Returns the report if the pause has lasted since it was acknowledged.
    pub(super) fn resume(&mut self, cut: u64, io: &mut impl Effects) -> Option<Bytes> {
        let pause = self.cuts.pauses.get(&cut).filter(|pause| pause.waiter.is_none());
        // A group that was stalled may have applied entries since, and acknowledged them.
        let report = pause.map(|pause| {
            self.report_replicas(|r| {
                pause.positions.get(&r.id).copied().filter(|at| *at == r.applied)
            })
        });
        self.end_pause(cut, io);
        report
    }

    fn end_pause(&mut self, cut: u64, io: &mut impl Effects) {
        let Some(pause) = self.cuts.pauses.remove(&cut) else { return };
        if let Some(waiter) = pause.waiter {
            self.reply(waiter, Err(RequestError::NoLeader), io);
        }
        if !self.cuts.is_paused() {
            self.parking.groups().into_iter().for_each(|group| self.unpark(group, io));
        }
    }

    /// Reports the running replicas. One counts as the leader if it leads in the term of its
    /// `position`. The child of a split is reported in term 0 by its parent, and while it waits for
    /// its state, so that no cut omits its keys.
    pub(super) fn report_replicas(&self, position: impl Fn(&Replica) -> Option<LogId>) -> Bytes {
        let required = |group| {
            let report = ReplicaReport { group, term: Term(0), leader: None };
            (!Plant::CutOmitsWaitingChild.is_enabled()).then_some(report)
        };
        let children = self
            .handovers
            .accepted_children(&self.ctx, &self.disk)
            .filter(|_| !Plant::CutOmitsSilentChild.is_enabled());
        let replicas = self.ctx.replicas.iter().filter_map(|replica| {
            if replica.stopped {
                return required(replica.id)
                    .filter(|_| self.membership.awaits_first_state(&self.ctx, replica.id));
            }
            let core = self.ctx.raft.replica(replica.id)?;
            let leads = |at: &LogId| {
                // Other groups may already have the mail of a partly applied entry.
                core.role() == Role::Leader
                    && core.term() == at.term
                    && !self.backlog.is_within_entry(replica.id, at.index)
            };
            let leader = position(replica).filter(leads).map(|at| LeaderReport {
                index: at.index,
                is_settled: self.ctx.panics.query(replica.id, || replica.machine.is_settled())
                    == Some(true),
                voters: [core.conf().voters.clone(), core.conf().voters_outgoing.clone()],
            });
            Some(ReplicaReport { group: replica.id, term: core.term(), leader })
        });
        ReplicaReport::encode_all(replicas.chain(children.filter_map(required)))
    }

    /// Acknowledges the pauses that have drained, and ends the pauses and pins that have expired.
    pub(super) fn advance_cuts(&mut self, io: &mut impl Effects) {
        self.advance_coordinator(io);
        if self.cuts.pins.is_empty() && self.cuts.pauses.is_empty() {
            return;
        }
        let now = self.ctx.now;
        for cut in Vec::from_iter(self.cuts.pauses.keys().copied()) {
            if self.cuts.pauses[&cut].until <= now {
                self.end_pause(cut, io);
            } else if let Some(waiter) = self.finish_draining(cut, io) {
                self.reply(waiter, Ok(Bytes::new()), io);
            }
        }
        self.cuts.pins.retain(|_, until| *until > now);
        if self.cuts.pins.is_empty() {
            self.cuts.older_snapshots.clear();
        }
        let must_compact =
            self.cuts.pins.is_empty() || self.cuts.log_budget == 1 || self.persistence.is_stuck();
        if must_compact && std::mem::take(&mut self.cuts.log_budget) > 0 {
            self.snapshots.want_overdue(&self.ctx);
        }
    }

    /// Records the positions of a pause and returns its waiter, once no proposal is in flight.
    /// Proposals that wait for full disks or a quorum do not count: they are not acknowledged.
    fn finish_draining(&mut self, cut: u64, io: &mut impl Effects) -> Option<ReplyTo> {
        let mut pause = self.cuts.pauses.remove(&cut)?;
        let is_full = self.persistence.is_full(self.ctx.now);
        pause.busy.retain(|group| {
            let is_busy =
                self.ctx.replicas.get(*group).is_some_and(|r| has_proposals(&self.disk, r));
            let mut is_stalled = || {
                self.stalls.waits_for_full_disks(&self.ctx, &self.leadership, *group)
                    || self.stalls.commit_stall(&self.ctx, *group).is_some()
            };
            is_busy && !is_full && !is_stalled()
        });
        let waiter = pause.waiter.take_if(|_| pause.busy.is_empty());
        if waiter.is_some() {
            let leaders = self.ctx.replicas.iter().filter(|r| r.leading && r.is_established());
            let leaders = leaders.filter(|replica| !self.disk.is_applying(replica.id));
            pause.positions = leaders.map(|replica| (replica.id, replica.applied)).collect();
            if self.ctx.is_on_disk {
                // A follower's state is not after the cut, and its log leads there.
                let running =
                    Vec::from_iter(self.ctx.replicas.iter().filter(|r| !r.stopped).map(|r| r.id));
                running.into_iter().for_each(|group| {
                    self.disk.pin_state(&mut self.ctx, &mut self.snapshots, group, io)
                });
            }
        }
        self.cuts.pauses.insert(cut, pause);
        waiter
    }

    /// The shard stops: gives every request about a cut its outcome.
    pub(super) fn end_cuts(&mut self, io: &mut impl Effects) {
        let Cuts { pauses, coordinator, .. } = std::mem::take(&mut self.cuts);
        let waiters = pauses.into_values().filter_map(|pause| pause.waiter);
        for waiter in waiters.chain(coordinator.into_callers()) {
            self.reply(waiter, Err(RequestError::Stopped), io);
        }
    }
}

/// Whether a replica leads, and its state lacks entries that it has proposed.
fn has_proposals(disk: &DiskMachines, replica: &Replica) -> bool {
    replica.leading && (!replica.is_drained() || disk.is_applying(replica.id))
}
