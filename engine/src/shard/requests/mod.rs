//! Accepts requests, and delivers exactly one outcome for each.
//!
//! A request is [routed](route) to its group's leader, which passes it to `writes` or `reads`.
//!
//! - `addressed`: the requests for a shard instead of a group.
//! - `parking`: the requests that wait for a leader, or for their group to take writes again.
//! - `pipeline`: keeps the requests of a connection in order, also after a refusal.
//! - `deferred`: the replies that a later entry completes.
//! - `sleepers`: the requests that only wait for the next tick.

mod addressed;
pub(super) mod deferred;
pub(super) mod parking;
pub(super) mod pipeline;
mod replica;
mod route;
pub(super) mod sleepers;

use std::time::Duration;

use raft_core::{GroupId, Storage};

use super::{Effects, Shard};
use crate::api::busy::BusyCause;
use crate::api::cut::is_address;
use crate::api::protocol::TIMER;
use crate::api::reply::{ReplyTo, Request};
use crate::api::request::{Op, Outcome, RequestError};

/// The error of a request beyond the limit on their number, or a read beyond that on reply bytes.
pub(super) const OVER_LIMIT: RequestError =
    RequestError::Busy { retry_after: Duration::from_millis(10) };

impl<S: Storage> Shard<S> {
    /// Accepts a request for a group of this shard.
    pub(crate) fn request(&mut self, request: Request, io: &mut impl Effects) {
        self.ctx.metrics.requests.add(1);
        self.ctx.requests += 1;
        if is_address(request.group) && !matches!(request.op, Op::Admin(_)) {
            return self.addressed_request(request.group, request.op, request.reply_to, io);
        }
        self.pipelines.lift_older(request.group, &request.reply_to);
        // Writes stay pending for seconds when a quorum has full disks. Reads must continue, and
        // so must the administrative operations that free space.
        let requests_max = match request.op {
            Op::Write(_) => self.ctx.limits.requests_max,
            Op::Read(_) | Op::ReadHere(_) => 2 * self.ctx.limits.requests_max,
            Op::Admin(_) => usize::MAX,
        };
        // Deferred requests must not keep out the mail that completes them.
        if self.ctx.requests > requests_max
            && self.ctx.requests - requests_max
                > self.deferred.len() + self.forwarding.deferred_elsewhere()
        {
            return self.refuse_with(request.group, request.reply_to, OVER_LIMIT, io);
        }
        match request.op {
            Op::Admin(op) => self.admin(request.group, *op, request.reply_to, io),
            Op::ReadHere(_) if request.group == TIMER && !self.ctx.failed => {
                self.sleepers.add(self.ctx.now, request.reply_to);
            }
            op @ (Op::Write(_) | Op::Read(_)) if request.forward && !self.ctx.failed => {
                self.forward(request.group, op, request.reply_to, io);
            }
            op => self.route(self.ctx.resolve(request.group), op, request.reply_to, None, io),
        }
    }

    /// Completes a request.
    pub(crate) fn reply(&mut self, to: ReplyTo, outcome: Outcome, io: &mut impl Effects) {
        self.ctx.requests = self.ctx.requests.saturating_sub(1);
        match to {
            ReplyTo::Forwarded(to) => self.forwarding.reply_forwarded(&self.ctx, to, outcome),
            to if self.deferred.has_holds() => self.reply_and_release(to, outcome, io),
            to => io.reply(to, outcome),
        }
    }

    /// Refuses a request as busy.
    #[cold]
    pub(crate) fn refuse(
        &mut self,
        group: GroupId,
        to: ReplyTo,
        cause: BusyCause,
        io: &mut impl Effects,
    ) {
        self.refuse_with(group, to, cause.error(), io);
    }

    /// Like [`Self::refuse`], with an error that has another delay.
    #[cold]
    pub(super) fn refuse_with(
        &mut self,
        group: GroupId,
        to: ReplyTo,
        error: RequestError,
        io: &mut impl Effects,
    ) {
        self.ctx.metrics.requests_refused.add(1);
        self.reject(group, to, error, io);
    }
}
