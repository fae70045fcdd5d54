//! What a shard asks of all its parts: their deadlines, and to forget a destroyed replica.

use std::collections::BTreeMap;
use std::fmt::Debug;

use raft_core::{GroupId, NodeId, Storage, Tick};

use super::{Context, Shard};

/// The state of one feature of a shard. Its fields are private to the feature's directory.
///
/// To add one, give [`Shard`] a field and call the part from a phase of [`Shard::turn`]. The
/// compiler then asks for it in `for_each_part` below. If the part keeps callers, it must also give
/// them their outcomes in [`Shard::stop_replica`] or [`Shard::end`].
///
/// Derive `Debug`: the simulator searches that output for destroyed groups.
pub(super) trait Part: Debug {
    /// Whether a caller waits for the deadline. Timeouts and periodic duties may run a tick late.
    const IS_URGENT: bool = false;

    /// Returns when the part needs a turn, even without input.
    #[inline]
    fn next_deadline(&self, _ctx: &Context<impl Storage>) -> Option<Tick> {
        None
    }

    /// Drops the state of a replica that has stopped and is destroyed. With `is_gone`, its whole
    /// group is. Otherwise the shard may get a new replica with the same ID. It may also have had
    /// none. Entries that end by themselves, such as a timer that is skipped, may stay.
    fn forget(&mut self, _group: GroupId, _is_gone: bool) {}
}

/// Evaluates `$body` for each part of a shard, and returns an array of the results. The pattern
/// names every field, so a new one cannot be left out.
macro_rules! for_each_part {
    ($shard:expr, |$part:ident| $body:expr) => {
        for_each_part!(
            $shard, |$part| $body,
            parking, pipelines, deferred, sleepers,
            evaluations, staged, outcome_deadlines, stalls,
            leader_reads, follower_reads, leases,
            persistence,
            backlog, replays, digests, commit_latency, garbage,
            disk, snapshots, forwarding,
            mail, timers, deadlines, cuts,
            membership, repair, seeding, handovers, adoptions, reservations,
            leadership
        )
    };
    ($shard:expr, |$part:ident| $body:expr, $($field:ident),*) => {{
        let Shard {
            $($field,)*
            ctx: _,
            // These have no deadline, and keep nothing about a group from one turn to the next.
            budget: _, ready: _, replies: _, reply_buffer: _, immediate_reads: _,
            defragmentation: _, monitor: _,
        } = $shard;
        [$({
            let $part = $field;
            $body
        }),*]
    }};
}

/// Removes the entries of one group, without visiting the others.
pub(super) fn remove_group<T>(map: &mut BTreeMap<(GroupId, NodeId), T>, group: GroupId) {
    let of_group = (group, NodeId(0))..=(group, NodeId(u64::MAX));
    while let Some((&key, _)) = map.range(of_group.clone()).next() {
        map.remove(&key);
    }
}

/// Returns the earliest deadline. Unlike `flatten().min()`, it compiles to a few comparisons.
#[inline(always)]
pub(crate) fn earliest<T: Copy + Ord, const N: usize>(deadlines: [Option<T>; N]) -> Option<T> {
    deadlines.into_iter().fold(None, earlier)
}

#[inline(always)]
fn earlier<T: Copy + Ord>(first: Option<T>, second: Option<T>) -> Option<T> {
    match (first, second) {
        (Some(first), Some(second)) => Some(first.min(second)),
        _ => first.or(second),
    }
}

#[inline(always)]
fn urgent_deadline<P: Part>(part: &P, ctx: &Context<impl Storage>) -> Option<Tick> {
    if P::IS_URGENT { part.next_deadline(ctx) } else { None }
}

impl<S: Storage> Shard<S> {
    /// Returns the time of the next timer.
    pub(crate) fn next_deadline(&self) -> Option<Tick> {
        // These depend on more than one part.
        let mut next = earliest([
            self.repair.next_raft_deadline(&self.ctx),
            self.next_balance(),
            self.stalls.next_stall_check(&self.ctx, &self.leadership, &self.persistence),
            self.ctx.panics.has_caught().then_some(self.ctx.now),
            self.ctx
                .panics
                .next_deadline()
                .filter(|_| !self.ctx.failed)
                .map(|at| at.max(self.ctx.now)),
        ]);
        for_each_part!(self, |part| next = earlier(next, part.next_deadline(&self.ctx)));
        next
    }

    /// Like [`Shard::next_deadline`], for the deadlines that are [urgent](Part::IS_URGENT).
    pub(crate) fn next_urgent_deadline(&self) -> Option<Tick> {
        let mut next = self.ctx.panics.has_caught().then_some(self.ctx.now);
        for_each_part!(self, |part| next = earlier(next, urgent_deadline(part, &self.ctx)));
        next
    }

    /// Makes all parts [forget](Part::forget) a replica.
    pub(super) fn forget(&mut self, group: GroupId, is_gone: bool) {
        self.ctx.clear_fault(group);
        for_each_part!(self, |part| part.forget(group, is_gone));
    }

    /// Describes the state that still names a group, apart from its tombstone. Searching the
    /// `Debug` output is slow, but needs no list of containers that could be incomplete.
    #[cfg(any(test, feature = "planted-bugs"))]
    pub(super) fn state_naming(&self, group: GroupId) -> Vec<String> {
        let ctx = &self.ctx;
        let core = ctx.raft.replica(group).map(|_| group);
        let replica = ctx.replicas.get(group).map(|replica| replica.id);
        let mut states = vec![
            format!("Raft core {core:?}"),
            format!("Replica {replica:?}"),
            format!("{:?}", ctx.panics),
            format!("{:?}", ctx.faults),
        ];
        states.extend(for_each_part!(self, |part| format!("{part:?}")));
        let name = format!("{group:?}");
        states.retain(|state| state.contains(&name));
        // In a request, generation 0 stands for the current one, whose fences must stay.
        states.retain(|state| !state.starts_with("Pipelines") || ctx.reaches_no_group(group));
        states
    }
}
