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
use crate::shard::mail::outbox::{MailPacket, UNTRACKED};
use crate::shard::{Effects, Shard};

/// The period of a state machine's timer, in election timeouts.
const TIMER_TIMEOUTS: u64 = 2;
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

/// The deferred replies, held requests and timers of a shard.
#[derive(Debug, Default)]
pub(in crate::shard) struct Deferred {
    /// By the applied entry.
    callers: BTreeMap<(GroupId, LogId), Waiting>,
    deadlines: BTreeSet<(Tick, GroupId, LogId)>,
    holds: BTreeMap<(Source, GroupId), Hold>,
    /// The number of requests in all holds.
    held: usize,
    /// In the order of their deadlines.
    timers: VecDeque<(Tick, GroupId)>,
    armed: BTreeSet<GroupId>,
}

impl Deferred {
    /// The number of requests that wait for other requests.
    pub(in crate::shard) fn len(&self) -> usize {
        self.callers.len() + self.held
    }

    pub(in crate::shard) fn next_deadline(&self) -> Option<Tick> {
        let reply = self.deadlines.first().map(|(at, ..)| *at);
        reply.into_iter().chain(self.timers.front().map(|(at, _)| *at)).min()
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

    pub(in crate::shard) fn has_holds(&self) -> bool {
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
}

/// The connection and ticket of a request that belongs to a pipeline of this node.
fn pipelined(to: &ReplyTo) -> Option<(Source, Ticket)> {
    let ReplyTo::Shard { caller: Caller::Connection { ticket, .. }, .. } = to else { return None };
    Some((to.pipeline()?.source, *ticket))
}

impl<S: Storage> Shard<S> {
    /// Delivers an outcome, then routes the requests that were held back for it.
    #[cold]
    pub(in crate::shard) fn reply_and_release(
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

    /// Keeps the caller of an applied entry until the state machine completes it.
    pub(in crate::shard) fn defer(&mut self, group: GroupId, id: LogId, to: ReplyTo) {
        let at = self.after_timeouts(DEFERRAL_TIMEOUTS);
        self.deferred.callers.insert((group, id), Waiting { to, check_at: at, expires_at: at });
        self.deferred.deadlines.insert((at, group, id));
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
                        self.announce_deferral(from);
                    }
                    self.reply(to, Err(RequestError::NoLeader), io);
                }
                (Some(to), None) => self.reject(group, to, RequestError::NoLeader, io),
                (None, _) => {}
            }
        }
        for id in replies.deferred() {
            self.announce_if_forwarded(group, *id);
        }
        for id in replies.renewed() {
            let expires_at = self.after_timeouts(DEFERRAL_TIMEOUTS);
            self.deferred.callers.entry((group, *id)).and_modify(|it| it.expires_at = expires_at);
        }
    }

    fn announce_if_forwarded(&mut self, group: GroupId, id: LogId) {
        let waiting = self.deferred.callers.get(&(group, id));
        if let Some(&Waiting { to: ReplyTo::Forwarded(to), .. }) = waiting {
            self.announce_deferral(to);
        }
    }

    pub(in crate::shard) fn expire_deferred(&mut self, io: &mut impl Effects) {
        while let Some(&(_, group, id)) =
            self.deferred.deadlines.first().filter(|d| d.0 <= self.now)
        {
            let Deferred { callers, deadlines, .. } = &mut self.deferred;
            let Some(renewed) = callers.get_mut(&(group, id)).filter(|it| it.expires_at > self.now)
            else {
                self.abandon_deferred(group, id, io);
                continue;
            };
            deadlines.pop_first();
            renewed.check_at = renewed.expires_at;
            deadlines.insert((renewed.check_at, group, id));
            // Not sooner: an origin of an older version takes the repetition for a lost reply.
            self.announce_if_forwarded(group, id);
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

    /// Starts the timer of a group that this shard leads, unless it is running.
    pub(in crate::shard) fn start_timer(&mut self, group: GroupId) {
        if self.deferred.armed.insert(group) {
            self.deferred.timers.push_back((self.after_timeouts(TIMER_TIMEOUTS), group));
        }
    }

    /// Takes the next timer command that is due. If it is lost, the next period repeats it.
    pub(in crate::shard) fn take_timer_packet(&mut self) -> Option<MailPacket> {
        loop {
            let &(_, group) = self.deferred.timers.front().filter(|(at, _)| *at <= self.now)?;
            self.deferred.timers.pop_front();
            self.deferred.armed.remove(&group);
            if let Some(command) = self.ask_leader(group, |machine| machine.timer_command()) {
                self.start_timer(group);
                return Some(MailPacket { ticket: UNTRACKED, group, command });
            }
        }
    }
}
