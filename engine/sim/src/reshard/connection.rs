//! Client connections. The server side drives a real `flaredb::Connection` by the rules of the
//! engine's `transport/client/connection.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use engine::{ConnectionInfo, GroupId, NodeId, Outcome, Protocol, ProtocolContext, Ticket};
use flaredb::resp::reply::{Reply, put_command};

use super::host::{Caller, client_addr};
use super::socket::{Socket, follower_read_group};
use super::transactions::is_standalone;
use super::{Count, ReshardEvent, collections};
use crate::cluster::Cluster;
use crate::node::TICK;
use crate::{NANOS_PER_MS, Nanos};

/// The longest wait of a connection for its shard's next loop iteration.
const ITERATION: Nanos = 50_000;
/// The longest network delay between a client and a node.
const LATENCY: Nanos = 400_000;
/// A connection polls while a slot is in transit. After this many round trips its requests travel
/// ever more slowly, which keeps a long wait cheap to simulate.
const FAST_ROUND_TRIPS: u64 = 8;

/// The client at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Peer {
    Data(usize),
    Transactions(usize),
    Collections(usize),
    Keyspace,
    Operator,
    /// No client: the connection drives the sequencer of a shard.
    Sequencer,
}

/// The words of a command.
pub(super) type Words = Vec<String>;

/// Splits a command at spaces.
pub(super) fn words(command: &str) -> Words {
    command.split(' ').map(str::to_owned).collect()
}

/// The replies to a pipeline with their arrival times. Some are missing if the connection ended.
pub(super) type Replies = Vec<(Nanos, Reply)>;

/// A path on which messages stay in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Channel {
    Input,
    Output,
    /// To the group with this number.
    Requests(u64),
    Outcomes(u64),
}

/// A pipeline whose replies the client awaits.
struct Awaited {
    id: u64,
    commands: usize,
    /// A further delay of its requests, at most.
    stall: Nanos,
    replies: Replies,
    /// The start of an incomplete reply.
    partial: BytesMut,
}

struct Connection {
    peer: Peer,
    node: usize,
    shard: usize,
    /// `None` after the node has crashed.
    socket: Option<Socket>,
    awaited: Option<Awaited>,
    /// A further delay of every request to a group, at most.
    lag: Nanos,
    /// The arrival time of the last message on each channel.
    arrivals: BTreeMap<Channel, Nanos>,
}

/// The open connections, by ID. A client has at most one per node.
#[derive(Default)]
pub(super) struct Connections(BTreeMap<u64, Connection>);

impl Connections {
    /// The ID of the pipeline whose replies the client awaits.
    fn awaited(&self, id: u64) -> Option<u64> {
        Some(self.0.get(&id)?.awaited.as_ref()?.id)
    }

    fn socket(&mut self, id: u64) -> Option<&mut Socket> {
        self.0.get_mut(&id)?.socket.as_mut()
    }
}

impl Cluster {
    /// Returns the client's connection to `node`, or `None` if the node is down.
    pub(super) fn connect(&mut self, peer: Peer, node: usize) -> Option<u64> {
        let mut open = self.reshard.connections.0.iter().filter(|(_, c)| c.socket.is_some());
        if let Some((id, _)) = open.find(|(_, c)| (c.peer, c.node) == (peer, node)) {
            return Some(*id);
        }
        let server = Arc::clone(&self.reshard.context(node)?.server);
        let (id, shard) = (self.reshard.next_id(), self.rng.index(self.plan.shards_of(node)));
        let shard = if self.shares_batches() { 0 } else { shard };
        let info = ConnectionInfo { id, peer: client_addr(NodeId(0)), shard };
        let protocol = match peer {
            Peer::Transactions(client) if is_standalone(client) => {
                flaredb::Connection::standalone(info, server)
            }
            Peer::Collections(client) if collections::is_standalone(client) => {
                flaredb::Connection::standalone(info, server)
            }
            _ => flaredb::Connection::new(info, server),
        };
        self.add_connection(id, peer, (node, shard), Box::new(protocol));
        Some(id)
    }

