//! The requests for [`TIMER`](crate::api::protocol::TIMER), which complete at the next tick.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_core::{Storage, Tick};

use crate::api::reply::ReplyTo;
use crate::shard::{Context, Effects, Part, Shard};

/// The callers, in the order of their deadlines.
#[derive(Debug, Default)]
pub(in crate::shard) struct Sleepers(VecDeque<(Tick, ReplyTo)>);

impl Sleepers {
    pub(super) fn add(&mut self, now: Tick, to: ReplyTo) {
        self.0.push_back((Tick(now.0 + 1), to));
    }

    fn take_due(&mut self, now: Tick) -> Option<ReplyTo> {
        self.0.front().filter(|(at, _)| *at <= now)?;
        self.0.pop_front().map(|(_, to)| to)
    }
}

impl Part for Sleepers {
    const IS_URGENT: bool = true;

    fn next_deadline(&self, _: &Context<impl Storage>) -> Option<Tick> {
        self.0.front().map(|(at, _)| *at)
    }
}

impl<S: Storage> Shard<S> {
    /// Completes the requests that are due at `now`.
    #[inline]
    pub(in crate::shard) fn wake_sleepers(&mut self, now: Tick, io: &mut impl Effects) {
        while let Some(to) = self.sleepers.take_due(now) {
            self.reply(to, Ok(Bytes::new()), io);
        }
    }
}
