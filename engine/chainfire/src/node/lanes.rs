//! The connections to the other members: one each, dialled by the node with the lower number, kept
//! up for ever. The wire is that of the engine's shards (see PROTOCOL.md of `net`), as shard 0 of
//! 1.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use net::{
    Backoff, Bulk, FEATURE_NOTES, FEATURE_SNAPSHOTS, HANDSHAKE_TIMEOUT, Hello, Inbox,
    NOTE_BYTES_MAX, Outbox, OutboxLimits, PROTOCOL_VERSION, Peers, Refusal, Session, SessionEvent,
    Tls, encode_hello, read_hello, validate,
};
use raft_core::{ConfState, Entry, GroupId, Message, NodeId};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

use super::identity::Identity;
use super::talk::{Talk, VERSION};
use super::wire::{Wire, refused};

/// What came from other members and was not yet looked at; beyond it nothing more is read.
const ARRIVALS_MAX: usize = 4096;
/// Talk to one member that has not left; beyond it more is dropped with the connection.
const TALK_BYTES_MAX: usize = 64 << 20;

/// Connections of which nobody knows yet whose they are: each takes a file that the log may need.
const STRANGERS_MAX: usize = 16;
/// Addresses that are known of one member; older ones are forgotten.
const ADDRESSES_MAX: usize = 4;

/// What a lane brings.
#[derive(Debug)]
pub(crate) enum Arrival {
    Message(NodeId, Message),
    Talk(NodeId, Talk),
    Bulk(NodeId, Bulk),
    /// The connection is new or gone: what was on its way in either direction is lost.
    Broken(NodeId),
}

/// What is to leave for one member.
struct Lane {
    peer: NodeId,
    /// Where it may be reached, the likeliest first: some may be out of date.
    addresses: RefCell<VecDeque<SocketAddr>>,
    outbox: RefCell<Outbox>,
    talk: RefCell<Vec<u8>>,
    bulk: RefCell<Vec<u8>>,
    wake: Notify,
    /// The number of the newest connection; earlier ones end.
    connection: Cell<u64>,
    up: Cell<bool>,
    /// The version of talk that the member understands.
    version: Cell<u8>,
}

impl Lane {
    fn has_output(&self) -> bool {
        let quiet = self.talk.borrow().is_empty() && self.bulk.borrow().is_empty();
        !quiet || !self.outbox.borrow().is_empty()
    }

    /// Talk first, so that the place of a command is known before the command; bulk last.
    fn seal_into(&self, out: &mut Vec<u8>) {
        let mut talk = self.talk.borrow_mut();
        for note in talk.chunks(NOTE_BYTES_MAX) {
            Bulk::Note(Bytes::copy_from_slice(note)).seal_into(out);
        }
        talk.clear();
        self.outbox.borrow_mut().seal_into(out);
        out.append(&mut self.bulk.borrow_mut());
    }

    fn clear(&self) {
        self.talk.borrow_mut().clear();
        self.outbox.borrow_mut().clear();
        self.bulk.borrow_mut().clear();
    }
}

struct Shared {
    own: Hello,
    group: GroupId,
    tls: Option<Tls>,
    peers: RefCell<Peers>,
    lanes: RefCell<BTreeMap<NodeId, Rc<Lane>>>,
    arrivals: mpsc::Sender<Arrival>,
}

/// All connections. Tasks of the thread that made it; they end with its runtime.
pub(crate) struct Lanes(Rc<Shared>);

impl Lanes {
    pub(crate) fn open(
        identity: &Identity,
        group: GroupId,
        tls: Option<Tls>,
        listener: TcpListener,
    ) -> (Self, mpsc::Receiver<Arrival>) {
        let own = Hello {
            protocol_version: PROTOCOL_VERSION,
            cluster_id: identity.cluster,
            node: identity.node,
            incarnation: identity.incarnation,
            shard: 0,
            shards: 1,
            features: FEATURE_SNAPSHOTS | FEATURE_NOTES,
            command_version: VERSION,
            key_groups: 0,
        };
        let (arrivals, arrived) = mpsc::channel(ARRIVALS_MAX);
        let shared = Rc::new(Shared {
            own,
            group,
            tls,
            peers: RefCell::default(),
            lanes: RefCell::default(),
            arrivals,
        });
        spawn_local(accept(Rc::clone(&shared), listener));
        (Self(shared), arrived)
    }

    /// A member may be reached at this address from now on.
    pub(crate) fn meet(&self, peer: NodeId, address: SocketAddr) {
        let shared = &self.0;
        if peer == shared.own.node {
            return;
        }
        if let Some(lane) = shared.lanes.borrow().get(&peer) {
            let mut addresses = lane.addresses.borrow_mut();
            if !addresses.contains(&address) {
                addresses.push_front(address);
                addresses.truncate(ADDRESSES_MAX);
            }
            return;
        }
        shared.peers.borrow_mut().admit(peer);
        let lane = Rc::new(Lane {
            peer,
            addresses: RefCell::new(VecDeque::from([address])),
            outbox: RefCell::new(Outbox::new(OutboxLimits::default())),
            talk: RefCell::default(),
            bulk: RefCell::default(),
            wake: Notify::new(),
            connection: Cell::new(0),
            up: Cell::new(false),
            version: Cell::new(0),
        });
        shared.lanes.borrow_mut().insert(peer, Rc::clone(&lane));
        if shared.own.node < peer {
            spawn_local(dial(Rc::clone(shared), lane));
        }
    }

