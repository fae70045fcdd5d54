//! Interprets the replies to a pipeline: records outcomes, resends refused requests, and continues
//! sequences. A FLARE.ONCE write is also resent after an unknown outcome, or after its reply.

use flaredb::resp::reply::Reply;

use super::Count;
use super::cells::WRONG_TYPE;
use super::clients::{KEY_ORDER_CLIENT, Pending, is_standalone};
use super::objects::{Kind, Operation, Outcome};
use super::scripts::Form;
use crate::cluster::Cluster;
use crate::reshard::clients::Status;
use crate::reshard::connection::Replies;
use crate::reshard::final_checks::Phase;
use crate::reshard::history::display;
use crate::{NANOS_PER_MS, Nanos};

const TRIES_MAX: u32 = 12;
/// The replies that a session leaves unacknowledged, to request them again later.
const REPLAYS_MAX: usize = 4;

/// Selects the requests of a pipeline that must take effect in send order.
struct Ordering {
    pipeline: u64,
    client: usize,
    /// The cluster port and order per key order each slot separately. This one is checked.
    slot: Option<u16>,
    /// The last selected request was a read of one slot.
    follows_read: bool,
}

impl Ordering {
    /// `slot` is `None` for a cross-slot request, which send order places among all others.
    fn select(&mut self, slot: Option<u16>, is_read: bool) -> Option<u64> {
        let is_plain_read = is_read && slot.is_some();
        self.slot = self.slot.or(slot);
        if self.client == KEY_ORDER_CLIENT {
            return (slot.is_some() && slot == self.slot).then_some(self.pipeline);
        }
        // Two reads have no order, because the first may be retried.
        let is_ordered = is_standalone(self.client)
            || slot.is_none()
            || slot == self.slot && !(is_plain_read && self.follows_read);
        if is_ordered {
            self.follows_read = is_plain_read;
        }
        is_ordered.then_some(self.pipeline)
    }
}

fn classify(at: Nanos, reply: &Reply) -> Status {
    match reply {
        Reply::Error(text) if text == WRONG_TYPE => Status::Done(at, reply.clone()),
        // A node refuses until it has seen that all others support transactions.
        Reply::Error(text) if text.starts_with(b"CROSSSLOT") => Status::Refused(None),
        _ => Status::of(at, reply),
    }
}

impl Cluster {
    pub(in crate::reshard) fn transactions_answered(&mut self, client: usize, replies: &Replies) {
        let (mut retries, mut pause_ms) = (Vec::new(), 0);
        let (pipeline, is_standalone) = (self.reshard.next_id(), is_standalone(client));
        let mut ordering = Ordering { pipeline, client, slot: None, follows_read: false };
        let c = &mut self.reshard.transactions.clients[client];
        let (started, connection, all) =
            (c.sent_at, c.connection, std::mem::take(&mut c.in_flight));
        let (is_pipelined, mut is_fenced) = (all.len() > 1, false);
        for (mut pending, range) in all {
            let received = &replies[range.start.min(replies.len())..range.end.min(replies.len())];
            let status =
                self.classify_transaction(client, &pending, received, range.len(), is_fenced);
            is_fenced |= matches!(status, Status::Refused(_));
            let state = &mut self.reshard.transactions;
            let slot = state.objects.all()[pending.object].slot_of(&pending.request);
            let mut count =
                |condition, count| state.counts.add_if(condition && slot.is_none(), count);
            count(is_pipelined, Count::Pipelined);
            count(is_standalone, Count::Standalone);
            count(matches!(status, Status::Refused(None)), Count::Refused);
            count(matches!(status, Status::Unknown), Count::Uncertain);
            if pending.request.is_watching() && !matches!(status, Status::Done(..)) {
                // The connection may still watch keys.
                self.disconnect(connection);
            }
            let is_read = pending.request.is_read();
            match status {
                Status::Done(at, reply) => {
                    let is_first =
                        pending.uncertain_since.is_none() && pending.known_replies.is_none();
                    let pipeline = is_first.then(|| ordering.select(slot, is_read)).flatten();
                    self.request_done(client, pending, (at, reply), pipeline);
                }
                Status::Refused(node) => {
                    pause_ms = pause_ms.max(node.map_or(150, |_| 1 << pending.tries.min(7)));
                    retries.push(Pending { node, ..pending });
                }
                Status::Overtaken => retries.push(Pending { node: None, ..pending }),
                Status::Unknown | Status::Unexpected => {
                    pending.uncertain_since =
                        pending.uncertain_since.or((!is_read).then_some(started));
                    match is_read || pending.once.is_some() {
                        true => retries.push(Pending { node: None, ..pending }),
                        false => self.stop_resending(client, pending),
                    }
                }
            }
        }
        self.resend(client, retries);
        self.pause_client(client, self.think_time(client).max(pause_ms * NANOS_PER_MS));
    }

