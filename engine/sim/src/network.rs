//! The simulated network. As with TCP, a connection delivers bytes in order, without duplicates, or
//! breaks. Packet loss causes a delay and low bandwidth causes queueing. A partition holds data
//! until it heals or the connection closes, and a reset may cut a frame short.

use std::collections::BTreeMap;

use bytes::BytesMut;
use net::health::Segments;
use net::{DIALED_KEEPALIVE, DIALED_SILENCE_MAX};
use raft_core::NodeId;

use crate::queue::{Event, Queue};
use crate::rng::Rng;
use crate::{NANOS_PER_MS, Nanos};

/// The delay of a lost packet until its retransmission.
const RESEND: Nanos = 200 * NANOS_PER_MS;

/// Packets are scheduled at most this long before their link becomes free.
const AHEAD: Nanos = NANOS_PER_MS / 2;
/// The maximum size of a packet.
const PACKET_BYTES_MAX: usize = 16 << 10;

/// The dialer's TCP keepalive: its interval, and the unanswered probes that close a connection.
const PROBE: Nanos = DIALED_KEEPALIVE.as_nanos() as Nanos;
const UNANSWERED_MAX: u128 = DIALED_SILENCE_MAX.as_nanos() / DIALED_KEEPALIVE.as_nanos();

/// One end of a connection: 0 dialed, 1 accepted.
pub(crate) type Side = usize;

/// The current properties of the link from one node to another.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    pub(crate) cut: bool,
    pub(crate) delay: Nanos,
    pub(crate) jitter: Nanos,
    /// Lost packets per thousand.
    pub(crate) loss: u64,
    /// Bytes per millisecond.
    pub(crate) bandwidth: u64,
}

impl Default for Link {
    fn default() -> Self {
        let (delay, jitter) = (NANOS_PER_MS / 10, NANOS_PER_MS / 10);
        Self { cut: false, delay, jitter, loss: 0, bandwidth: 100_000 }
    }
}

#[derive(Debug, Default)]
struct Direction {
    /// The bytes that are unsent because the link is cut or busy.
    waiting: BytesMut,
    /// Whether an [`Event::Transmit`] is scheduled.
    is_scheduled: bool,
    last_arrival: Nanos,
    /// The number of packets sent, of which `lost` were retransmitted.
    sent: u32,
    lost: u32,
}

/// A connection.
#[derive(Debug)]
pub(crate) struct Conn {
    /// The places at its ends.
    pub(crate) nodes: [usize; 2],
    pub(crate) open: [bool; 2],
    /// The node that relays it.
    pub(crate) via: Option<usize>,
    directions: [Direction; 2],
    /// Consecutive keepalive probes without a reply.
    unanswered: u128,
}

/// All connections, and the links that carry them.
#[derive(Debug)]
pub(crate) struct Network {
    nodes: usize,
    /// The shard count of each node.
    shards: Vec<usize>,
    links: Vec<Link>,
    /// When each link finishes transmitting its scheduled packets.
    free_at: Vec<Nanos>,
    has_deep_buffers: bool,
    pub(crate) conns: BTreeMap<u64, Conn>,
    next: u64,
    rng: Rng,
}

impl Network {
    pub(crate) fn new(shards: Vec<usize>, rng: Rng) -> Self {
        let nodes = shards.len();
        let links = vec![Link::default(); nodes * nodes];
        let conns = BTreeMap::new();
        let free_at = vec![0; nodes * nodes];
        Self { nodes, shards, links, free_at, has_deep_buffers: false, conns, next: 0, rng }
    }

    /// Gives each link these properties, and one unlimited queue for all its connections. Senders
    /// then feel no backpressure. Packets are as large as possible, which saves events.
    pub(crate) fn use_deep_buffers(&mut self, bandwidth: u64, delay: Nanos) {
        self.links.fill(Link { bandwidth, delay, ..Link::default() });
        self.has_deep_buffers = true;
    }

    pub(crate) fn set_shards(&mut self, node: usize, shards: usize) {
        self.shards[node] = shards;
    }

    /// The place of the shard to which a node passes the connection with this number.
    pub(crate) fn place_of(&self, node: NodeId, number: u32) -> usize {
        let node = node.0 as usize - 1;
        number as usize % self.shards[node] * self.nodes + node
    }

    pub(crate) fn link(&mut self, from: usize, to: usize) -> &mut Link {
        let index = self.link_index(from, to);
        &mut self.links[index]
    }

