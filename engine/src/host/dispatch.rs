//! Routes requests to the shards that own their groups.

use std::collections::BTreeSet;

use super::Host;
use super::time::SLICE;
use crate::api::busy::BusyCause;
use crate::api::cut::is_address;
use crate::api::protocol::TIMER;
use crate::api::reply::{ReplyTo, Request};
use crate::api::request::{Op, RequestError};
use crate::api::slice::Slice;
use crate::shard::Effects;

/// The stale reads of a `Client` are refused while this many requests wait for a slice.
const POSTPONED_MAX: usize = 4096;

impl Host {
    /// Dispatches the queued requests. Stale reads run at once, so they share one slice: those that
    /// do not fit stay queued, with the later requests of their groups. Returns whether any did.
    pub(super) fn dispatch_requests(&mut self) -> bool {
        self.handle.take_requests(&mut self.work.requests);
        if self.work.requests.is_empty() {
            return false;
        }
        let mut requests = std::mem::take(&mut self.work.requests);
        self.shard.prefetch_requests(requests.iter().map(|request| request.group));
        if requests.iter().any(|request| matches!(request.op, Op::ReadHere(_))) {
            return self.dispatch_within_slice(requests);
        }
        for request in requests.drain(..) {
            self.dispatch(request);
        }
        self.work.requests = requests;
        false
    }

    #[inline(never)]
    fn dispatch_within_slice(&mut self, mut requests: Vec<Request>) -> bool {
        let (mut slice, mut postponed, mut groups) = (None::<Slice>, Vec::new(), BTreeSet::new());
        for request in requests.drain(..) {
            let runs_at_once = matches!(request.op, Op::ReadHere(_))
                && request.group != TIMER
                && self.view.shard_of(request.group) == self.index;
            let number = request.group.number();
            // A `Client` needs no order with stale reads, and nothing else limits its requests.
            let is_client = matches!(request.reply_to, ReplyTo::Client(_));
            // A follower read has a shard address in place of its group.
            let may_share_group = || is_address(request.group) && !groups.is_empty();
            let follows = || !is_client && (groups.contains(&number) || may_share_group());
            if slice.is_some_and(|slice| slice.is_spent()) && (runs_at_once || follows()) {
                if is_client && postponed.len() >= POSTPONED_MAX {
                    let busy = BusyCause::Requests.error();
                    self.with_shard(|_, io| io.reply(request.reply_to, Err(busy)));
                    continue;
                }
                groups.insert(number);
                postponed.push(request);
                continue;
            }
            let slice = runs_at_once.then(|| slice.get_or_insert_with(|| SLICE.start()));
            self.dispatch(request);
            slice.into_iter().for_each(Slice::charge);
        }
        requests.append(&mut postponed);
        self.work.requests = requests;
        !groups.is_empty()
    }

    /// Routes a request to the shard that owns its group.
    #[inline(always)]
    fn dispatch(&mut self, request: Request) {
        let owner = self.view.shard_of(request.group);
        if self.shutdown.refuses_requests() {
            // Redirect the caller to the new leader, if there is one.
            let leader = self
                .view
                .leader(request.group)
                .filter(|leader| *leader != self.view.node() && self.view.is_connected(*leader));
            let error =
                leader.map_or(RequestError::Stopped, |leader| RequestError::NotLeader { leader });
            self.with_shard(|_, io| io.reply(request.reply_to, Err(error)));
        } else if owner == self.index {
            self.with_shard(|shard, io| shard.request(request, io));
        } else {
            self.metrics.mesh_requests.add(1);
            self.work.outgoing[owner].requests.push(request);
        }
    }
}