    /// Starts the sequencer of each shard. It is driven like a connection without a client.
    pub(super) fn start_sequencers(&mut self, node: usize) {
        let Some(server) = self.reshard.context(node).map(|it| Arc::clone(&it.server)) else {
            return;
        };
        for shard in 0..self.plan.shards_of(node) {
            let (id, sequencer) =
                (self.reshard.next_id(), flaredb::Sequencer::new(shard, Arc::clone(&server)));
            self.add_connection(id, Peer::Sequencer, (node, shard), Box::new(sequencer));
            self.resume_soon(id);
        }
    }

    fn add_connection(
        &mut self,
        id: u64,
        peer: Peer,
        (node, shard): (usize, usize),
        protocol: Box<dyn Protocol>,
    ) {
        let socket = Some(Socket::new(protocol, peer == Peer::Sequencer));
        let arrivals = BTreeMap::new();
        let connection = Connection { peer, node, shard, socket, awaited: None, lag: 0, arrivals };
        self.reshard.connections.0.insert(id, connection);
    }

    /// Closes a connection. Its requests in flight get no replies.
    pub(super) fn disconnect(&mut self, connection: u64) {
        self.reshard.connections.0.remove(&connection);
        self.wake_connections();
    }

    /// The client closes its end. The server's stays open, as it does while it owes a reply.
    #[expect(clippy::unwrap_used, reason = "only tests call it")]
    pub(super) fn close_input(&mut self, connection: u64) {
        self.reshard.connections.socket(connection).unwrap().is_input_closed = true;
    }

    pub(super) fn set_lag(&mut self, connection: u64, lag: Nanos) {
        self.reshard.connections.0.entry(connection).and_modify(|open| open.lag = lag);
    }

    /// Sends a pipeline. The commands of one segment arrive together.
    pub(super) fn send_pipeline(&mut self, connection: u64, segments: &[Vec<Words>]) {
        let (id, commands) = (self.reshard.next_id(), segments.iter().map(Vec::len).sum());
        let commit_time = self.commit_time();
        let Some(open) = self.reshard.connections.0.get_mut(&connection) else { return };
        // A stall lets a handoff commit between the segments, with earlier ones still in flight.
        let stall = if segments.len() > 1 && self.rng.one_in(2) { 8 * commit_time } else { 0 };
        open.awaited =
            Some(Awaited { id, commands, stall, replies: Vec::new(), partial: BytesMut::new() });
        let (peer, node) = (open.peer, open.node + 1);
        for (place, segment) in segments.iter().enumerate() {
            let mut bytes = Vec::new();
            for command in segment {
                put_command(&mut bytes, &Vec::from_iter(command.iter().map(String::as_bytes)));
            }
            self.trace.note(self.now, &[44, connection, crate::hash(&bytes)], || {
                let text = Vec::from_iter(segment.iter().map(|words| words.join(" "))).join("; ");
                format!("{peer:?} to node {node}, connection {connection}: {text}")
            });
            let delay = if place == 0 { LATENCY } else { commit_time + stall };
            let event = ReshardEvent::Input { connection, bytes };
            self.transmit(connection, Channel::Input, delay, event);
        }
        // Without faults, a client waits long enough to notice a connection that never replies.
        let timeout_ms =
            if self.plan.faults.is_empty() { 5000 } else { self.rng.between(300, 4000) };
        let event = ReshardEvent::Timeout { connection, pipeline: id };
        self.schedule(self.now + timeout_ms * NANOS_PER_MS, event);
    }

    /// Makes the client give up on its pipeline at `at`, unless it has all replies by then.
    pub(super) fn time_out_early(&mut self, connection: u64, at: Nanos) {
        if let Some(pipeline) = self.reshard.connections.awaited(connection) {
            self.schedule(at, ReshardEvent::Timeout { connection, pipeline });
        }
    }

    /// Makes a blocked client close its connection at `at`, unless it has its reply by then.
    pub(super) fn abandon_at(&mut self, connection: u64, at: Nanos) {
        if let Some(pipeline) = self.reshard.connections.awaited(connection) {
            self.schedule(at, ReshardEvent::Abandon { connection, pipeline });
        }
    }

