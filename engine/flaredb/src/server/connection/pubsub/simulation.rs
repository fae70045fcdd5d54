//! A seeded simulation of pub/sub: real connections on three nodes, with delayed and lost node
//! messages, restarts, and writes that are refused, uncertain or aborted.
//!
//! One state machine stands in for the Raft group.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use engine::{
    ApplyBatch, ConnectionInfo, ConnectionWaker, Entry, GroupId, Index, LogId, NodeId, NodeSpec,
    NodeView, Op, Outcome, Protocol, ProtocolContext, Replies, RequestError, StateMachine, Term,
    Ticket,
};

use crate::config::settings::Settings;
use crate::kv::{Answer, COMMAND_VERSION, Kv, Query};
use crate::plant::PubSubPlant as Plant;
use crate::resp::reply::{Reply, put_command};
use crate::server::connection::Connection;
use crate::slots::placement;
use crate::state::Server;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// Steps with faults, and then as many without. A step is a millisecond.
const STEPS: u64 = 1500;
/// The first client of each node subscribes, and the other two publish.
const CLIENTS_PER_NODE: usize = 3;

type Check = Result<(), &'static str>;

/// A message's payload is its publisher's ID, its number, and a key that must exist by then.
type MessageId = (u64, u64);

struct Client {
    id: u64,
    connection: Connection,
    waker: ConnectionWaker,
    timer: Option<u64>,
    input: BytesMut,
    output: Vec<u8>,
    requests: VecDeque<(GroupId, Op, Ticket)>,
    /// For each awaited reply, the messages that it acknowledges unless it is an error or nil.
    awaited: VecDeque<Vec<MessageId>>,
    /// Whether the current pipeline was sent after the faults, with all subscriptions confirmed.
    is_reliable: bool,
    received: BTreeSet<MessageId>,
}

struct World {
    random: u64,
    now: u64,
    servers: Vec<Arc<Server>>,
    views: Vec<NodeView>,
    clients: Vec<Client>,
    /// Messages in transit, by sender and receiver.
    links: BTreeMap<(usize, usize), VecDeque<Bytes>>,
    kv: Kv,
    /// The source of connection IDs, message numbers and log indexes.
    counter: u64,
    /// Messages that every subscriber must receive.
    required: Vec<MessageId>,
    /// Replies to PUBLISH that counted the subscribers of all nodes.
    complete_counts: usize,
}

pub(super) fn server() -> Arc<Server> {
    Server::new(Settings::for_tests())
}

pub(super) fn view(own: NodeId) -> NodeView {
    let addr = ([127, 0, 0, 1], 1).into();
    let nodes = NODES.map(|id| NodeSpec { id, peer_addr: addr, client_addr: Some(addr) });
    let view = NodeView::new(own, 1, nodes.to_vec(), placement(&NODES, 1, 1, 3), 1, None);
    view.note_leader(GroupId(1), Some(own));
    NODES.iter().for_each(|node| view.note_command_version(*node, COMMAND_VERSION));
    view
}

