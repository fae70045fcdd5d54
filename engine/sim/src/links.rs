//! Peer connections: the real handshake, scheduler, inbox and backoff over the simulated network.
//! As in production, the node with the lower ID dials.

mod flow;
mod handshake;
mod paths;
mod secrets;
mod sender;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use multi_raft::PeerShard;
use net::identity::ClusterIdentity;
use net::{Backoff, Bulk, Channel, HANDSHAKE_TIMEOUT, Hello, Inbox, Peers, Session};
use raft_core::{Beat, BeatReply, GroupId, Message, NodeId, NodeMessage};

use self::flow::Transfer;
use self::handshake::{Inbound, Outbound};
pub(crate) use self::secrets::Secrets;
use self::sender::Sender;
use crate::network::{Network, Side};
use crate::queue::Queue;
use crate::{NANOS_PER_MS, Nanos};

const DIAL_WAIT: Nanos = 1000 * NANOS_PER_MS;
const SILENCE_MAX: Nanos = 4000 * NANOS_PER_MS;
/// The send buffer. It is smaller than a real one, so that runs exercise backpressure.
const UNSENT_BYTES_MAX: usize = 64 << 10;

/// Access to the network at the global virtual time `now`.
pub(crate) struct Wire<'a> {
    pub(crate) now: Nanos,
    pub(crate) network: &'a mut Network,
    pub(crate) queue: &'a mut Queue,
}

impl Wire<'_> {
    fn send(&mut self, conn: u64, side: Side, bytes: &[u8]) {
        self.network.send(self.now, conn, side, bytes, self.queue);
    }

    fn close(&mut self, conn: u64, side: Side) {
        self.network.close(self.now, conn, side, false, self.queue);
    }
}

enum State {
    Down { redial_at: Option<Nanos> },
    Dialing { conn: u64, until: Nanos },
    Handshaking { conn: u64, session: Box<Outbound>, input: BytesMut, until: Nanos },
    Up { conn: u64, side: Side },
}

struct PeerLink {
    peer: PeerShard,
    /// The number in the hellos of this connection.
    number: u32,
    state: State,
    /// That of the current connection or dial.
    channel: Channel,
    backoff: Backoff,
    finder: net::relay::PathFinder,
    sender: Sender,
    inbox: Inbox,
    beat: Option<Beat>,
    beat_reply: Option<BeatReply>,
    /// The last reply received, for a planted bug.
    received_reply: Option<BeatReply>,
    transfers: BTreeMap<GroupId, Transfer>,
    /// A queued message expects a reply, so sending it starts the timeout.
    is_asking: bool,
    unheard_since: Option<Nanos>,
    /// Added to the timeout until data is received, because one side was busy.
    grace: Nanos,
}

/// The peer connections of one shard. Times are on the clock of its node.
pub(crate) struct PeerLinks {
    own: Hello,
    peers: Peers,
    links: Vec<PeerLink>,
    identity: Option<ClusterIdentity>,
    secrets: Secrets,
    inbound: Vec<Inbound>,
    /// Only the bandwidth scenario has flow control.
    has_flow_control: bool,
    /// The established connections that a peer's new shard count has replaced.
    replaced: Vec<PeerShard>,
    /// The nodes whose hello has arrived.
    met: Vec<NodeId>,
    /// For a planted bug: only the first hello of a node sets its shard count.
    pub(crate) keeps_counts: bool,
    /// For a planted bug: a closed connection is never dialed again.
    pub(crate) never_redials: bool,
}

impl PeerLink {
    fn new(own: &Hello, peer: PeerShard, number: u32, redial_at: Option<Nanos>) -> Self {
        let seed = own.node.0 << 32 | peer.node().0 << 16 | u64::from(number - own.shard);
        Self {
            peer,
            number,
            state: State::Down { redial_at },
            channel: Channel::Plaintext,
            backoff: Backoff::new(seed),
            finder: Default::default(),
            sender: Sender::immediate(),
            inbox: Inbox::new(),
            beat: None,
            beat_reply: None,
            received_reply: None,
            transfers: BTreeMap::new(),
            is_asking: false,
            unheard_since: None,
            grace: 0,
        }
    }

    fn is_up(&self) -> bool {
        matches!(self.state, State::Up { .. })
    }

    fn conn(&self) -> Option<(u64, Side)> {
        match &self.state {
            State::Down { .. } => None,
            State::Dialing { conn, .. } | State::Handshaking { conn, .. } => Some((*conn, 0)),
            State::Up { conn, side } => Some((*conn, *side)),
        }
    }