    /// Puts something on its way, if there is one.
    fn with(&self, to: NodeId, put: impl FnOnce(&Lane)) -> bool {
        let lanes = self.0.lanes.borrow();
        lanes.get(&to).filter(|lane| lane.up.get()).map(|lane| put(lane)).is_some()
    }

    pub(crate) fn send(&self, to: NodeId, message: &Message) {
        self.with(to, |lane| {
            lane.outbox.borrow_mut().push(self.0.group, message);
        });
    }

    /// The newest version of commands that all members are known to understand.
    pub(crate) fn command_version(&self, members: &ConfState) -> u8 {
        let lanes = self.0.lanes.borrow();
        let ids = [&members.voters, &members.voters_outgoing, &members.learners];
        let others = ids.into_iter().flatten().filter(|id| **id != self.0.own.node);
        let known = others.map(|id| lanes.get(id).map_or(0, |lane| lane.version.get()));
        known.min().unwrap_or(VERSION)
    }

    /// False if there is no connection, or the member would not understand.
    pub(crate) fn talk(&self, to: NodeId, talk: &Talk) -> bool {
        let mut understands = false;
        self.with(to, |lane| {
            understands = talk.version() <= lane.version.get();
            if understands {
                talk.put(&mut lane.talk.borrow_mut());
            }
        });
        understands
    }

    pub(crate) fn bulk(&self, to: NodeId, bulk: &Bulk) {
        self.with(to, |lane| bulk.seal_into(&mut lane.bulk.borrow_mut()));
    }

    pub(crate) fn is_up(&self, to: NodeId) -> bool {
        self.0.lanes.borrow().get(&to).is_some_and(|lane| lane.up.get())
    }

    /// Lets everything leave that was put in.
    pub(crate) fn flush(&self) {
        for lane in self.0.lanes.borrow().values().filter(|lane| lane.has_output()) {
            lane.wake.notify_one();
        }
    }
}

/// Dials a member, again and again.
async fn dial(shared: Rc<Shared>, lane: Rc<Lane>) {
    let mut backoff = Backoff::new(shared.own.incarnation ^ lane.peer.0);
    loop {
        let greeted = timeout(HANDSHAKE_TIMEOUT, greet(&shared, &lane)).await;
        match greeted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok((wire, rest)) => {
                backoff.reset();
                carry(&shared, &lane, wire, rest).await;
            }
            Err(error) => {
                tracing::debug!(peer = %lane.peer, %error, "a member is not reached");
                lane.addresses.borrow_mut().rotate_left(1);
            }
        }
        sleep(backoff.next_wait()).await;
    }
}

async fn greet(shared: &Shared, lane: &Lane) -> io::Result<(Wire, BytesMut)> {
    let address = lane.addresses.borrow().front().copied();
    let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
    let stream = TcpStream::connect(address).await?;
    let secure = shared.tls.as_ref().map(|tls| tls.dial(lane.peer)).transpose().map_err(refused)?;
    let mut wire = Wire::new(stream, secure)?;
    let known = shared.peers.borrow().incarnation(lane.peer).unwrap_or(0);
    let mut session = Session::dial(shared.own, lane.peer).not_before(known);
    let (mut input, mut output) = (BytesMut::new(), Vec::new());
    loop {
        match session.on_bytes(&mut input, &mut output).map_err(unwelcome)? {
            SessionEvent::Established(theirs) => {
                shared.peers.borrow_mut().observe(&theirs);
                lane.version.set(theirs.command_version);
                return Ok((wire, input));
            }
            SessionEvent::Waiting => {
                wire.write(&mut output)?;
                wire.more(&mut input).await?;
            }
        }
    }
}

/// Answers members that dial.
async fn accept(shared: Rc<Shared>, listener: TcpListener) {
    let mut strangers: VecDeque<JoinHandle<()>> = VecDeque::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "no connection can be accepted");
                sleep(HANDSHAKE_TIMEOUT / 50).await;
                continue;
            }
        };
        // Members say at once who they are: whoever has said nothing for longest gives way.
        strangers.retain(|stranger| !stranger.is_finished());
        if strangers.len() >= STRANGERS_MAX {
            if let Some(oldest) = strangers.pop_front() {
                oldest.abort();
                // Then its file is free.
                let _ = oldest.await;
            }
        }
        let shared = Rc::clone(&shared);
        let stranger = spawn_local(async move {
            match timeout(HANDSHAKE_TIMEOUT, answer(&shared, stream)).await {
                Ok(Ok((lane, wire))) => {
                    spawn_local(async move {
                        carry(&shared, &lane, wire, BytesMut::new()).await;
                    });
                }
                Ok(Err(error)) => tracing::debug!(%error, "a stranger was refused"),
                Err(_) => tracing::debug!("a stranger said nothing"),
            }
        });
        strangers.push_back(stranger);
    }
}

