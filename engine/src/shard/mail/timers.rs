//! Proposes a state machine's timer command periodically, for as long as it has one.

use std::collections::{BTreeSet, VecDeque};

use raft_core::{GroupId, Storage, Tick};

use super::{MailPacket, UNTRACKED};
use crate::shard::{Context, Part};

/// The period of a timer, in election timeouts.
const TIMER_TIMEOUTS: u64 = 2;

/// The running timers of the groups that a shard leads.
#[derive(Debug, Default)]
pub(in crate::shard) struct Timers {
    /// In the order of their deadlines.
    queue: VecDeque<(Tick, GroupId)>,
    armed: BTreeSet<GroupId>,
}

impl Part for Timers {
    const IS_URGENT: bool = true;

    fn next_deadline(&self, _: &Context<impl Storage>) -> Option<Tick> {
        self.queue.front().map(|(at, _)| *at)
    }
}

impl Timers {
    /// Starts the timer of a group that this shard leads, unless it is running.
    pub(super) fn start(&mut self, ctx: &Context<impl Storage>, group: GroupId) {
        if self.armed.insert(group) {
            self.queue.push_back((ctx.after_timeouts(TIMER_TIMEOUTS), group));
        }
    }

    /// Takes the next timer command that is due. If it is lost, the next period repeats it.
    pub(super) fn take_packet(&mut self, ctx: &Context<impl Storage>) -> Option<MailPacket> {
        loop {
            let &(_, group) = self.queue.front().filter(|(at, _)| *at <= ctx.now)?;
            self.queue.pop_front();
            self.armed.remove(&group);
            if let Some(command) = ctx.ask_leader(group, |machine| machine.timer_command()) {
                self.start(ctx, group);
                return Some(MailPacket { ticket: UNTRACKED, group, command });
            }
        }
    }
}