    /// The status of a request with `expected` replies. Within MULTI, the first refusal decides.
    /// After a redirect, which `is_fenced` reports, the rest of a pipeline may be refused.
    fn classify_transaction(
        &mut self,
        client: usize,
        pending: &Pending,
        replies: &[(Nanos, Reply)],
        expected: usize,
        is_fenced: bool,
    ) -> Status {
        let mut status = Status::Unknown;
        for (place, (at, reply)) in replies.iter().enumerate() {
            let (next, is_last) = (classify(*at, reply), place + 1 == expected);
            let is_refused = matches!(status, Status::Refused(_));
            let is_wrong = match next {
                _ if is_refused => is_last && !matches!(reply, Reply::Error(_)),
                Status::Unexpected if pending.form == Form::AfterAbort && !is_last => {
                    !display(reply).contains("exceeded the memory limit")
                }
                Status::Unexpected => true,
                Status::Refused(Some(_)) => is_standalone(client),
                Status::Refused(None) if is_fenced => false,
                Status::Refused(None) | Status::Unknown => self.plan.faults.is_empty(),
                Status::Done(..) | Status::Overtaken => false,
            };
            if is_wrong {
                let (commands, reply) = (&pending.request.commands, display(reply));
                self.fail(format!("Client Errors: {commands:?} of client {client} got {reply}"));
            }
            // The two commands of this form succeed or fail separately.
            let is_separate = pending.form == Form::AfterAbort && !is_last;
            if !is_refused && !is_separate && (is_last || matches!(next, Status::Refused(_))) {
                status = next;
            }
        }
        status
    }

    /// Puts requests back at the front of the backlog, unless the client gives up on them.
    pub(super) fn resend(&mut self, client: usize, requests: Vec<Pending>) {
        for mut pending in requests.into_iter().rev() {
            pending.tries += 1;
            if pending.tries < TRIES_MAX && pending.request.watch.is_none() {
                self.reshard.transactions.clients[client].backlog.push_front(pending);
            } else {
                self.stop_resending(client, pending);
            }
        }
    }

    fn stop_resending(&mut self, client: usize, pending: Pending) {
        let Pending { object, request, uncertain_since, known_replies, .. } = pending;
        if self.reshard.phase == Phase::Verifying {
            self.fail(format!("Recovery: reads of object {object} fail after healing"));
        } else if known_replies.is_none() && !request.is_read() {
            let outcome = uncertain_since.map_or(Outcome::Refused, |_| Outcome::Unknown);
            let started = uncertain_since.unwrap_or(self.now);
            let operation =
                Operation { client: Some(client), request, started, outcome, pipeline: None };
            self.reshard.transactions.objects.get_mut(object).record(operation);
        }
    }

    fn request_done(
        &mut self,
        client: usize,
        pending: Pending,
        (ended, reply): (Nanos, Reply),
        pipeline: Option<u64>,
    ) {
        let (request, text) = (&pending.request, display(&reply));
        let replies = match reply {
            reply if !request.is_multi => vec![reply],
            Reply::Array(replies) if replies.len() == request.commands.len() => replies,
            Reply::Nil if request.watch.is_some() => Vec::new(),
            _ => return self.fail(format!("Client Errors: {request:?} got {text}")),
        };
        let state = &mut self.reshard.transactions;
        let object = state.objects.get_mut(pending.object);
        let (kind, is_cross_slot) = (object.kind(), object.slot_of(request).is_none());
        if let Some(known) = &pending.known_replies {
            state.counts.add_if(is_cross_slot, Count::OnceReplayed);
            if *known != replies {
                let known = display(&Reply::Array(known.clone()));
                self.fail(format!("Once Replays: {request:?} got {known} first, and then {text}"));
            }
            return;
        }
        self.stats.answered += 1;
        state.counts.add(kind.count());
        let is_script = pending.form != Form::Commands;
        state.counts.add_if(is_script && !is_cross_slot, Count::ScriptsInSlot);
        state.counts.add_if(is_script && is_cross_slot, Count::ScriptsAcrossSlots);
        state.counts.add_if(is_script && pending.once.is_some(), Count::ScriptsOnce);
        state.counts.add_if(pending.form == Form::Steps, Count::ScriptsInMulti);
        state.counts.add_if(pending.form == Form::UndeclaredScript, Count::ScriptsUndeclared);
        state
            .counts
            .add_if(is_cross_slot && pending.uncertain_since.is_some(), Count::OnceResolved);
        let count = match request.is_multi && request.watch.is_some() {
            true if replies.is_empty() => Count::WatchedAborts,
            true => Count::WatchedCommits,
            false if request.is_read() => Count::Reads,
            false => Count::Writes,
        };
        state.counts.add_if(is_cross_slot, count);
        let c = &mut state.clients[client];
        let started = pending.uncertain_since.unwrap_or(c.sent_at);
        let (request, outcome) = (request.clone(), Outcome::Done(ended, replies.clone()));
        let place =
            object.record(Operation { client: Some(client), request, started, outcome, pipeline });
        let object = pending.object;
        if pending.once.is_some() && self.rng.one_in(4) {
            c.replays.truncate(REPLAYS_MAX - 1);
            c.replays.push_front(Pending {
                known_replies: Some(replies),
                node: None,
                tries: 0,
                ..pending
            });
        }
        let Some(next) = self.generator(client, object).follow_up(place) else { return };
        if kind == Kind::Markers {
            // Only on the standalone port do KEYS and DBSIZE cover the cluster.
            self.add_to_backlog(client | 1, object, next);
            self.pause_client(client | 1, 0);
        } else {
            self.add_to_backlog(client, object, next);
        }
    }
}