    pub(super) fn abandon_wait(&mut self, connection: u64, pipeline: u64) {
        if self.reshard.connections.awaited(connection) == Some(pipeline) {
            let peer = self.reshard.connections.0[&connection].peer;
            self.disconnect(connection);
            self.count_abandoned_wait();
            self.deliver_replies(peer, Vec::new());
        }
    }

    fn transmit(
        &mut self,
        connection: u64,
        channel: Channel,
        mut delay: Nanos,
        event: ReshardEvent,
    ) {
        let Some(open) = self.reshard.connections.0.get_mut(&connection) else { return };
        if let (Channel::Requests(_), Some(awaited)) = (channel, &mut open.awaited) {
            delay += std::mem::take(&mut awaited.stall) + open.lag;
        }
        let last = open.arrivals.entry(channel).or_default();
        let at = (self.now + self.rng.between(delay / 8, delay)).max(*last);
        *last = at;
        self.schedule(at, event);
    }

    pub(super) fn receive_input(&mut self, connection: u64, bytes: &[u8]) {
        let Some(socket) = self.reshard.connections.socket(connection) else { return };
        socket.input.extend_from_slice(bytes);
        socket.wants_input = true;
        self.resume_soon(connection);
    }

    /// Sends an outcome from its shard to its connection.
    pub(super) fn return_outcome(&mut self, id: u64, from: GroupId, ticket: Ticket, with: Outcome) {
        let event = ReshardEvent::Outcome { connection: id, ticket, outcome: with };
        self.transmit(id, Channel::Outcomes(from.number()), self.reshard_plan().hop, event);
    }

    pub(super) fn receive_outcome(&mut self, connection: u64, ticket: Ticket, outcome: Outcome) {
        let Some(socket) = self.reshard.connections.socket(connection) else { return };
        let order = socket.order.answered(ticket, outcome.is_ok());
        socket.outcomes.push((ticket, outcome));
        self.require(order);
        self.follow_reader(self.reshard.connections.0[&connection].peer);
        self.resume_soon(connection);
    }

    fn resume_soon(&mut self, connection: u64) {
        let Some(socket) = self.reshard.connections.socket(connection) else { return };
        if !std::mem::replace(&mut socket.is_resuming, true) {
            let at = self.now + self.rng.between(1000, ITERATION);
            self.schedule(at, ReshardEvent::Resume { connection });
        }
    }

    pub(super) fn expire_timer(&mut self, connection: u64) {
        let Some(socket) = self.reshard.connections.socket(connection) else { return };
        if socket.timer.take_if(|at| *at == self.now).is_some() {
            socket.is_woken = true;
            self.resume_soon(connection);
        }
    }

    /// Resumes the connections whose wakers were called.
    pub(super) fn wake_connections(&mut self) {
        for connection in Vec::from_iter(self.reshard.connections.0.keys().copied()) {
            let socket = self.reshard.connections.socket(connection);
            if let Some(socket) = socket.filter(|socket| socket.waker.take_wakeup()) {
                socket.is_woken = true;
                self.resume_soon(connection);
            }
        }
    }

    /// Whether reading the clock would leave the shard's time unchanged. Connections run between
    /// turns, so only then may they read under its leases.
    fn has_current_tick(&self, place: usize) -> bool {
        let node = &self.nodes[place];
        node.host.as_ref().is_some_and(|host| {
            host.slept == node.suspended && node.clock(self.now) < host.ticked + TICK
        })
    }

