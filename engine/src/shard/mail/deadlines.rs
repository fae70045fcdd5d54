//! Proposes a state machine's deadline command when the leader's wall clock reaches its deadline.
//!
//! Nothing here is durable. A leader asks the state machine after each applied batch, and its first
//! one is the no-op of its term. Groups without a deadline have no entry.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{GroupId, Storage, Tick};

use super::{MailPacket, UNTRACKED};
use crate::shard::{Context, Part};

/// The minimum interval between the commands of one group, in milliseconds.
const INTERVAL_MIN_MS: u64 = 10;
/// A command is repeated after this time if nothing has been applied since, in milliseconds.
const RETRY_MS: u64 = 1000;

/// When to ask the state machines again, in Unix milliseconds. An entry may be too early or belong
/// to a group that is no longer led here, so it is checked when it is due.
#[derive(Debug, Default)]
pub(in crate::shard) struct Deadlines {
    /// The group is `None` once it is destroyed.
    by_time: BTreeSet<(u64, Option<GroupId>)>,
    by_group: BTreeMap<GroupId, u64>,
}

impl Deadlines {
    /// Schedules a check of `group` at `at` or earlier.
    fn schedule(&mut self, group: GroupId, at: u64) {
        let scheduled = self.by_group.entry(group).or_insert(u64::MAX);
        if at < *scheduled {
            self.by_time.remove(&(*scheduled, Some(group)));
            self.by_time.insert((at, Some(group)));
            *scheduled = at;
        }
    }

    fn take_due(&mut self, unix_ms: u64) -> Option<GroupId> {
        loop {
            self.by_time.first().filter(|(at, _)| *at <= unix_ms)?;
            if let Some((_, Some(group))) = self.by_time.pop_first() {
                self.by_group.remove(&group);
                return Some(group);
            }
        }
    }

    /// Schedules the deadline of a group that this shard leads.
    pub(in crate::shard) fn schedule_deadline(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        at: u64,
    ) {
        self.schedule(group, at.max(ctx.unix_ms + INTERVAL_MIN_MS));
    }

    /// Takes the next deadline command that is due.
    pub(super) fn take_packet(&mut self, ctx: &Context<impl Storage>) -> Option<MailPacket> {
        let unix_ms = ctx.unix_ms;
        loop {
            let group = self.take_due(unix_ms)?;
            let Some(at) = ctx.ask_leader(group, |it| it.next_deadline()) else { continue };
            if at > unix_ms {
                self.schedule(group, at);
            } else if let Some(command) = ctx.ask_leader(group, |it| it.deadline_command(unix_ms)) {
                self.schedule(group, unix_ms + RETRY_MS);
                return Some(MailPacket { ticket: UNTRACKED, group, command });
            }
        }
    }
}

impl Part for Deadlines {
    /// Returns the tick by which the earliest deadline has passed.
    #[inline]
    fn next_deadline(&self, ctx: &Context<impl Storage>) -> Option<Tick> {
        let (at, _) = self.by_time.first()?;
        let ticks = at.saturating_sub(ctx.unix_ms).saturating_mul(1000) / ctx.limits.tick_micros;
        Some(Tick(ctx.now.0.saturating_add(ticks).saturating_add(1)))
    }

    /// The timer stays, and is skipped like that of a group that is no longer led here.
    fn forget(&mut self, group: GroupId, is_gone: bool) {
        if let Some(at) = is_gone.then(|| self.by_group.remove(&group)).flatten() {
            self.by_time.remove(&(at, Some(group)));
            self.by_time.insert((at, None));
        }
    }
}
