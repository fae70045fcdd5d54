//! A real node 2 and a mock node 1, which speaks the forwarding stream of `net/PROTOCOL.md`.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use engine::{Engine, EngineConfig, GroupId, NodeId, RequestError};
use net::flow::Scheduler;
use net::identity::{ClusterIdentity, Dialer, History, IdentityState, RunStatus, Settings};
use net::{Bulk, Channel, FORWARDING_TAG, Hello, Inbox, OutboxLimits, Session};
use tempfile::TempDir;
use test_support::wait::{TIMEOUT, wait_for};
use test_support::{connect, temp_dir};

use super::bank::{ECHO, POSITION, fill, transfer};
use super::{config, decode, encode, nodes, outcome, reply, start};

/// The group of the mock, and that of the real node.
const REMOTE: GroupId = GroupId(1);
const LOCAL: GroupId = GroupId(2);
/// A group of both nodes. The mock never votes.
const LEADERLESS: GroupId = GroupId(3);

/// Record headers: kind, detail and the two bytes of the pipeline ID.
const WRITE: [u8; 4] = [1, 0, 1, 0];
const READ: [u8; 4] = [2, 0, 1, 0];
const REPLY: [u8; 4] = [3, 0, 0, 0];
const UNKNOWN_GROUP: [u8; 4] = [4, 4, 0, 0];
const STOPPED: [u8; 4] = [4, 8, 0, 0];
const POSTPONED: [u8; 4] = [7, 0, 0, 0];

fn start_node() -> (TempDir, Engine) {
    start_node_with(|_| {})
}

fn start_node_with(adjust: fn(&mut EngineConfig)) -> (TempDir, Engine) {
    let dir = temp_dir();
    let mut config = EngineConfig {
        shards: 1,
        leaderless_wait: TIMEOUT,
        ..config(2, &nodes(2), &[&[1], &[2], &[1, 2]], dir.path())
    };
    adjust(&mut config);
    let engine = start(config);
    reply(engine.client().forwarding().read(LOCAL, vec![POSITION]));
    (dir, engine)
}

fn record(header: [u8; 4], group: GroupId, id: u64, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_le_bytes(), &header, &encode([group.0, id])[..], payload].concat()
}

/// The history of a mock that has met this run of the real node, which proves its membership.
struct HasMet(u64);

impl History for HasMet {
    fn seen(&self, _: NodeId) -> u64 {
        self.0
    }

    fn status(&self, _: u64) -> RunStatus {
        RunStatus::Listed
    }
}

/// Returns the hello of `engine`, which is node 2.
fn hello_of(engine: &Engine, cluster_id: u128) -> Hello {
    let (inquiry, addr) = (Hello::inquiry(cluster_id, NodeId(1)), engine.view().peer_addr());
    net::inquire(&inquiry, NodeId(2), addr.unwrap(), None).unwrap().0
}

/// Connects to `engine` as node 1, and completes the handshake.
pub(crate) fn handshake(engine: &Engine, cluster_id: u128, incarnation: u64) -> TcpStream {
    let theirs = hello_of(engine, cluster_id);
    let own = Hello { node: NodeId(1), incarnation, ..theirs };
    let (settings, history) = (Settings::new(own, 1, Vec::new()), HasMet(theirs.incarnation));
    let identity = ClusterIdentity::new(settings, IdentityState::default(), Arc::new(history));
    let mut accepted = None;
    wait_for("the node accepts the mock", || {
        accepted = dial(engine, own, identity.clone());
        accepted.is_some()
    });
    accepted.unwrap()
}

/// Returns `None` if the node has not verified the mock yet.
fn dial(engine: &Engine, own: Hello, identity: ClusterIdentity) -> Option<TcpStream> {
    let mut socket = connect(engine.view().peer_addr().unwrap());
    let (mut input, mut output) = (BytesMut::new(), Vec::new());
    let session = Session::dial(own, NodeId(2));
    let mut dialer = Dialer::new(identity, session, NodeId(2), Channel::Plaintext, &mut output);
    loop {
        socket.write_all(&std::mem::take(&mut output)).unwrap();
        // This size divides those of credentials and hellos, so the frames stay in the socket.
        let mut bytes = [0; 16];
        socket.read_exact(&mut bytes).unwrap();
        input.extend_from_slice(&bytes);
        match dialer.on_bytes(&mut input, &mut output) {
            Ok(None) => {}
            Ok(Some(_)) => return Some(socket),
            Err(error) if error.is_pending() => return None,
            Err(error) => panic!("{error}"),
        }
    }
}