async fn answer(shared: &Shared, stream: TcpStream) -> io::Result<(Rc<Lane>, Wire)> {
    let secure = shared.tls.as_ref().map(Tls::accept).transpose().map_err(refused)?;
    let mut wire = Wire::new(stream, secure)?;
    let mut input = BytesMut::new();
    let theirs = loop {
        if let Some(hello) = read_hello(&mut input).map_err(unwelcome)? {
            break hello;
        }
        wire.more(&mut input).await?;
    };
    let node = theirs.node;
    if wire.secure().is_some_and(|secure| !secure.speaks_for(node)) {
        let what = format!("its certificate does not speak for node {node}");
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, what));
    }
    validate(&theirs, &shared.own, &shared.peers.borrow()).map_err(unwelcome)?;
    let lane = shared.lanes.borrow().get(&node).cloned();
    let lane = lane.ok_or_else(|| unwelcome(Refusal::UnknownNode { node }))?;
    shared.peers.borrow_mut().observe(&theirs);
    lane.version.set(theirs.command_version);
    let mut output = Vec::new();
    encode_hello(&shared.own.answer_to(&theirs), &mut output);
    wire.write(&mut output)?;
    Ok((lane, wire))
}

fn unwelcome(refusal: Refusal) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionRefused, refusal)
}

/// Carries frames both ways until the connection breaks or a newer one takes its place.
async fn carry(shared: &Shared, lane: &Lane, mut wire: Wire, rest: BytesMut) {
    let number = lane.connection.get() + 1;
    lane.connection.set(number);
    lane.wake.notify_one();
    lane.clear();
    // Who listens to arrivals may have gone: then the runtime ends as well.
    let _ = shared.arrivals.send(Arrival::Broken(lane.peer)).await;
    lane.up.set(true);
    tracing::info!(peer = %lane.peer, "connected");
    let ended = frames(shared, lane, &mut wire, rest, number).await;
    if lane.connection.get() == number {
        lane.up.set(false);
        lane.clear();
        let _ = shared.arrivals.send(Arrival::Broken(lane.peer)).await;
    }
    if let Err(error) = ended {
        tracing::info!(peer = %lane.peer, %error, "disconnected");
    }
}

async fn frames(
    shared: &Shared,
    lane: &Lane,
    wire: &mut Wire,
    mut input: BytesMut,
    number: u64,
) -> io::Result<()> {
    let (mut inbox, mut talk, mut output) = (Inbox::new(), BytesMut::new(), Vec::new());
    while lane.connection.get() == number {
        inbox.feed_from(&mut input);
        hand_on(shared, lane.peer, &mut inbox, &mut talk).await?;
        if lane.connection.get() != number {
            // What the lane holds now is for the newer one.
            break;
        }
        if wire.is_flushed() && lane.has_output() {
            lane.seal_into(&mut output);
            wire.write(&mut output)?;
        }
        if lane.talk.borrow().len() > TALK_BYTES_MAX {
            // Nobody takes it: a new connection begins anew.
            return Err(io::Error::other("it does not take what is said to it"));
        }
        wire.push()?;
        // What was put in while something was still leaving has used up its call.
        if wire.pull(&mut input)? || wire.is_flushed() && lane.has_output() {
            continue;
        }
        tokio::select! {
            ready = wire.ready() => ready?,
            () = lane.wake.notified() => {}
        }
    }
    Ok(())
}

/// Hands on what the frames that have come whole hold.
async fn hand_on(
    shared: &Shared,
    peer: NodeId,
    inbox: &mut Inbox,
    talk: &mut BytesMut,
) -> io::Result<()> {
    let damaged =
        |what: &dyn std::error::Error| io::Error::new(io::ErrorKind::InvalidData, what.to_string());
    loop {
        let message = inbox.next().map_err(|error| damaged(&error))?;
        // Notes stand before the messages that were sent with them.
        while let Some(bulk) = inbox.take_bulk() {
            let Bulk::Note(note) = bulk else {
                let _ = shared.arrivals.send(Arrival::Bulk(peer, bulk)).await;
                continue;
            };
            talk.extend_from_slice(&note);
            while let Some(item) = Talk::take(talk).map_err(|error| damaged(&error))? {
                let _ = shared.arrivals.send(Arrival::Talk(peer, item)).await;
            }
        }
        let Some((group, mut message)) = message else {
            return Ok(());
        };
        if group == shared.group {
            if let Message::AppendEntries(append) = &mut message {
                append.entries = append.entries.iter().map(detached).collect::<Vec<_>>().into();
            }
            let _ = shared.arrivals.send(Arrival::Message(peer, message)).await;
        }
    }
}

/// The same entry in memory of its own: a state machine that keeps a command would keep everything
/// that was received with it.
fn detached(entry: &Entry) -> Entry {
    Entry { data: Bytes::copy_from_slice(&entry.data), ..*entry }
}

#[cfg(test)]
mod tests;
