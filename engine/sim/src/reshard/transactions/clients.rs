//! The clients, on both ports. Each sends one pipeline at a time; `replies` handles the replies.

use std::collections::VecDeque;
use std::ops::Range;

use flaredb::kv::session_number;
use flaredb::resp::reply::Reply;

use super::ACTIVE_OBJECTS;
use super::command::Request;
use super::objects::Kind;
use super::requests::{Generator, TOKEN_READER, TOKEN_WRITER};
use super::scripts::Form;
use crate::cluster::Cluster;
use crate::node::WALL_START_MS;
use crate::reshard::ReshardEvent;
use crate::reshard::connection::{Peer, Words, words};
use crate::{NANOS_PER_MS, Nanos};

pub(super) const CLIENTS: usize = 6;
/// The clients from this one on use FLARE.ONCE, except in runs with shared batches.
const FIRST_SESSION_CLIENT: usize = 4;
/// This client of the standalone port asks for order per key.
pub(super) const KEY_ORDER_CLIENT: usize = 3;
const PIPELINE_MAX: usize = 6;
/// The longest pause of a client between bursts.
const IDLE_PAUSE: Nanos = 1500 * NANOS_PER_MS;

/// Whether a client uses the standalone port.
pub(in crate::reshard) fn is_standalone(client: usize) -> bool {
    client % 2 == 1
}

/// A request, and the state of its attempts.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) object: usize,
    pub(super) request: Request,
    pub(super) form: Form,
    /// The node that a redirect named.
    pub(super) node: Option<usize>,
    pub(super) tries: u32,
    /// The write's number in the client's session.
    pub(super) once: Option<u64>,
    /// The time of the first attempt that had an unknown outcome.
    pub(super) uncertain_since: Option<Nanos>,
    /// The replies that an earlier attempt got.
    pub(super) known_replies: Option<Vec<Reply>>,
}

#[derive(Default)]
pub(super) struct Client {
    /// The requests to send or resend, in order.
    pub(super) backlog: VecDeque<Pending>,
    /// Answered FLARE.ONCE writes.
    pub(super) replays: VecDeque<Pending>,
    /// Each request with the positions of its replies.
    pub(super) in_flight: Vec<(Pending, Range<usize>)>,
    pub(super) sent_at: Nanos,
    /// The connection of the last pipeline.
    pub(super) connection: u64,
    node: usize,
    last_write: u64,
    /// When it acts next.
    wakes_at: Option<Nanos>,
}

impl Client {
    pub(super) fn is_idle(&self) -> bool {
        self.backlog.is_empty() && self.in_flight.is_empty()
    }
}

impl Cluster {
    /// Reads every object. Each read must succeed.
    pub(in crate::reshard) fn read_all_objects(&mut self) {
        for object in 0..self.reshard.transactions.objects.all().len() {
            let request = self.reshard.transactions.objects.all()[object].read();
            self.add_to_backlog(object % CLIENTS, object, request);
        }
        (0..CLIENTS).for_each(|client| self.pause_client(client, 0));
    }

    /// Adds a request to the backlog. What follows a WATCH goes first.
    pub(super) fn add_to_backlog(&mut self, client: usize, object: usize, request: Request) {
        self.stats.operations += 1;
        let form = match self.transaction_plan().has_scripts {
            true => Form::draw(&request, is_standalone(client), &mut self.rng),
            false => Form::Commands,
        };
        let has_session = client >= FIRST_SESSION_CLIENT && !self.shares_batches();
        let c = &mut self.reshard.transactions.clients[client];
        let is_once = has_session && !request.is_read() && !request.is_watching();
        c.last_write += u64::from(is_once);
        let place = if request.watch.is_some() { 0 } else { c.backlog.len() };
        let (node, uncertain_since, known_replies) = (None, None, None);
        let once = is_once.then_some(c.last_write);
        let pending =
            Pending { object, request, form, node, tries: 0, once, uncertain_since, known_replies };
        c.backlog.insert(place, pending);
    }

