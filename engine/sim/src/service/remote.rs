//! Remote clients, each a task with the production dispatcher, and with the responders of its
//! connections. During the faults, connections are reset or fall silent, while the node may still
//! get what was sent.

use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use ranges::bare::Inbox;
use ranges::remote::bare::{Action, Clocks, Dispatcher, Gateway, Member, Responder, Target};
use ranges::{Client, Service};

use super::World;
use super::process::TIMEOUT;
use crate::boot::SharedNode;
use crate::{NANOS_PER_MS, Nanos};

const CLIENTS: usize = 3;
/// The nodes whose addresses a client is given.
const SEEDS: usize = 2;
const DELAY_MAX: Nanos = 2 * NANOS_PER_MS;
/// After a fault, the node may get the last bytes this late, and then keeps the connection as long.
const LINGER_MAX: Nanos = 400 * NANOS_PER_MS;

/// The bytes in one direction, each part with the time of its arrival.
#[derive(Default)]
struct Pipe {
    in_flight: VecDeque<(Nanos, Vec<u8>)>,
    arrived: BytesMut,
}

impl Pipe {
    fn send(&mut self, at: Nanos, bytes: Vec<u8>) {
        let earliest = self.in_flight.back().map_or(0, |(at, _)| *at);
        self.in_flight.push_back((at.max(earliest), bytes));
    }

    /// Returns the unread bytes, if some have arrived since the last call.
    fn receive(&mut self, now: Nanos) -> Option<&mut BytesMut> {
        let due = self.in_flight.partition_point(|(at, _)| *at <= now);
        self.in_flight.drain(..due).for_each(|(_, bytes)| self.arrived.extend(bytes));
        (due > 0).then_some(&mut self.arrived)
    }
}

struct Connection {
    node: usize,
    /// The node's process, and its end of the connection.
    server: Option<(u64, Responder)>,
    to_node: Pipe,
    to_client: Pipe,
    /// After a fault: when the node drops its end. No new bytes are carried.
    ends_at: Option<Nanos>,
}

struct RemoteClient<S> {
    world: World<S>,
    inbox: Inbox,
    dispatcher: Dispatcher,
    /// By the dispatcher's numbers. They may outlast its end.
    connections: BTreeMap<u64, Connection>,
    first_seed: usize,
    /// During the faults, one write to a socket in this many breaks its connection.
    fault_interval: u64,
    timer: Option<(Nanos, oneshot::AsyncReceiver<()>)>,
}

impl<S: Service> World<S> {
    /// Makes [`World::client`] return new remote clients. A restore ends them.
    pub(crate) fn start_remote_clients(&self) {
        let start = |first_seed| {
            // A node checks only the requests that have at least its own timeout.
            let (client, inbox) = Client::detached(TIMEOUT + Duration::from_secs(1));
            let nonce = u128::from(self.random(u64::MAX)) << 64 | u128::from(self.random(u64::MAX));
            let mut remote = RemoteClient {
                world: self.clone(),
                inbox,
                dispatcher: Dispatcher::new(SEEDS, String::new(), S::name(), nonce),
                connections: BTreeMap::new(),
                first_seed,
                fault_interval: [15, 40, 200][self.random(3) as usize],
                timer: None,
            };
            self.spawn(poll_fn(move |context| remote.poll(context)));
            client
        };
        self.remote_clients.replace((0..CLIENTS).map(start).collect());
    }
}