pub(crate) struct Peer {
    socket: TcpStream,
    inbox: Inbox,
    /// Only acknowledges the probes of flow control.
    scheduler: Scheduler,
    stream: Vec<u8>,
}

impl Peer {
    pub(crate) fn connect(engine: &Engine) -> Self {
        let (socket, scheduler) =
            (handshake(engine, 0, 1), Scheduler::new(OutboxLimits::default()));
        Self { socket, inbox: Inbox::new(), scheduler, stream: Vec::new() }
    }

    /// Sends each part of the stream in its own frame.
    fn send<'a>(&mut self, parts: impl IntoIterator<Item = &'a [u8]>) {
        let mut frames = Vec::new();
        for part in parts {
            Bulk::Note([&[FORWARDING_TAG], part].concat().into()).seal_into(&mut frames);
        }
        self.socket.write_all(&frames).unwrap();
    }

    /// The next record, or `None` once the node has closed the connection.
    fn receive(&mut self) -> Option<Vec<u8>> {
        // Heartbeats keep the socket from timing out.
        let deadline = Instant::now() + TIMEOUT;
        loop {
            assert!(Instant::now() < deadline, "timed out waiting for a record");
            let end = self.stream.first_chunk().map(|n| 24 + u32::from_le_bytes(*n) as usize);
            if let Some(end) = end.filter(|end| *end <= self.stream.len()) {
                let rest = self.stream.split_off(end);
                return Some(std::mem::replace(&mut self.stream, rest));
            }
            let mut bytes = [0; 64 << 10];
            match self.socket.read(&mut bytes) {
                Ok(0) => return None,
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return None,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                count => self.inbox.feed(&bytes[..count.unwrap()]),
            }
            while self.inbox.next().unwrap().is_some() {}
            let mut acknowledgements = Vec::new();
            self.scheduler.receive(&mut self.inbox, || Duration::ZERO);
            self.scheduler.flush(|| Duration::ZERO, &mut acknowledgements);
            // The next read reports a closed connection.
            let _ = self.socket.write_all(&acknowledgements);
            while let Some(Bulk::Note(note)) = self.inbox.take_bulk() {
                self.stream.extend(note.strip_prefix(&[FORWARDING_TAG]).unwrap_or_default());
            }
        }
    }

    /// Returns the ID of the next request, which must have this payload.
    fn expect_request(&mut self, payload: &str) -> u64 {
        let request = self.receive().unwrap();
        assert_eq!(String::from_utf8_lossy(&request[24..]), payload);
        decode::<3>(&request)[2]
    }
}

#[test]
fn a_malformed_record_closes_the_connection_and_nothing_after_it_is_applied() {
    let (_dir, engine) = start_node();
    let write = record(WRITE, LOCAL, 2, &transfer(0, 2, 8));
    let malformed = [
        ("a length above the limit", [&[1, 0, 0, 8], &write[4..]].concat()),
        ("an unknown kind", record([9, 0, 1, 0], LOCAL, 1, &[ECHO])),
        ("an unknown request flag", record([1, 2, 1, 0], LOCAL, 1, &[ECHO])),
        ("a request without a pipeline", record([1, 0, 0, 0], LOCAL, 1, &[ECHO])),
        ("a reply with a pipeline", record([3, 0, 1, 0], LOCAL, 1, &[])),
        ("an unknown error code", record([4, 99, 0, 0], LOCAL, 1, &[0; 16])),
        ("a truncated error", record(UNKNOWN_GROUP, LOCAL, 1, &[0; 15])),
    ];
    for (count, (name, bytes)) in (1..).zip(malformed) {
        let mut peer = Peer::connect(&engine);
        peer.send(record(WRITE, LOCAL, 7, &[ECHO, 42]).chunks(1));
        assert_eq!(peer.receive(), Some(record(REPLY, LOCAL, 7, &[42])), "before {name}");
        peer.send([&bytes[..], &write]);
        assert_eq!(peer.receive(), None, "{name}");
        wait_for(name, || engine.metrics().total("peers_refused") == Some(count));
    }
    assert_eq!(decode(&reply(engine.client().write(LOCAL, vec![POSITION]))), [0]);
}