    pub(super) fn generator(&mut self, client: usize, object: usize) -> Generator<'_> {
        let commit_ms = (self.commit_time() + self.reshard_plan().hop) / NANOS_PER_MS;
        let object = &self.reshard.transactions.objects.all()[object];
        Generator {
            object,
            client,
            rng: &mut self.rng,
            last_id: &mut self.reshard.last_id,
            commit_ms,
        }
    }

    fn generate_requests(&mut self, client: usize) {
        let state = &mut self.reshard.transactions;
        let is_focused = self.now < state.burst_until && !self.rng.one_in(8);
        let place = if is_focused { state.focus } else { self.rng.index(ACTIVE_OBJECTS) };
        let object = state.objects.next_use(place, &mut self.rng);
        let c = &mut state.clients[client];
        if self.rng.one_in(3) {
            c.backlog.extend(c.replays.get(self.rng.index(c.replays.len())).cloned());
        }
        for request in self.generator(client, object).requests() {
            self.add_to_backlog(client, object, request);
        }
    }

    /// The node for the first request of a pipeline.
    fn node_for(&mut self, client: usize, first: &Pending) -> usize {
        let state = &self.reshard.transactions;
        if first.request.watch.is_some() {
            return state.clients[client].node;
        }
        if self.shares_batches() && self.now < state.burst_until && first.tries == 0 {
            return (state.focus + state.focus % 2 * client) % self.plan.nodes;
        }
        let key = first.request.commands[0].keys().first().copied();
        let slot = key.map(|key| state.objects.all()[first.object].slots()[key]);
        let is_informed = !is_standalone(client) && !self.rng.one_in(5);
        let owner = slot.and_then(|slot| self.reshard.ownership.borrow().last_owner(slot));
        let leader = owner.filter(|_| is_informed).and_then(|group| self.leader_of(group));
        first.node.or(leader).unwrap_or_else(|| self.rng.index(self.plan.nodes))
    }

    pub(in crate::reshard) fn send_transactions(&mut self, client: usize) {
        let (wakes_at, now) = (&mut self.reshard.transactions.clients[client].wakes_at, self.now);
        if wakes_at.take_if(|at| *at == now).is_none() {
            return;
        }
        if self.reshard.transactions.clients[client].is_idle() && self.has_traffic() {
            self.generate_requests(client);
        }
        let c = &self.reshard.transactions.clients[client];
        let Some(first) = c.backlog.front().filter(|_| c.in_flight.is_empty()).cloned() else {
            return;
        };
        let node = self.node_for(client, &first);
        let connection = self.connect(Peer::Transactions(client), node);
        let c = &mut self.reshard.transactions.clients[client];
        let has_lost_watch = first.request.watch.is_some() && connection != Some(c.connection);
        let Some(connection) = connection.filter(|_| !has_lost_watch) else {
            c.backlog.pop_front();
            self.resend(client, vec![Pending { node: None, ..first }]);
            return self.pause_client(client, 50 * NANOS_PER_MS);
        };
        (c.sent_at, c.node, c.connection) = (self.now, node, connection);
        let segments = self.take_pipeline(client);
        // A slow reader lets several transactions commit between its requests.
        let kind = self.reshard.transactions.objects.all()[first.object].kind();
        let is_slow = kind == Kind::Token && client == TOKEN_READER || self.rng.one_in(12);
        self.set_lag(connection, u64::from(is_slow) * 24 * self.commit_time());
        self.send_pipeline(connection, &segments);
        // A retry then meets its first attempt in progress, or a batch loses a member.
        let commits = first.once.map(|_| 4).or(self.shares_batches().then_some(10));
        if let Some(commits) = commits.filter(|_| self.has_traffic())
            && !self.plan.faults.is_empty()
            && self.rng.one_in(3)
        {
            let at = self.now + self.rng.below(commits * self.commit_time());
            self.time_out_early(connection, at);
        }
    }

    /// Moves requests from the backlog into flight, and returns their commands in segments.
    fn take_pipeline(&mut self, client: usize) -> Vec<Vec<Words>> {
        let state = &mut self.reshard.transactions;
        let c = &mut state.clients[client];
        let session = session_number(WALL_START_MS, client as u64);
        let oldest = c.backlog.iter().chain(&c.replays).filter_map(|p| p.once).min().unwrap_or(0);
        let first = Vec::from_iter((client == KEY_ORDER_CLIENT).then(|| words("FLARE.ORDER KEY")));
        let (mut replies, mut segments) = (first.len(), vec![first]);
        while let Some(pending) = c.backlog.pop_front() {
            let mut commands =
                pending.form.words(&pending.request, state.objects.all()[pending.object].names());
            if let (Some(write), Some(last)) = (pending.once, commands.last_mut()) {
                last.splice(..0, words(&format!("FLARE.ONCE {session} {write} {oldest}")));
            }
            let (start, segment) = (replies, segments.len() - 1);
            replies += commands.len();
            segments[segment].extend(commands);
            let fits = |next: &Pending| {
                !pending.request.is_watching()
                    && !next.request.is_watching()
                    && next.node == pending.node
            };
            let has_more = c.backlog.front().is_some_and(fits);
            c.in_flight.push((pending, start..replies));
            if !has_more || c.in_flight.len() == PIPELINE_MAX {
                break;
            }
            if self.rng.one_in(5) {
                segments.push(Vec::new());
            }
        }
        segments
    }

    /// The client acts again within `pause`.
    pub(super) fn pause_client(&mut self, client: usize, pause: Nanos) {
        let at = self.now + self.rng.below(pause);
        let wakes_at = &mut self.reshard.transactions.clients[client].wakes_at;
        if wakes_at.is_none_or(|planned| at < planned) {
            *wakes_at = Some(at);
            self.schedule(at, ReshardEvent::Send(Peer::Transactions(client)));
        }
    }

    /// A group has answered a request of `peer`. The token moves after each step of a slow read, so
    /// that the reader can meet it in both keys, in both of its rounds.
    pub(in crate::reshard) fn follow_reader(&mut self, peer: Peer) {
        let is_reader = peer == Peer::Transactions(TOKEN_READER);
        if is_reader && self.reshard.transactions.is_token_burst(self.now) {
            self.pause_client(TOKEN_WRITER, 0);
        }
    }

    /// The longest pause before a client's next pipeline.
    pub(super) fn think_time(&self, client: usize) -> Nanos {
        let state = &self.reshard.transactions;
        match (state.clients[client].is_idle(), self.now < state.burst_until) {
            (false, _) => self.commit_time(),
            // Their locks would make the slow reader take locks too.
            _ if state.is_token_burst(self.now) && client != TOKEN_READER => IDLE_PAUSE,
            (true, true) if self.shares_batches() => self.commit_time(),
            (true, true) => 6 * self.commit_time(),
            (true, false) => IDLE_PAUSE,
        }
    }
}
