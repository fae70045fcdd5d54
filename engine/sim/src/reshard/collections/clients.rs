//! The producers and consumers, on both ports. Each has one request at a time, and repeats it
//! until it has a reply or, without FLARE.ONCE, an unknown outcome.

use flaredb::kv::session_number;
use flaredb::resp::reply::Reply;
use flaredb::slots::slot_of;

use super::requests::{Kind, Operation, Request, Verb};
use super::{ACTIVE, Count};
use crate::cluster::Cluster;
use crate::node::WALL_START_MS;
use crate::reshard::ReshardEvent;
use crate::reshard::clients::Status;
use crate::reshard::connection::{Peer, Replies, words};
use crate::reshard::history::display;
use crate::{NANOS_PER_MS, Nanos};

pub(super) const CLIENTS: usize = 9;
/// This client adds to the keys that others wait for.
const FEEDER: usize = 0;
/// The clients from this one on send blocking commands.
const FIRST_BLOCKING_CLIENT: usize = 3;
const TIMEOUTS_MS: [u64; 6] = [0, 0, 20, 300, 1500, 3000];
/// The longest pause between two requests while no handoff makes progress.
const IDLE_PAUSE: Nanos = 900 * NANOS_PER_MS;

/// Whether a client uses the standalone port.
pub(in crate::reshard) fn is_standalone(client: usize) -> bool {
    client % 2 == 1
}

fn has_session(client: usize) -> bool {
    client % 4 < 2
}

/// Whether an error is one that the request may get because a group does or does not exist.
fn is_expected(verb: &Verb, reply: &Reply) -> bool {
    let Reply::Error(text) = reply else { return false };
    match verb {
        Verb::CreateGroup => text.starts_with(b"BUSYGROUP"),
        Verb::FailedRead | Verb::ReadAll => text.starts_with(b"NOGROUP"),
        _ => false,
    }
}

struct Pending {
    operation: Operation,
    /// The node that a redirect named.
    node: Option<usize>,
    is_in_flight: bool,
    was_uncertain: bool,
}

#[derive(Default)]
pub(super) struct Client {
    pending: Option<Pending>,
    /// The number of the pending request in its session.
    write: u64,
    /// When it acts next.
    wakes_at: Option<Nanos>,
}

impl Client {
    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_none()
    }

    fn blocking_request(&self) -> Option<&Request> {
        let request = self.pending.as_ref().map(|pending| &pending.operation.request);
        request.filter(|request| request.block_ms.is_some())
    }
}

impl Cluster {
    /// Whether the client waits for as long as its connection is open.
    pub(in crate::reshard) fn is_blocking(&self, peer: Peer) -> bool {
        let Peer::Collections(client) = peer else { return false };
        self.reshard.collections.clients[client].blocking_request().is_some()
    }

    /// The client acts again within `pause` after `from`.
    pub(super) fn pause_collection_client(&mut self, client: usize, from: Nanos, pause: Nanos) {
        let at = from + self.rng.below(pause);
        let wakes_at = &mut self.reshard.collections.clients[client].wakes_at;
        if wakes_at.is_none_or(|planned| at < planned) {
            *wakes_at = Some(at);
            self.schedule(at, ReshardEvent::Send(Peer::Collections(client)));
        }
    }

    fn draw_collection_request(&mut self, client: usize) -> Option<Request> {
        let (has_traffic, moving) = (self.has_traffic(), self.reshard.ownership.borrow().moving());
        let (state, rng) = (&mut self.reshard.collections, &mut self.rng);
        if let Some(object) = state.unread.pop() {
            return Some(Request { object, verb: Verb::ReadAll, block_ms: None });
        }
        let blocked = Vec::from_iter(state.clients.iter().filter_map(Client::blocking_request));
        let awaited = blocked.get(rng.index(blocked.len()));
        let awaited = awaited.map(|request| (request.object, request.verb.sources()[0]));
        let fed = awaited.filter(|_| client == FEEDER);
        if fed.is_none() && !has_traffic {
            return None;
        }
        let blocks = client >= FIRST_BLOCKING_CLIENT;
        let moves = state.active_slots().position(|slot| moving.contains(slot));
        let place = match moves.filter(|_| !blocks && rng.one_in(2)) {
            Some(key) => key / 2,
            None => rng.index(ACTIVE.len()),
        };
        // Consumers compete for the same keys.
        let shared = fed.or(awaited.filter(|_| blocks && rng.one_in(2)));
        let number = shared.map_or_else(|| state.next_use(place, rng), |(object, _)| object);
        let object = &mut state.objects[number];
        object.requests += 1;
        let adds = fed.is_some() || !blocks && rng.one_in(if object.has_backlog { 2 } else { 3 });
        let verb = if adds {
            let key = fed.map_or(rng.index(2), |(_, key)| key);
            let key = (!rng.one_in(3)).then_some(key);
            object.addition(key, &mut self.reshard.last_id, rng)
        } else {
            object.consumption(rng)
        };
        let can_block = object.kind != Kind::Set && !verb.sources().is_empty();
        let block_ms = (blocks && can_block).then(|| TIMEOUTS_MS[rng.index(6)]);
        Some(Request { object: number, verb, block_ms })
    }

    pub(in crate::reshard) fn send_collection_request(&mut self, client: usize) {
        let (c, now) = (&mut self.reshard.collections.clients[client], self.now);
        if c.wakes_at.take_if(|at| *at == now).is_none() {
            return;
        }
        let Some(mut pending) = c.pending.take().or_else(|| self.start_collection_request(client))
        else {
            return;
        };
        if !pending.is_in_flight {
            self.send_collection_attempt(client, &mut pending);
        }
        self.reshard.collections.clients[client].pending = Some(pending);
    }

