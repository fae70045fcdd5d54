//! Deferred replies: a command waits in the state machine, and a later entry completes it.
//!
//! A command that waits takes effect after later entries of its group. To keep a client connection
//! in order, the leader *holds back* its further requests to that group until the reply. So the
//! state machine must announce, before a command is proposed, that it may wait.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft_core::{GroupId, LogId, Storage, Tick};

use crate::api::apply_batch::Replies;
use crate::api::protocol::Ticket;
use crate::api::reply::{Caller, ReplyTo, Source};
use crate::api::request::{Op, Outcome, RequestError};
use crate::shard::forward::Forwarding;
use crate::shard::{Context, Effects, Part, Shard};

/// A deferred reply becomes `Uncertain` after this many election timeouts without a renewal.
pub(in crate::shard) const DEFERRAL_TIMEOUTS: u64 = 20;

/// The caller of an entry whose reply is deferred.
#[derive(Debug)]
struct Waiting {
    to: ReplyTo,
    /// The time of its entry in `Deferred::deadlines`.
    check_at: Tick,
    expires_at: Tick,
}

/// The requests that a connection has sent to a group after one that may wait.
#[derive(Debug)]
struct Hold {
    /// The request that may wait.
    ticket: Ticket,
    later: VecDeque<(Op, ReplyTo)>,
}

/// The deferred replies and held requests of a shard.
#[derive(Debug, Default)]
pub(in crate::shard) struct Deferred {
    /// By the applied entry.
    callers: BTreeMap<(GroupId, LogId), Waiting>,
    deadlines: BTreeSet<(Tick, GroupId, LogId)>,
    holds: BTreeMap<(Source, GroupId), Hold>,
    /// The number of requests in all holds.
    held: usize,
}

impl Deferred {
    /// The number of requests that wait for other requests.
    pub(in crate::shard) fn len(&self) -> usize {
        self.callers.len() + self.held
    }

    /// Holds back the requests that the connection of `to` sends to `group` from now on.
    pub(in crate::shard) fn hold(&mut self, group: GroupId, to: &ReplyTo) {
        if let Some((source, ticket)) = pipelined(to) {
            self.holds.entry((source, group)).or_insert(Hold { ticket, later: VecDeque::new() });
        }
    }

    /// Keeps a request that must wait for an earlier one, and returns any other.
    #[inline(always)]
    pub(in crate::shard) fn pass(
        &mut self,
        group: GroupId,
        op: Op,
        to: ReplyTo,
    ) -> Option<(Op, ReplyTo)> {
        if self.holds.is_empty() { Some((op, to)) } else { self.pass_holds(group, op, to) }
    }

    #[inline(never)]
    fn pass_holds(&mut self, group: GroupId, op: Op, to: ReplyTo) -> Option<(Op, ReplyTo)> {
        let hold = pipelined(&to).and_then(|(source, ticket)| {
            self.holds.get_mut(&(source, group)).filter(|hold| hold.ticket != ticket)
        });
        let Some(hold) = hold else { return Some((op, to)) };
        hold.later.push_back((op, to));
        self.held += 1;
        None
    }

    /// Whether a reply of `group` is deferred.
    pub(in crate::shard) fn has_callers(&self, group: GroupId) -> bool {
        self.callers
            .range((group, LogId::default())..)
            .next()
            .is_some_and(|(key, _)| key.0 == group)
    }

    /// The groups with a deferred reply.
    pub(in crate::shard) fn groups(&self) -> BTreeSet<GroupId> {
        self.callers.keys().map(|(group, _)| *group).collect()
    }

    pub(super) fn has_holds(&self) -> bool {
        !self.holds.is_empty()
    }

    fn take_hold(&mut self, to: &ReplyTo) -> Option<((Source, GroupId), Hold)> {
        let (source, ticket) = pipelined(to)?;
        let mut own = self.holds.range((source, GroupId(0))..=(source, GroupId(u64::MAX)));
        let key = *own.find(|(_, hold)| hold.ticket == ticket)?.0;
        self.holds.remove_entry(&key)
    }

    fn take_caller(&mut self, group: GroupId, id: LogId) -> Option<ReplyTo> {
        let Waiting { to, check_at, .. } = self.callers.remove(&(group, id))?;
        self.deadlines.remove(&(check_at, group, id));
        Some(to)
    }

    /// Keeps the caller of an applied entry until the state machine completes it.
    pub(in crate::shard) fn defer(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        id: LogId,
        to: ReplyTo,
    ) {
        let at = ctx.after_timeouts(DEFERRAL_TIMEOUTS);
        self.callers.insert((group, id), Waiting { to, check_at: at, expires_at: at });
        self.deadlines.insert((at, group, id));
    }