    fn up(&mut self, conn: u64, side: Side, has_flow_control: bool, now: Nanos) {
        self.state = State::Up { conn, side };
        self.backoff.reset();
        let uptime = Duration::from_nanos(now);
        self.sender = if has_flow_control { Sender::windowed(uptime) } else { Sender::immediate() };
        self.inbox = Inbox::new();
        self.transfers.clear();
        (self.beat, self.beat_reply) = (None, None);
        (self.is_asking, self.unheard_since, self.grace) = (false, None, 0);
    }

    fn down(&mut self, own: NodeId, now: Nanos) {
        self.sender = Sender::immediate();
        self.transfers.clear();
        let wait = |link: &mut Self| now + link.backoff.next_wait().as_nanos() as u64;
        let redial_at = (own < self.peer.node()).then(|| wait(self));
        self.state = State::Down { redial_at };
    }
}

impl PeerLinks {
    pub(crate) fn new(own: Hello, nodes: usize, now: Nanos) -> Self {
        let others = (1..=nodes as u64).map(NodeId).filter(|n| *n != own.node);
        let first = |node| {
            let peer = PeerShard::new(node, own.shard, own.shards);
            PeerLink::new(&own, peer, own.shard, (own.node < node).then_some(now))
        };
        Self {
            own,
            peers: Peers::new(others.clone()),
            links: others.map(first).collect(),
            identity: None,
            secrets: Secrets::NONE,
            inbound: Vec::new(),
            has_flow_control: false,
            replaced: Vec::new(),
            met: Vec::new(),
            keeps_counts: false,
            never_redials: false,
        }
    }