#[test]
fn unknown_groups_and_unsolicited_replies_leave_the_connection_open() {
    let (_dir, engine) = start_node();
    let mut peer = Peer::connect(&engine);
    for group in [GroupId(0), REMOTE, LOCAL.next_generation().unwrap(), GroupId(u64::MAX)] {
        peer.send([&record(REPLY, group, 1, b"stray")[..], &[], &record(WRITE, group, 5, &[ECHO])]);
        assert_eq!(peer.receive(), Some(record(UNKNOWN_GROUP, group, 5, &encode([group.0, 0]))));
    }
}

#[test]
fn a_new_connection_resends_a_read_but_no_write_and_no_read_before_a_write() {
    let (_dir, engine) = start_node();
    let client = engine.client().forwarding();
    let lost = [client.read(REMOTE, "before"), client.write(REMOTE, "write")];
    let resent = client.read(REMOTE, "after");
    let mut old = Peer::connect(&engine);
    let [_, write, _] = ["before", "write", "after"].map(|payload| old.expect_request(payload));
    // A partial record must not carry over to the next connection.
    old.send([&record(REPLY, REMOTE, write, b"partial")[..26]]);

    let mut new = Peer::connect(&engine);
    let id = new.expect_request("after");
    new.send([&record(REPLY, REMOTE, id, b"value")[..]]);
    assert_eq!(reply(resent), "value");
    for outcome in lost.map(outcome) {
        assert!(matches!(outcome, Err(RequestError::Uncertain { .. })), "{outcome:?}");
    }
}

#[test]
fn at_shutdown_a_sent_write_is_uncertain_and_a_read_is_stopped() {
    let (_dir, engine) = start_node();
    let client = engine.client().forwarding();
    let (write, read) = (client.write(REMOTE, "write"), client.read(REMOTE, "read"));
    let mut peer = Peer::connect(&engine);
    peer.expect_request("write");
    peer.expect_request("read");
    engine.shutdown();
    assert!(matches!(outcome(write), Err(RequestError::Uncertain { .. })));
    assert_eq!(outcome(read), Err(RequestError::Stopped));
}

#[test]
fn at_shutdown_the_origin_learns_that_its_parked_write_was_not_applied() {
    let (_dir, engine) = start_node();
    let mut peer = Peer::connect(&engine);
    peer.send([&record(WRITE, LEADERLESS, 1, &[ECHO])[..], &record(READ, LOCAL, 2, &[ECHO])]);
    assert_eq!(peer.receive(), Some(record(REPLY, LOCAL, 2, &[])));
    engine.shutdown();
    assert_eq!(peer.receive(), Some(record(STOPPED, LEADERLESS, 1, &[0; 16])));
}

#[test]
fn a_congested_connection_postpones_large_replies_but_not_small_ones() {
    const LARGE: usize = 48 << 20;
    let (_dir, engine) = start_node();
    let mut peer = Peer::connect(&engine);
    let reads = [1, 2, 3].map(|id| record(READ, LOCAL, id, &fill(LARGE))).concat();
    peer.send([&reads[..], &record(WRITE, LOCAL, 4, &transfer(0, LOCAL.0, 8))]);
    let position = || decode(&reply(engine.client().read(LOCAL, vec![POSITION])));
    wait_for("the write", || position() != [0]);
    for id in [2, 3] {
        assert_eq!(peer.receive(), Some(record(POSTPONED, LOCAL, id, &[])));
    }
    assert_eq!(peer.receive(), Some(record(REPLY, LOCAL, 4, &encode([1]))));
}

#[test]
fn a_frozen_leader_does_not_count_as_a_leader() {
    // This waits for two election timeouts, so it uses the default one.
    let (_dir, engine) = start_node_with(|config| config.election_timeout_ticks = 80);
    let _peer = Peer::connect(&engine);
    wait_for("the peer is connected", || engine.view().is_connected(NodeId(1)));
    engine.view().note_leader(REMOTE, Some(NodeId(1)));
    // The relayed request times out by itself.
    let health = engine.client().health(TIMEOUT);
    assert!(health.groups.iter().any(|group| group.group == REMOTE && group.leader.is_none()));
}

#[test]
fn a_peer_of_release_0_1_2_is_refused_without_a_reply() {
    let (_dir, engine) = start_node();
    let hello = Hello { node: NodeId(1), features: 0xA25F, ..hello_of(&engine, 0) };
    let (mut socket, mut bytes) = (connect(engine.view().peer_addr().unwrap()), Vec::new());
    net::encode_hello(&hello, &mut bytes);
    socket.write_all(&bytes).unwrap();
    assert_eq!(socket.read(&mut bytes).unwrap(), 0);
    wait_for("the refusal is counted", || engine.metrics().total("peers_refused") == Some(1));
}