    /// Returns the index of the link between two places. The shards of a node share its links.
    fn link_index(&self, from: usize, to: usize) -> usize {
        from % self.nodes * self.nodes + to % self.nodes
    }

    /// Whether the link between two nodes works in both directions.
    pub(crate) fn connects(&self, a: usize, b: usize) -> bool {
        !self.links[self.link_index(a, b)].cut && !self.links[self.link_index(b, a)].cut
    }

    pub(crate) fn is_relayed(&self, conn: u64) -> bool {
        self.conns.get(&conn).is_some_and(|c| c.via.is_some())
    }

    pub(crate) fn segments(&self, (conn, side): (u64, Side)) -> Option<Segments> {
        self.conns
            .get(&conn)
            .map(|c| Segments::new(c.directions[side].sent, c.directions[side].lost))
    }

    /// Returns the link on which one side sends. For a relayed connection, it combines both hops.
    fn path(&self, conn: u64, side: Side) -> Link {
        let Conn { nodes, via, .. } = self.conns[&conn];
        let (from, to) = (nodes[side], nodes[1 - side]);
        let Some(via) = via else { return self.links[self.link_index(from, to)] };
        let (first, second) =
            (self.links[self.link_index(from, via)], self.links[self.link_index(via, to)]);
        Link {
            cut: first.cut || second.cut,
            delay: first.delay + second.delay,
            jitter: first.jitter + second.jitter,
            loss: first.loss + second.loss,
            bandwidth: first.bandwidth.min(second.bandwidth),
        }
    }

    /// Opens a connection from the first place to the second, and returns its ID.
    pub(crate) fn dial(
        &mut self,
        now: Nanos,
        nodes: [usize; 2],
        via: Option<usize>,
        queue: &mut Queue,
    ) -> u64 {
        self.next += 1;
        let conn = self.next;
        let directions = [Direction::default(), Direction::default()];
        self.conns
            .insert(conn, Conn { nodes, open: [true, false], via, directions, unanswered: 0 });
        if !self.path(conn, 0).cut && !self.path(conn, 1).cut {
            let there = now + self.latency(conn, 0);
            queue.push(there, Event::Accept { conn });
        }
        conn
    }

    /// Completes the TCP handshake, and starts the dialer's keepalive.
    pub(crate) fn accepted(&mut self, now: Nanos, conn: u64, queue: &mut Queue) {
        if !self.conns.contains_key(&conn) {
            return;
        }
        let back = now + self.latency(conn, 1);
        if let Some(c) = self.conns.get_mut(&conn) {
            c.open[1] = true;
            c.directions[1].last_arrival = back;
        }
        queue.push(back, Event::Connected { conn });
        queue.push(back + PROBE, Event::Keepalive { conn });
    }

    /// Sends a keepalive probe. `runs` tells whether the accepting node is up. A node that has
    /// restarted no longer knows the connection, and resets it.
    pub(crate) fn probe(&mut self, now: Nanos, conn: u64, runs: bool, queue: &mut Queue) {
        if !self.is_open(conn, 0) {
            return;
        }
        let cut = self.path(conn, 0).cut || self.path(conn, 1).cut;
        let Some(c) = self.conns.get_mut(&conn) else { return };
        let answered = runs && !cut;
        c.unanswered = if answered { 0 } else { c.unanswered + 1 };
        if answered && !c.open[1] || c.unanswered >= UNANSWERED_MAX {
            return queue.push(now, Event::Closed { conn, side: 0 });
        }
        queue.push(now + PROBE, Event::Keepalive { conn });
    }

    fn latency(&mut self, conn: u64, side: Side) -> Nanos {
        let link = self.path(conn, side);
        link.delay + self.rng.below(link.jitter + 1)
    }

    /// Sends bytes from one side. They arrive in packets, at the bandwidth of the link.
    pub(crate) fn send(
        &mut self,
        now: Nanos,
        conn: u64,
        side: Side,
        bytes: &[u8],
        queue: &mut Queue,
    ) {
        let Some(c) = self.conns.get_mut(&conn).filter(|c| c.open[side]) else { return };
        c.directions[side].waiting.extend_from_slice(bytes);
        self.transmit(now, conn, side, queue);
    }