    /// Makes one protocol call: with the wake-up and outcomes, or else with the input.
    pub(super) fn resume(&mut self, connection: u64) {
        let Some(node) = self.reshard.connections.0.get(&connection).map(|c| c.node) else {
            return;
        };
        if self.nodes[node].paused_until > self.now {
            let at = self.nodes[node].paused_until.min(self.now + 100 * NANOS_PER_MS);
            return self.schedule(at, ReshardEvent::Resume { connection });
        }
        let (limit, unix_ms) =
            (self.reshard_plan().requests_max, self.nodes[node].wall_ms(self.now));
        let Some((process, view)) = self.reshard.context(node).map(|c| (c.process, c.view()))
        else {
            return;
        };
        let own_place = self.reshard.connections.0[&connection].shard * self.plan.nodes + node;
        let may_read = view.uses_read_leases() && self.has_current_tick(own_place);
        let Some(socket) = self.reshard.connections.socket(connection) else { return };
        let (mut output, mut requests, mut closing) = (Vec::new(), Vec::new(), false);
        socket.outstanding -= socket.outcomes.len();
        let mut context =
            ProtocolContext::new(&mut output, &mut requests, &mut closing, &view, unix_ms)
                .with_request_limit(limit.saturating_sub(socket.outstanding))
                .with_input_closed(socket.is_input_closed)
                .with_waker(socket.waker.clone());
        let (is_feeding, unread) =
            (socket.outcomes.is_empty() && !socket.is_woken, socket.input.len());
        if std::mem::take(&mut socket.is_woken) {
            socket.note_wakeup();
            socket.protocol.on_wake(&mut context);
        }
        for (ticket, outcome) in socket.outcomes.drain(..) {
            socket.protocol.on_outcome(ticket, outcome, &mut context);
        }
        if is_feeding {
            let host = self.nodes[own_place].host.as_mut().filter(|_| may_read);
            let (protocol, input) = (&mut socket.protocol, &mut socket.input);
            match host.map(|host| host.shard.local_reader()) {
                Some(reader) => protocol.on_bytes_with_reader(input, &mut context, reader),
                None => protocol.on_bytes(input, &mut context),
            }
            (socket.asked_hold, socket.wants_input) = (context.is_held(), false);
        }
        let (is_full, forwarded) = (context.is_full(), context.forwarded().to_vec());
        let timer = context.wake_delay().map(|delay| Nanos::try_from(delay.as_nanos()).ok());
        let timer = timer.map(|delay| delay.map(|delay| self.now + delay));
        let old_timer = socket.timer;
        socket.timer = timer.unwrap_or(old_timer);
        let submitted = socket.submit(connection, requests, &forwarded);
        let has_input = !socket.input.is_empty();
        let is_waiting = is_full || socket.asked_hold || has_input;
        socket.wants_input |= !is_feeding && has_input && !is_full
            || socket.asked_hold && socket.input.len() < unread && !socket.awaits_outcome()
            || !output.is_empty() && (is_waiting || socket.protocol.buffered_bytes() > 0);
        socket.is_resuming = false;
        socket.round_trips += u64::from(!submitted.is_empty());
        socket.round_trips *= u64::from(output.is_empty());
        let backoff = socket.round_trips.saturating_sub(FAST_ROUND_TRIPS) * 2 * NANOS_PER_MS;
        if socket.wants_input {
            self.resume_soon(connection);
        }
        if is_feeding && may_read {
            self.wake(own_place, self.now + ITERATION);
        }
        if let Some(at) = timer.flatten().filter(|at| Some(*at) != old_timer) {
            self.schedule(at, ReshardEvent::Timer { connection });
        }
        if closing {
            self.fail(format!("Client Errors: node {} closed connection {connection}", node + 1));
        }
        self.reshard.counts.add_if(!forwarded.is_empty(), Count::Forwarded);
        for (group, op, ticket, options) in submitted {
            self.trace.note(self.now, &[45, connection, group.0, ticket.0], || {
                format!("connection {connection} {ticket:?}: group {group} {op:?} {options:?}")
            });
            // A follower read stays in order with the other requests to its group.
            let target = follower_read_group(group, &op, &view).unwrap_or(group);
            let caller = Caller::Connection { connection, group: target, ticket };
            let submission = self.reshard.submission(group, op, options, caller);
            let place = self.plan.place_of(node, group);
            let event = ReshardEvent::Submit { place, process, submission };
            let hop = self.reshard_plan().hop + backoff;
            self.transmit(connection, Channel::Requests(target.number()), hop, event);
        }
        if !output.is_empty() {
            let event = ReshardEvent::Output { connection, bytes: output };
            self.transmit(connection, Channel::Output, LATENCY, event);
        }
        self.wake_connections();
    }