impl<S: Service> RemoteClient<S> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let now = self.world.runtime.now();
        for number in Vec::from_iter(self.connections.keys().copied()) {
            self.run_node(number, now, context);
            self.run_client(number, now);
        }
        for action in self.dispatcher.poll(&self.inbox, now / NANOS_PER_MS) {
            match action {
                Action::Open(number, target) => self.open(number, &target),
                Action::Close(number) => self.break_connection(number, now),
            }
        }
        for number in Vec::from_iter(self.connections.keys().copied()) {
            let output = self.dispatcher.output(number).map(std::mem::take).unwrap_or_default();
            self.carry(number, output, now, |connection| &mut connection.to_node);
        }
        self.connections.retain(|_, it| it.ends_at.is_none_or(|at| now < at));
        self.inbox.notify(context.waker());
        self.set_timer(now, context);
        Poll::Pending
    }

    fn open(&mut self, number: u64, target: &Target) {
        let cluster = self.world.runtime.cluster();
        let node = match target {
            Target::Seed(index) => (self.first_seed + index) % cluster.plan.nodes,
            Target::Member(member) => member.node() as usize - 1,
        };
        let server = cluster.service().processes.get(&node).map(|process| {
            let client = self.world.clients.borrow()[node].clone();
            let registry = Arc::clone(process.store().store().registry());
            let locate = |spec: &engine::NodeSpec| {
                Some(Member::new(spec.id.0, (Ipv4Addr::LOCALHOST, 1).into(), None))
            };
            let retention = cluster.service().settings.retention;
            let gateway = Gateway::new(client, registry, retention, Vec::new(), locate);
            (process.id(), Responder::new(Arc::new(gateway)))
        });
        let (to_node, to_client) = Default::default();
        self.connections
            .insert(number, Connection { node, server, to_node, to_client, ends_at: None });
    }

    fn run_node(&mut self, number: u64, now: Nanos, context: &mut Context<'_>) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        let (node, cluster) = (connection.node, self.world.runtime.cluster());
        let process = cluster.service().processes.get(&node);
        connection.server.take_if(|(id, _)| process.is_none_or(|it| it.id() != *id));
        let input = connection.to_node.receive(now);
        let Some(((_, responder), process)) = connection.server.as_mut().zip(process) else {
            if input.is_some() {
                self.dispatcher.note_closed(number, "reset".to_owned(), false, now / NANOS_PER_MS);
            }
            return;
        };
        if let Some(input) = input {
            let now_ms = cluster.nodes[node].clock(now) / NANOS_PER_MS;
            let clocks = Clocks { now_ms, unix_ms: cluster.service_clock_ms(node) };
            responder.receive(input, &process.view(), clocks);
        }
        responder.poll(context.waker());
        assert!(!responder.has_refused(), "node {} has refused a remote client", node + 1);
        let output = std::mem::take(responder.output());
        drop(cluster);
        self.carry(number, output, now, |connection| &mut connection.to_client);
    }

    fn run_client(&mut self, number: u64, now: Nanos) {
        let connection = self.connections.get_mut(&number);
        if let Some(input) = connection.and_then(|it| it.to_client.receive(now)) {
            self.dispatcher.receive(number, input, now / NANOS_PER_MS);
        }
    }

    /// Sends bytes in two parts, or breaks the connection.
    fn carry(
        &mut self,
        number: u64,
        mut bytes: Vec<u8>,
        now: Nanos,
        pipe: fn(&mut Connection) -> &mut Pipe,
    ) {
        let (world, connection) = (&self.world, self.connections.get_mut(&number));
        let Some(connection) = connection.filter(|it| it.ends_at.is_none() && !bytes.is_empty())
        else {
            return;
        };
        let fails = world.has_faults() && world.random(self.fault_interval) == 0;
        let late = if fails && world.random(2) == 0 { world.random(LINGER_MAX) } else { 0 };
        let rest = bytes.split_off(world.random(bytes.len() as u64) as usize);
        for part in [bytes, rest] {
            pipe(connection).send(now + 1 + late + world.random(DELAY_MAX), part);
        }
        if !fails {
            return;
        }
        self.break_connection(number, now);
        if self.world.random(8) == 0 {
            self.world.count("silent connections");
        } else {
            self.world.count("reset connections");
            self.dispatcher.note_closed(number, "reset".to_owned(), false, now / NANOS_PER_MS);
        }
    }

    fn break_connection(&mut self, number: u64, now: Nanos) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        connection.to_client.in_flight.clear();
        connection.ends_at.get_or_insert(now + self.world.random(2 * LINGER_MAX));
    }

    fn set_timer(&mut self, now: Nanos, context: &mut Context<'_>) {
        let events = self.connections.values().flat_map(|it| {
            let arrival = |pipe: &Pipe| pipe.in_flight.front().map(|(at, _)| *at);
            [arrival(&it.to_node), arrival(&it.to_client), it.ends_at]
        });
        let upkeep = self.dispatcher.next_deadline_ms() * NANOS_PER_MS;
        let due = events.flatten().fold(upkeep, Nanos::min).max(now + 1000);
        self.timer.take_if(|(at, _)| *at <= now || due < *at);
        let executor = self.world.runtime.executor();
        let (_, timer) = self.timer.get_or_insert_with(|| (due, executor.timer(due)));
        assert!(Pin::new(timer).poll(context).is_pending(), "a timer fires before its time");
    }
}
