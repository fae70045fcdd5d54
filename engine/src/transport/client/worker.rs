//! A shard's worker: a protocol without a socket, which submits requests for the connections.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::shared::Shared;
use super::{ClientIo, Done};
use crate::api::protocol::{Protocol, ProtocolContext};
use crate::api::reply::{Caller, ReplyTo, Request};
use crate::api::waker::ConnectionWaker;

/// The worker's key among those of the connections.
pub(super) const KEY: u64 = u64::MAX;

pub(super) struct Worker {
    protocol: Box<dyn Protocol>,
    waker: ConnectionWaker,
    timer: Option<Instant>,
}

impl Worker {
    /// Schedules the first wake-up.
    pub(super) fn new(protocol: Box<dyn Protocol>, shared: &Shared) -> Self {
        let waker = ConnectionWaker::new(Arc::clone(&shared.wake_queue), KEY);
        waker.wake();
        Self { protocol, waker, timer: None }
    }

    pub(super) fn timer(&self) -> Option<Instant> {
        self.timer
    }

    /// Calls `on_wake` if the waker was called or the timer has expired.
    pub(super) fn poll(&mut self, shared: &mut Shared, io: &mut ClientIo<'_>) {
        if self.waker.take_wakeup() | self.timer.take_if(|at| *at <= io.now).is_some() {
            self.call(shared, io, |protocol, context| protocol.on_wake(context));
        }
    }

    /// Delivers the outcomes in `done`, and clears the list.
    pub(super) fn complete(
        &mut self,
        done: &mut Vec<Done>,
        shared: &mut Shared,
        io: &mut ClientIo<'_>,
    ) {
        shared.outstanding -= done.len();
        shared.bytes -= done.iter().map(|(_, bytes, _)| bytes).sum::<usize>();
        self.call(shared, io, |protocol, context| {
            for (ticket, _, outcome) in done.drain(..) {
                protocol.on_outcome(ticket, outcome, context);
            }
        });
    }

    fn call(
        &mut self,
        shared: &mut Shared,
        io: &mut ClientIo<'_>,
        callback: impl FnOnce(&mut dyn Protocol, &mut ProtocolContext<'_>),
    ) {
        let (mut output, mut closing) = (Vec::new(), false);
        let mut context =
            ProtocolContext::new(&mut output, &mut shared.submitted, &mut closing, io.view, 0)
                .with_request_limit(usize::MAX)
                .with_waker(self.waker.clone());
        context.unix_micros = io.unix_micros;
        callback(&mut *self.protocol, &mut context);
        let ProtocolContext { forwarded, wake_delay, .. } = context;
        if let Some(delay) = wake_delay {
            self.timer = io.now.checked_add(delay.max(Duration::from_nanos(1)));
        }
        shared.outstanding += shared.submitted.len();
        for (index, (group, op, ticket)) in shared.submitted.drain(..).enumerate() {
            let bytes = op.bytes() as u32;
            shared.bytes += bytes as usize;
            let caller =
                Caller::Connection { key: KEY, ticket, bytes, pipeline: None, follows: false };
            let reply_to = ReplyTo::Shard { shard: shared.shard, caller };
            let forward = forwarded.binary_search(&index).is_ok();
            io.requests.push(Request { group, op, reply_to, forward });
        }
    }
}