    fn start_collection_request(&mut self, client: usize) -> Option<Pending> {
        let request = self.draw_collection_request(client)?;
        self.stats.operations += 1;
        self.reshard.collections.clients[client].write += 1;
        let (started, found) = (self.now, Vec::new());
        let operation = Operation { request, started, sent: started, ended: None, found };
        Some(Pending { operation, node: None, is_in_flight: false, was_uncertain: false })
    }

    fn send_collection_attempt(&mut self, client: usize, pending: &mut Pending) {
        let node = pending.node.take().unwrap_or_else(|| self.rng.index(self.plan.nodes));
        let Some(connection) = self.connect(Peer::Collections(client), node) else {
            return self.pause_collection_client(client, self.now, 50 * NANOS_PER_MS);
        };
        let (state, request) = (&self.reshard.collections, &pending.operation.request);
        let mut commands = state.objects[request.object].commands(request);
        if let (true, Some(last)) = (has_session(client), commands.last_mut()) {
            let session = session_number(WALL_START_MS, client as u64);
            let write = state.clients[client].write;
            if !request.verb.is_idempotent() {
                last.splice(..0, words(&format!("FLARE.ONCE {session} {write} {write}")));
            }
        }
        self.send_pipeline(connection, &[commands]);
        if request.block_ms.is_some() && self.has_traffic() && self.rng.one_in(10) {
            let at = self.within_ms(1000);
            self.abandon_at(connection, at);
        }
        (pending.is_in_flight, pending.operation.sent) = (true, self.now);
    }

    /// The first refusal decides, and otherwise the last reply.
    fn classify_collection_replies(
        &mut self,
        client: usize,
        request: &Request,
        replies: &Replies,
    ) -> Status {
        let commands = self.reshard.collections.objects[request.object].commands(request).len();
        for (place, (at, reply)) in replies.iter().enumerate() {
            let status = match reply {
                _ if is_expected(&request.verb, reply) => Status::Done(*at, Reply::Nil),
                _ => Status::of(*at, reply),
            };
            let is_wrong = match &status {
                Status::Unexpected => true,
                Status::Refused(Some(_)) => is_standalone(client),
                Status::Refused(None) | Status::Unknown => self.plan.faults.is_empty(),
                Status::Done(_, Reply::Array(all)) => all
                    .iter()
                    .any(|r| matches!(r, Reply::Error(_)) && !is_expected(&request.verb, r)),
                Status::Done(..) | Status::Overtaken => false,
            };
            if is_wrong {
                self.fail(format!("Client Errors: {request:?} got {}", display(reply)));
            }
            if place + 1 == commands || !matches!(status, Status::Done(..)) {
                return status;
            }
        }
        Status::Unknown
    }

    pub(in crate::reshard) fn collection_answered(&mut self, client: usize, replies: &Replies) {
        let Some(mut pending) = self.reshard.collections.clients[client].pending.take() else {
            return;
        };
        let status = self.classify_collection_replies(client, &pending.operation.request, replies);
        let (commit_time, state) = (self.commit_time(), &mut self.reshard.collections);
        let is_dense = state.handoff_steps.last().is_some_and(|at| self.now < at + 8 * commit_time);
        let is_hurried = is_dense || !state.unread.is_empty();
        let mut pause = if is_hurried { 4 * commit_time } else { IDLE_PAUSE };
        let is_repeatable = has_session(client) || pending.operation.request.verb.is_idempotent();
        state.counts.add_if(matches!(status, Status::Unknown), Count::Uncertain);
        match status {
            Status::Done(at, reply) => self.record_collection_reply(pending, at, &reply),
            Status::Unknown | Status::Unexpected if !is_repeatable => {
                state.objects[pending.operation.request.object].history.push(pending.operation);
            }
            status => {
                pending.was_uncertain |= matches!(status, Status::Unknown) && has_session(client);
                pending.node = if let Status::Refused(node) = status { node } else { None };
                pause = if pending.node.is_some() { 10 } else { 150 } * NANOS_PER_MS;
                state.clients[client].pending = Some(Pending { is_in_flight: false, ..pending });
            }
        }
        self.pause_collection_client(client, self.now, pause);
    }

    fn record_collection_reply(&mut self, pending: Pending, at: Nanos, reply: &Reply) {
        self.stats.answered += 1;
        let (state, mut operation) = (&mut self.reshard.collections, pending.operation);
        let Request { object, ref verb, block_ms } = operation.request;
        let (object, counts) = (&mut state.objects[object], &mut state.counts);
        (operation.ended, operation.found) = (Some(at), object.parse(verb, reply));
        let [first, second] = object.keys.each_ref().map(|key| slot_of(key.as_bytes()));
        let (has_found, is_across) = (!operation.found.is_empty(), first != second);
        counts.add(match object.kind {
            Kind::List => Count::Lists,
            Kind::Set => Count::Sets,
            Kind::SortedSet => Count::SortedSets,
            Kind::Stream => Count::Streams,
            Kind::Group => Count::Groups,
        });
        let is_move = matches!(verb, Verb::Move(_));
        let is_pop = matches!(verb, Verb::Take { keys, .. } if keys.len() > 1);
        counts.add_if(has_found && is_across && is_move, Count::MovesAcrossSlots);
        counts.add_if(has_found && is_across && is_pop, Count::PopsAcrossSlots);
        counts.add_if(block_ms.is_some(), if has_found { Count::Served } else { Count::TimedOut });
        counts.add_if(pending.was_uncertain, Count::OnceResolved);
        // The reply may be that of any attempt.
        if pending.was_uncertain {
            operation.sent = at;
        }
        object.history.push(operation);
    }
}