    pub(super) fn receive_output(&mut self, connection: u64, bytes: &[u8]) {
        let Some(open) = self.reshard.connections.0.get_mut(&connection) else { return };
        let peer = open.peer;
        self.trace.note(self.now, &[46, connection, crate::hash(bytes)], || {
            format!("{peer:?} from connection {connection}: {}", bytes.escape_ascii())
        });
        let surplus = format!("One Answer: connection {connection} sent a surplus or bad reply");
        let Some(mut awaited) = open.awaited.take() else { return self.fail(surplus) };
        awaited.partial.extend_from_slice(bytes);
        while let Ok(Some((reply, length))) = Reply::parse(&awaited.partial) {
            awaited.partial.advance(length);
            awaited.replies.push((self.now, reply));
        }
        if awaited.replies.len() < awaited.commands {
            open.awaited = Some(awaited);
        } else if awaited.replies.len() > awaited.commands || !awaited.partial.is_empty() {
            self.fail(surplus);
        } else {
            if open.socket.is_none() {
                self.reshard.connections.0.remove(&connection);
            }
            self.deliver_replies(peer, awaited.replies);
        }
    }

    /// The client closes the connection if it still awaits this pipeline.
    pub(super) fn time_out(&mut self, connection: u64, pipeline: u64) {
        let waits = |open: &Connection| open.socket.is_some() && self.is_blocking(open.peer);
        let all = &self.reshard.connections;
        if all.awaited(connection) != Some(pipeline) || waits(&all.0[&connection]) {
            return;
        }
        let all = &mut self.reshard.connections.0;
        let Some(Connection { peer, socket, awaited, arrivals, .. }) = all.remove(&connection)
        else {
            return;
        };
        self.trace.note(self.now, &[47, connection], || {
            format!("{peer:?} gives up on connection {connection}")
        });
        let is_idle = socket.is_some_and(|socket| {
            !socket.awaits_outcome() && !socket.is_resuming && socket.timer.is_none()
        });
        self.wake_connections();
        if is_idle && arrivals.values().all(|at| *at < self.now) {
            self.fail(format!(
                "One Answer: connection {connection} owes a reply but has no request in flight"
            ));
        } else if self.plan.faults.is_empty() {
            self.fail(format!("Client Errors: connection {connection} timed out without a fault"));
        }
        self.deliver_replies(peer, awaited.map(|awaited| awaited.replies).unwrap_or_default());
    }

    /// Ends the connections of a node that has crashed. Their clients notice shortly.
    pub(super) fn break_connections(&mut self, node: usize) {
        let mut timeouts = Vec::new();
        self.reshard.connections.0.retain(|id, open| {
            if open.node != node {
                return true;
            }
            open.socket = None;
            let pipeline = open.awaited.as_ref().map(|awaited| awaited.id);
            timeouts.extend(pipeline.map(|pipeline| (*id, pipeline)));
            pipeline.is_some()
        });
        for (connection, pipeline) in timeouts {
            let at = self.within_ms(20);
            self.schedule(at, ReshardEvent::Timeout { connection, pipeline });
        }
    }

    /// Whether any client awaits a reply.
    pub(super) fn has_pipelines_in_flight(&self) -> bool {
        self.reshard.connections.0.values().any(|open| open.awaited.is_some())
    }

    fn deliver_replies(&mut self, peer: Peer, replies: Replies) {
        match peer {
            Peer::Data(client) => self.requests_answered(client, &replies),
            Peer::Transactions(client) => self.transactions_answered(client, &replies),
            Peer::Collections(client) => self.collection_answered(client, &replies),
            Peer::Keyspace => self.keyspace_command_answered(&replies),
            Peer::Operator => self.operator_answered(&replies),
            Peer::Sequencer => unreachable!("a sequencer has no client"),
        }
    }
}