    /// Whether all connections to a node are established.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        let mut of_node = self.links.iter().filter(|l| l.peer.node() == node).peekable();
        of_node.peek().is_some() && of_node.all(PeerLink::is_up)
    }

    /// The shard at the other end of the first connection to the node of `peer`.
    pub(crate) fn first_of(&self, peer: PeerShard) -> PeerShard {
        PeerShard::new(peer.node(), self.own.shard, peer.shards())
    }

    pub(crate) fn is_first(&self, peer: PeerShard) -> bool {
        self.first_of(peer) == peer
    }

    pub(crate) fn take_replaced(&mut self) -> Vec<PeerShard> {
        std::mem::take(&mut self.replaced)
    }

    /// Marks the connection that `hello` names as established. A new shard count first replaces all
    /// connections to its node.
    fn establish(
        &mut self,
        hello: &Hello,
        (conn, side): (u64, Side),
        now: Nanos,
        wire: &mut Wire<'_>,
    ) -> Option<&mut PeerLink> {
        let (own, node) = (self.own, hello.node);
        self.peers.observe(hello);
        let known = self.links.iter().find(|l| l.peer.node() == node)?.peer.shards();
        let shards =
            if self.keeps_counts && self.met.contains(&node) { known } else { hello.shards };
        self.met.extend(Some(node).filter(|node| !self.met.contains(node)));
        let peer = PeerShard::new(node, hello.shard, shards);
        for link in &self.links {
            let is_former = link.peer.node() == node && shards != known;
            let old =
                link.conn().filter(|(old, _)| *old != conn && (is_former || link.peer == peer));
            old.into_iter().for_each(|(old, side)| wire.close(old, side));
            self.replaced.extend((is_former && link.is_up()).then_some(link.peer));
        }
        if shards != known {
            self.links.retain(|link| link.peer.node() != node);
            let new =
                |number| PeerLink::new(&own, PeerShard::new(node, number, shards), number, None);
            self.links.extend(own.connections(shards).map(new));
        }
        for link in self.links.iter_mut().filter(|l| l.peer.node() == node && own.node < node) {
            if let State::Down { redial_at } = &mut link.state {
                redial_at.get_or_insert(now);
            }
        }
        let link = self.links.iter_mut().find(|link| link.peer == peer)?;
        link.up(conn, side, self.has_flow_control, now);
        Some(link)
    }

    fn established(&mut self, to: PeerShard) -> Option<&mut PeerLink> {
        let up = |l: &&mut PeerLink| l.peer == to && matches!(l.state, State::Up { .. });
        self.links.iter_mut().find(up)
    }

    pub(crate) fn push(&mut self, to: NodeId, group: GroupId, message: &Message) {
        if let Some(link) = self.links.iter_mut().find(|l| l.peer.serves(to, group) && l.is_up()) {
            link.is_asking |= matches!(message, Message::AppendEntries(m) if !m.entries.is_empty())
                || matches!(message, Message::Heartbeat(_));
            link.sender.push(group, message);
        }
    }

    /// Queues a coalesced heartbeat or its reply, replacing an unsent one.
    pub(crate) fn push_to_node(&mut self, to: PeerShard, message: NodeMessage) {
        let Some(link) = self.established(to) else { return };
        match message {
            NodeMessage::Beat(beat) => {
                link.is_asking = true;
                link.beat = Some(beat);
            }
            NodeMessage::BeatReply(reply) => link.beat_reply = Some(reply),
        }
    }

    /// Returns the next coalesced heartbeat or reply. Call it after taking the Raft messages.
    pub(crate) fn next_node_message(&mut self, from: PeerShard) -> Option<NodeMessage> {
        let link = self.links.iter_mut().find(|l| l.peer == from)?;
        let message = link.inbox.take_node_message()?;
        if let NodeMessage::BeatReply(reply) = &message {
            link.received_reply = Some(reply.clone());
        }
        Some(message)
    }

    /// For a planted bug: each peer's last reply, with the number of the unsent heartbeat.
    pub(crate) fn repeated_replies(&self) -> impl Iterator<Item = (PeerShard, NodeMessage)> {
        self.links.iter().filter_map(|link| {
            let beat = link.beat.as_ref().filter(|beat| beat.changes.is_empty())?;
            let reply = BeatReply { seq: beat.seq, ..link.received_reply.clone()? };
            Some((link.peer, NodeMessage::BeatReply(reply)))
        })
    }

    /// Returns the next snapshot chunk or control message received from a peer.
    pub(crate) fn next_bulk(&mut self, from: PeerShard) -> Option<Bulk> {
        self.links.iter_mut().find(|l| l.peer == from)?.inbox.take_bulk()
    }

    pub(crate) fn flush(&mut self, now: Nanos, wire: &mut Wire<'_>) {
        for link in &mut self.links {
            let State::Up { conn, side } = link.state else { continue };
            let uptime = Duration::from_nanos(now);
            link.sender.receive(&mut link.inbox, uptime);
            link.queue_chunks(uptime);
            // The send buffer is full, so the messages stay queued.
            if wire.network.unsent(conn, side) > UNSENT_BYTES_MAX {
                continue;
            }
            let reply = link.beat_reply.take().map(NodeMessage::BeatReply);
            let beat = link.beat.take().map(NodeMessage::Beat);
            let beats = beat.is_some() || reply.is_some();
            if link.sender.has_output() || beats {
                let mut bytes = Vec::new();
                reply.iter().chain(&beat).for_each(|m| net::seal_node_message(m, &mut bytes));
                link.sender.flush(uptime, &mut bytes);
                wire.send(conn, side, &bytes);
                if std::mem::take(&mut link.is_asking) {
                    link.unheard_since.get_or_insert(now);
                }
            }
        }
    }

    /// Starts the dials that are due, and closes the connections that have timed out. Returns the
    /// peers whose established connections were closed.
    pub(crate) fn advance_to(&mut self, now: Nanos, wire: &mut Wire<'_>) -> Vec<PeerShard> {
        let (own, mut down) = (self.own.node, Vec::new());
        let (never_redials, shard, mut is_first_up) = (self.never_redials, self.own.shard, false);
        for link in &mut self.links {
            let is_first = link.number == shard;
            if is_first {
                is_first_up = link.is_up();
            }
            match &link.state {
                State::Down { redial_at: Some(_) } if !is_first && !is_first_up => {
                    link.state = State::Down { redial_at: None };
                }
                State::Down { redial_at: Some(at) } if *at <= now && !never_redials => {
                    let [from, to] = [own, link.peer.node()]
                        .map(|node| wire.network.place_of(node, link.number));
                    let conn = wire.network.dial(wire.now, [from, to], None, wire.queue);
                    link.state = State::Dialing { conn, until: now + DIAL_WAIT };
                }
                State::Dialing { conn, until } | State::Handshaking { conn, until, .. }
                    if *until <= now =>
                {
                    wire.close(*conn, 0);
                    link.down(own, now);
                }
                State::Up { conn, side }
                    if link
                        .unheard_since
                        .is_some_and(|at| at + SILENCE_MAX + link.grace <= now) =>
                {
                    wire.close(*conn, *side);
                    link.down(own, now);
                    down.push(link.peer);
                }
                _ => {}
            }
        }
        down
    }

    /// Restarts the timeouts of the connections to `node`, or to all peers, by at most `grace`.
    /// Returns the peers of those that are established.
    pub(crate) fn extend_timeouts(
        &mut self,
        node: Option<NodeId>,
        now: Nanos,
        grace: Nanos,
    ) -> Vec<NodeId> {
        let is_busy =
            |link: &&mut PeerLink| link.is_up() && node.is_none_or(|n| n == link.peer.node());
        let extend = |link: &mut PeerLink| {
            link.grace = link.unheard_since.map_or(0, |at| now.saturating_sub(at).min(grace));
            link.peer.node()
        };
        self.links.iter_mut().filter(is_busy).map(extend).collect()
    }

    pub(crate) fn next_deadline(&self) -> Option<Nanos> {
        let deadlines = self.links.iter().filter_map(|l| match &l.state {
            State::Down { redial_at } => redial_at.filter(|_| !self.never_redials),
            State::Dialing { until, .. } | State::Handshaking { until, .. } => Some(*until),
            State::Up { .. } => l.unheard_since.map(|since| since + SILENCE_MAX + l.grace),
        });
        deadlines.min()
    }

    /// Starts the handshake of a dialed connection.
    pub(crate) fn connected(&mut self, conn: u64, now: Nanos, wire: &mut Wire<'_>) {
        let dialing =
            |l: &&mut PeerLink| matches!(l.state, State::Dialing { conn: c, .. } if c == conn);
        let Some(link) = self.links.iter_mut().find(dialing) else { return };
        let known = self.peers.incarnation(link.peer.node()).unwrap_or(0);
        let own = Hello { shard: link.number, ..self.own };
        let (peer, mut hello) = (link.peer.node(), Vec::new());
        let session = Session::dial(own, peer).not_before(known);
        // As in production, the dials alternate while the peer is admitted in plaintext.
        let identity = self.identity.as_ref();
        let falls_back = link.channel == Channel::Authenticated
            && identity.is_some_and(|it| it.admits_plaintext(peer));
        let is_plaintext = self.secrets == Secrets::NONE || falls_back;
        link.channel = if is_plaintext { Channel::Plaintext } else { Channel::Authenticated };
        self.secrets.dial(link.channel, &mut hello);
        let session = Box::new(Outbound::new(identity, session, peer, link.channel, &mut hello));
        wire.send(conn, 0, &hello);
        let until = now + HANDSHAKE_TIMEOUT.as_nanos() as u64;
        link.state = State::Handshaking { conn, session, input: BytesMut::new(), until };
    }

    /// Processes received bytes. If the connection is established, returns its peer and whether
    /// these bytes completed the handshake.
    pub(crate) fn received(
        &mut self,
        conn: u64,
        bytes: &[u8],
        now: Nanos,
        wire: &mut Wire<'_>,
    ) -> Option<(PeerShard, bool)> {
        if let Some(place) = self.inbound.iter().position(|inbound| inbound.conn == conn) {
            return self.accept(place, bytes, now, wire).map(|peer| (peer, true));
        }
        let own = self.own.node;
        let mut link = self.links.iter_mut().find(|l| l.conn().is_some_and(|(c, _)| c == conn))?;
        (link.unheard_since, link.grace) = (None, 0);
        let mut input = BytesMut::from(bytes);
        let mut came_up = false;
        if let State::Handshaking { session, input: before, .. } = &mut link.state {
            // A hello may span several packets.
            before.extend_from_slice(&input);
            input = std::mem::take(before);
            let mut out = Vec::new();
            let step = session.on_bytes(&mut input, &mut out);
            if !out.is_empty() {
                wire.send(conn, 0, &out);
            }
            match step {
                Ok(None) => {
                    *before = input;
                    return None;
                }
                Ok(Some(hello)) => {
                    link = self.establish(&hello, (conn, 0), now, wire)?;
                    came_up = true;
                }
                Err(error) => {
                    if error.is_pending() {
                        link.backoff.shorten();
                    }
                    wire.close(conn, 0);
                    link.down(own, now);
                    return None;
                }
            }
        }
        link.inbox.feed_from(&mut input);
        Some((link.peer, came_up))
    }

    /// Returns the next Raft message received from a peer.
    pub(crate) fn next_message(
        &mut self,
        from: PeerShard,
    ) -> Result<Option<(GroupId, Message)>, net::FrameError> {
        match self.links.iter_mut().find(|l| l.peer == from) {
            Some(link) => link.inbox.next(),
            None => Ok(None),
        }
    }

    /// Handles a closed connection. Returns its peer if it was established.
    pub(crate) fn closed(&mut self, conn: u64, now: Nanos) -> Option<PeerShard> {
        self.inbound.retain(|inbound| inbound.conn != conn);
        let own = self.own.node;
        let link = self.links.iter_mut().find(|l| l.conn().is_some_and(|(c, _)| c == conn))?;
        let was_up = matches!(link.state, State::Up { .. });
        link.down(own, now);
        was_up.then_some(link.peer)
    }
}