    /// Returns the number of bytes in the send buffer of one side.
    pub(crate) fn unsent(&self, conn: u64, side: Side) -> usize {
        self.conns.get(&conn).map_or(0, |c| c.directions[side].waiting.len())
    }

    /// Transmits buffered bytes until none are left or the link is busy.
    pub(crate) fn transmit(&mut self, now: Nanos, conn: u64, side: Side, queue: &mut Queue) {
        let Some(nodes) = self.conns.get(&conn).filter(|c| c.open[side]).map(|c| c.nodes) else {
            return;
        };
        let (from, to) = (nodes[side], nodes[1 - side]);
        let link = self.path(conn, side);
        if link.cut {
            return;
        }
        loop {
            let number = self.link_index(from, to);
            let free_at = self.free_at[number];
            let Some(c) = self.conns.get_mut(&conn) else { return };
            let direction = &mut c.directions[side];
            if direction.waiting.is_empty() {
                return;
            }
            if free_at > now + AHEAD && !self.has_deep_buffers {
                if !std::mem::replace(&mut direction.is_scheduled, true) {
                    queue.push(free_at - AHEAD, Event::Transmit { conn, side });
                }
                return;
            }
            let most = direction.waiting.len().min(PACKET_BYTES_MAX);
            let is_full = self.has_deep_buffers || self.rng.one_in(2);
            let length = if is_full { most } else { 1 + self.rng.index(most) };
            let bytes = direction.waiting.split_to(length).to_vec();
            let lost = self.rng.per_mille(link.loss);
            (direction.sent, direction.lost) =
                (direction.sent + 1, direction.lost + u32::from(lost));
            let left = now.max(free_at) + length as u64 * NANOS_PER_MS / link.bandwidth.max(1);
            self.free_at[number] = left;
            let at = left + self.latency(conn, side) + if lost { RESEND } else { 0 };
            let Some(c) = self.conns.get_mut(&conn) else { return };
            let arrival = at.max(c.directions[side].last_arrival + 1);
            c.directions[side].last_arrival = arrival;
            queue.push(arrival, Event::Arrive { conn, to: 1 - side, bytes });
        }
    }

    /// Resumes transmission after the link has become free or has healed.
    pub(crate) fn resume(&mut self, now: Nanos, conn: u64, side: Side, queue: &mut Queue) {
        if let Some(c) = self.conns.get_mut(&conn) {
            c.directions[side].is_scheduled = false;
            self.transmit(now, conn, side, queue);
        }
    }

    /// Heals a link, and schedules the transmission of the bytes that it held back.
    pub(crate) fn heal(&mut self, now: Nanos, from: usize, to: usize, queue: &mut Queue) {
        *self.link(from, to) = Link::default();
        let number = self.link_index(from, to);
        self.free_at[number] = now;
        let nodes = self.nodes;
        let again = now + self.rng.between(1, RESEND);
        for (conn, c) in &mut self.conns {
            for side in 0..2 {
                let this = c.nodes[side] % nodes == from && c.nodes[1 - side] % nodes == to;
                if (this || c.via.is_some()) && !c.directions[side].waiting.is_empty() {
                    c.directions[side].is_scheduled = true;
                    queue.push(again, Event::Transmit { conn: *conn, side });
                }
            }
        }
    }

    /// Closes one side. The other side is notified, unless `silent` is set or the link is cut.
    pub(crate) fn close(
        &mut self,
        now: Nanos,
        conn: u64,
        side: Side,
        silent: bool,
        queue: &mut Queue,
    ) {
        let Some(c) = self.conns.get_mut(&conn) else { return };
        c.open[side] = false;
        if !c.open[1 - side] {
            self.conns.remove(&conn);
        } else if !silent && !self.path(conn, side).cut {
            let at = now + self.latency(conn, side);
            queue.push(at, Event::Closed { conn, side: 1 - side });
        }
    }

    /// Resets a connection. Each side notices after its own delay.
    pub(crate) fn reset(&mut self, now: Nanos, conn: u64, queue: &mut Queue) {
        if !self.conns.contains_key(&conn) {
            return;
        }
        for side in 0..2 {
            let at = now + self.latency(conn, 1 - side);
            queue.push(at, Event::Closed { conn, side });
        }
    }

    /// Whether this side of the connection is open.
    pub(crate) fn is_open(&self, conn: u64, side: Side) -> bool {
        self.conns.get(&conn).is_some_and(|c| c.open[side])
    }
}