    fn announce_if_forwarded(&self, forwarding: &mut Forwarding, group: GroupId, id: LogId) {
        let waiting = self.callers.get(&(group, id));
        if let Some(&Waiting { to: ReplyTo::Forwarded(to), .. }) = waiting {
            forwarding.announce_deferral(to);
        }
    }
}

impl Part for Deferred {
    const IS_URGENT: bool = true;

    #[inline]
    fn next_deadline(&self, _: &Context<impl Storage>) -> Option<Tick> {
        self.deadlines.first().map(|(at, ..)| *at)
    }
}

/// The connection and ticket of a request that belongs to a pipeline of this node.
fn pipelined(to: &ReplyTo) -> Option<(Source, Ticket)> {
    let ReplyTo::Shard { caller: Caller::Connection { ticket, .. }, .. } = to else { return None };
    Some((to.pipeline()?.source, *ticket))
}

impl<S: Storage> Shard<S> {
    /// Delivers an outcome, then routes the requests that were held back for it.
    #[cold]
    pub(super) fn reply_and_release(
        &mut self,
        to: ReplyTo,
        outcome: Outcome,
        io: &mut impl Effects,
    ) {
        let is_uncertain = matches!(outcome, Err(RequestError::Uncertain { .. }));
        let hold = self.deferred.take_hold(&to);
        io.reply(to, outcome);
        let Some((key @ (_, group), Hold { mut later, .. })) = hold else { return };
        while let Some((op, to)) = later.pop_front() {
            self.deferred.held -= 1;
            if is_uncertain {
                // The command may still take effect, so this one could overtake it.
                self.reject(group, to, RequestError::NoLeader, io);
            } else {
                self.route(group, op, to, None, io);
            }
            if let Some(next) = self.deferred.holds.get_mut(&key) {
                return next.later = later;
            }
        }
    }

    /// Delivers the replies that a batch has completed. A former leader does so too.
    pub(in crate::shard) fn complete_deferred(
        &mut self,
        group: GroupId,
        replies: &Replies,
        io: &mut impl Effects,
    ) {
        for (id, reply) in replies.completed() {
            match (self.deferred.take_caller(group, *id), reply) {
                (Some(to), Some(reply)) => self.reply(to, Ok(reply.clone()), io),
                // The refusal is final, and concerns no other request of the origin's round.
                (Some(to @ ReplyTo::Forwarded(from)), None) => {
                    if replies.deferred().binary_search(id).is_ok() {
                        self.forwarding.announce_deferral(from);
                    }
                    self.reply(to, Err(RequestError::NoLeader), io);
                }
                (Some(to), None) => self.reject(group, to, RequestError::NoLeader, io),
                (None, _) => {}
            }
        }
        for id in replies.deferred() {
            self.deferred.announce_if_forwarded(&mut self.forwarding, group, *id);
        }
        for id in replies.renewed() {
            let expires_at = self.ctx.after_timeouts(DEFERRAL_TIMEOUTS);
            self.deferred.callers.entry((group, *id)).and_modify(|it| it.expires_at = expires_at);
        }
    }

    pub(in crate::shard) fn expire_deferred(&mut self, io: &mut impl Effects) {
        while let Some(&(_, group, id)) =
            self.deferred.deadlines.first().filter(|d| d.0 <= self.ctx.now)
        {
            let Deferred { callers, deadlines, .. } = &mut self.deferred;
            let Some(renewed) =
                callers.get_mut(&(group, id)).filter(|it| it.expires_at > self.ctx.now)
            else {
                self.abandon_deferred(group, id, io);
                continue;
            };
            deadlines.pop_first();
            renewed.check_at = renewed.expires_at;
            deadlines.insert((renewed.check_at, group, id));
            // This renews the wait of the origin too.
            self.deferred.announce_if_forwarded(&mut self.forwarding, group, id);
        }
    }

    /// The replica will not apply the entries that complete its deferred replies.
    pub(in crate::shard) fn fail_deferred(&mut self, group: GroupId, io: &mut impl Effects) {
        let own = self.deferred.callers.range((group, LogId::default())..).map(|(key, _)| *key);
        for (_, id) in Vec::from_iter(own.take_while(|(of, _)| *of == group)) {
            self.abandon_deferred(group, id, io);
        }
    }

    fn abandon_deferred(&mut self, group: GroupId, id: LogId, io: &mut impl Effects) {
        if let Some(to) = self.deferred.take_caller(group, id) {
            self.reply(to, Err(RequestError::Uncertain { id }), io);
        }
    }
}