impl Client {
    fn send(&mut self, line: &str, acknowledges: &[MessageId]) {
        let mut bytes = Vec::new();
        put_command(&mut bytes, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
        self.input.extend(bytes);
        self.awaited.push_back(acknowledges.to_vec());
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            random: seed,
            now: 0,
            servers: NODES.map(|_| server()).into(),
            views: NODES.map(view).into(),
            clients: Vec::new(),
            links: BTreeMap::new(),
            kv: server().state_machine(GroupId(1), 1),
            counter: 0,
            required: Vec::new(),
            complete_counts: 0,
        };
        world.clients = (0..3 * CLIENTS_PER_NODE).map(|place| world.connect(place)).collect();
        world.heal();
        world
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) as usize % limit
    }

    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn connect(&mut self, place: usize) -> Client {
        let (id, node) = (self.next_number(), place / CLIENTS_PER_NODE);
        let info = ConnectionInfo { id, peer: ([127, 0, 0, 1], 1).into(), shard: 0 };
        let open = if place.is_multiple_of(2) { Connection::new } else { Connection::standalone };
        let mut client = Client {
            id,
            connection: open(info, Arc::clone(&self.servers[node])),
            waker: ConnectionWaker::default(),
            timer: None,
            input: BytesMut::new(),
            output: Vec::new(),
            requests: VecDeque::new(),
            awaited: VecDeque::new(),
            is_reliable: false,
            received: BTreeSet::new(),
        };
        if place.is_multiple_of(CLIENTS_PER_NODE) {
            client.send(if node == 0 { "PSUBSCRIBE c*" } else { "SUBSCRIBE c" }, &[]);
        }
        client
    }

    fn cut(&mut self, a: usize, b: usize) {
        for (from, to) in [(a, b), (b, a)] {
            self.servers[from].messenger().disconnect(NODES[to]);
            self.links.remove(&(from, to));
        }
    }

    fn heal(&mut self) {
        for (from, to) in (0..9).map(|n| (n / 3, n % 3)).filter(|(from, to)| from != to) {
            self.links.entry((from, to)).or_insert_with(|| {
                self.servers[from].messenger().connect(NODES[to]);
                VecDeque::new()
            });
        }
    }

    fn inject_fault(&mut self) {
        let node = self.below(3);
        match self.below(200) {
            0 => {
                (0..3).for_each(|other| self.cut(node, other));
                self.servers[node] = server();
                for place in node * CLIENTS_PER_NODE..(node + 1) * CLIENTS_PER_NODE {
                    self.clients[place] = self.connect(place);
                }
            }
            1..4 => self.cut(node, (node + 1) % 3),
            4..12 => self.heal(),
            _ => {}
        }
    }

    /// Moves the queued node messages into a link, and delivers some.
    fn carry(&mut self, from: usize, to: usize) {
        let count = self.below(6);
        let Some(link) = self.links.get_mut(&(from, to)) else { return };
        link.extend(std::iter::from_fn(|| self.servers[from].messenger().take(NODES[to])));
        for message in link.drain(..count.min(link.len())) {
            self.servers[to].receive_from_node(NODES[from], &message);
        }
    }

    fn send_pipeline(&mut self, place: usize) {
        let mut subscribers = self.clients.iter().step_by(CLIENTS_PER_NODE);
        let is_reliable = self.now > STEPS && subscribers.all(|client| client.awaited.is_empty());
        self.clients[place].is_reliable = is_reliable;
        for _ in 0..=self.below(3) {
            let (choice, first, second) = (self.below(4), self.next_number(), self.next_number());
            let client = &mut self.clients[place];
            let id = client.id;
            let key = if choice == 0 { String::new() } else { format!("{{k}}{first}") };
            let publish = |number| format!("PUBLISH c {id}:{number}:{key}");
            if choice == 3 {
                client.send(&format!("WATCH {{k}}w{id}"), &[]);
                client.send(&format!("INCR {{k}}w{id}"), &[]);
            }
            if choice >= 2 {
                client.send("MULTI", &[]);
            }
            if choice >= 1 {
                client.send(&format!("SET {key} v"), &[]);
            }
            if choice >= 2 {
                client.send(&publish(first), &[]);
                client.send(&publish(second), &[]);
                client.send("EXEC", &[(id, first), (id, second)]);
            } else {
                client.send(&publish(first), &[(id, first)]);
            }
        }
    }

    fn perform(&mut self, op: &Op) -> Outcome {
        let fault = if self.now < STEPS { self.below(20) } else { usize::MAX };
        let id = LogId::new(Term(1), Index(self.next_number()));
        match op {
            Op::Write(_) if fault == 0 => Err(RequestError::NoLeader),
            Op::Write(_) if fault == 1 => Err(RequestError::Uncertain { id }),
            Op::Write(entry) => {
                let (entries, mut replies) =
                    ([Entry::command(id, entry.clone())], Replies::default());
                self.kv.apply(&mut ApplyBatch::new(&entries, &mut replies));
                let reply = Bytes::copy_from_slice(replies.reply(0));
                if fault == 2 { Err(RequestError::Uncertain { id }) } else { Ok(reply) }
            }
            Op::Read(query) | Op::ReadHere(query) => Ok(self.read(query)),
            Op::Admin(_) => unreachable!("no client sends an admin command"),
        }
    }

    fn read(&mut self, query: &Bytes) -> Bytes {
        let mut reply = Vec::new();
        self.kv.read_shared(query, &mut reply).unwrap_or_else(|| reply.into())
    }

    /// Gives a connection perhaps an outcome, then a due wake-up and its input.
    fn run_client(&mut self, place: usize) -> Check {
        let request = (self.below(3) == 0).then(|| self.clients[place].requests.pop_front());
        let outcome = request.flatten().map(|(_, op, ticket)| (ticket, self.perform(&op)));
        let (client, view) = (&mut self.clients[place], &self.views[place / CLIENTS_PER_NODE]);
        let (mut requests, mut closing) = (Vec::new(), false);
        let mut context =
            ProtocolContext::new(&mut client.output, &mut requests, &mut closing, view, self.now)
                .with_waker(client.waker.clone());
        if let Some((ticket, outcome)) = outcome {
            client.connection.on_outcome(ticket, outcome, &mut context);
        }
        if client.waker.take_wakeup() | client.timer.take_if(|at| *at <= self.now).is_some() {
            client.connection.on_wake(&mut context);
        }
        if !client.input.is_empty() {
            client.connection.on_bytes(&mut client.input, &mut context);
        }
        if let Some(delay) = context.wake_delay() {
            client.timer = Some(self.now.saturating_add(delay.as_millis() as u64));
        }
        client.requests.extend(requests);
        let output = std::mem::take(&mut client.output);
        let mut rest = &output[..];
        while let Some((reply, length)) = Reply::parse(rest).unwrap() {
            rest = &rest[length..];
            self.observe(place, &reply)?;
        }
        Ok(())
    }

    fn observe(&mut self, place: usize, reply: &Reply) -> Check {
        let client = &mut self.clients[place];
        if let Some(messages) = client.awaited.pop_front() {
            if client.is_reliable && !matches!(reply, Reply::Error(_) | Reply::Nil) {
                self.required.extend(&messages);
            }
            return match reply {
                Reply::Integer(4..) if !messages.is_empty() => Err("too many receivers"),
                _ => {
                    self.complete_counts +=
                        usize::from(*reply == Reply::Integer(3) && messages.len() == 1);
                    Ok(())
                }
            };
        }
        let Reply::Array(words) = reply else { panic!("unexpected reply {reply:?}") };
        let payload = std::str::from_utf8(words.last().and_then(Reply::as_bytes).unwrap()).unwrap();
        let [publisher, number, key] = Vec::from_iter(payload.split(':'))[..] else { panic!() };
        let message: MessageId = (publisher.parse().unwrap(), number.parse().unwrap());
        if !client.received.insert(message) {
            return Err("delivered twice");
        } else if client.received.range(message..(message.0 + 1, 0)).count() > 1 {
            return Err("out of order");
        }
        let value = self.read(&Query::Get(key.as_bytes()).encode(0));
        let is_committed = key.is_empty() || Answer::decode(&value) == Some(Answer::Bulk(b"v"));
        if is_committed { Ok(()) } else { Err("delivered without commit") }
    }

    fn run(mut self) -> Check {
        let is_idle = |client: &Client| client.awaited.is_empty();
        let mut idle_steps = 0;
        while idle_steps < 300 {
            self.now += 1;
            match self.now {
                ..STEPS => self.inject_fault(),
                STEPS => self.heal(),
                now if now > 10 * STEPS => return Err("a reply never came"),
                _ => {}
            }
            let (from, to, place) = (self.below(3), self.below(3), self.below(self.clients.len()));
            self.carry(from, to);
            if self.now >= 2 * STEPS {
                idle_steps += u64::from(self.clients.iter().all(is_idle));
            } else if place % CLIENTS_PER_NODE != 0 && is_idle(&self.clients[place]) {
                self.send_pipeline(place);
            }
            self.run_client(place)?;
        }
        assert!(self.required.len() > 20 && self.complete_counts > 0, "too little has happened");
        let has_all = |client: &Client| self.required.iter().all(|m| client.received.contains(m));
        let mut subscribers = self.clients.iter().step_by(CLIENTS_PER_NODE);
        if subscribers.all(has_all) { Ok(()) } else { Err("lost without a fault") }
    }
}

#[test]
fn messages_arrive_once_in_order_and_after_their_commit() {
    for seed in test_support::settings::seeds(8) {
        assert_eq!(World::new(seed).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn every_planted_bug_is_found() {
    for (plant, expected) in [
        (Plant::SentTwice, "delivered twice"),
        (Plant::TransactionReordered, "out of order"),
        (Plant::PublishOvertakes, "delivered without commit"),
        (Plant::PublishedBeforeCommit, "delivered without commit"),
        (Plant::PublishedAfterAbort, "delivered without commit"),
        (Plant::FailedWriteIgnored, "delivered without commit"),
    ] {
        engine::internal::plant_switch::set(Some(plant));
        let seed = (0..10).find(|seed| World::new(*seed).run() == Err(expected));
        println!("{plant:?}: {expected}, seed {seed:?}");
        assert!(seed.is_some(), "{plant:?} was not found");
    }
}
