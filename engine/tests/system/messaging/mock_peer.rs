//! A real node 2 and a mock node 1, which speaks the forwarding stream of `net/PROTOCOL.md`.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Instant;

use engine::{Engine, EngineConfig, GroupId, NodeId, RequestError};
use net::{Bulk, FORWARDING_TAG, Hello, Inbox};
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
const UNCERTAIN: [u8; 4] = [4, 9, 0, 0];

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

/// Connects to `engine` as node 1, and exchanges hellos.
pub(crate) fn handshake(
    engine: &Engine,
    cluster_id: u128,
    incarnation: u64,
    features: u32,
) -> TcpStream {
    let mut socket = connect(engine.view().peer_addr().unwrap());
    let hello = Hello { incarnation, shards: 1, features, ..Hello::inquiry(cluster_id, NodeId(1)) };
    let mut bytes = Vec::new();
    net::encode_hello(&hello, &mut bytes);
    socket.write_all(&bytes).unwrap();
    socket.read_exact(&mut [0; net::HELLO_BYTES]).unwrap();
    socket
}

pub(crate) struct Peer {
    socket: TcpStream,
    inbox: Inbox,
    stream: Vec<u8>,
}

impl Peer {
    fn connect(engine: &Engine) -> Self {
        Self::with_features(engine, net::FEATURE_NOTES | net::FEATURE_FORWARDING)
    }

    pub(crate) fn with_features(engine: &Engine, features: u32) -> Self {
        let socket = handshake(engine, 0, 1, features);
        Self { socket, inbox: Inbox::new(), stream: Vec::new() }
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
fn a_congested_connection_loses_large_replies_but_not_small_ones() {
    const LARGE: usize = 48 << 20;
    let (_dir, engine) = start_node();
    let mut peer = Peer::connect(&engine);
    let reads = [1, 2, 3].map(|id| record(READ, LOCAL, id, &fill(LARGE))).concat();
    peer.send([&reads[..], &record(WRITE, LOCAL, 4, &transfer(0, LOCAL.0, 8))]);
    let position = || decode(&reply(engine.client().read(LOCAL, vec![POSITION])));
    wait_for("the write", || position() != [0]);
    for _ in 0..2 {
        assert_eq!(peer.receive().unwrap().len(), 24 + LARGE);
    }
    assert!(peer.receive() == Some(record(UNCERTAIN, LOCAL, 3, &[0; 16])));
    assert_eq!(peer.receive(), Some(record(REPLY, LOCAL, 4, &encode([1]))));
}

#[test]
fn a_leader_too_old_for_health_reports_counts_as_a_leader_and_a_frozen_one_does_not() {
    let is_listed = |features, adjust: fn(&mut EngineConfig)| {
        let (_dir, engine) = start_node_with(adjust);
        let _peer = Peer::with_features(&engine, features);
        wait_for("the peer is connected", || engine.view().is_connected(NodeId(1)));
        engine.view().note_leader(REMOTE, Some(NodeId(1)));
        // The relayed request times out by itself.
        let health = engine.client().health(TIMEOUT);
        health.groups.iter().any(|group| group.group == REMOTE && group.leader.is_none())
    };
    assert!(!is_listed(net::FEATURE_NOTES, |_| {}));
    // This waits for two election timeouts, so it uses the default one.
    let features = net::FEATURE_NOTES | net::FEATURE_FORWARDING;
    assert!(is_listed(features, |config| config.election_timeout_ticks = 80));
}
