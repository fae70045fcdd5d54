//! A peer sends malformed frames after a valid handshake. The node closes the connection, counts
//! the error and keeps serving.

use std::io::{Read as _, Write as _};

use engine::{Client, Engine, EngineConfig, GroupId, NodeId, RequestError};
use net::{Answer, Bulk, Outbox, OutboxLimits, Piece};
use raft_core::{ConfState, Heartbeat, Index, LogId, Message, PreVote, SnapshotMeta, Term};
use test_support::wait::wait_for;

use crate::cluster::{Topology, start_counting};
use crate::messaging::mock_peer::handshake;
use crate::support::metric;

const GROUP: GroupId = GroupId(1);

fn refused(engine: &Engine) -> u64 {
    metric(engine, "peers_refused")
}

fn write(clients: &[Client]) {
    wait_for("a write", || {
        clients.iter().any(|client| match client.write(GROUP, vec![1; 10]).wait() {
            Ok(_) => true,
            Err(RequestError::Uncertain { id }) => panic!("{id} is uncertain"),
            Err(_) => false,
        })
    });
}

/// Returns a valid frame whose messages have no effect.
fn valid_frame() -> Vec<u8> {
    let mut outbox = Outbox::new(OutboxLimits::default());
    let last = LogId::new(Term(0), Index(0));
    assert!(outbox.push(GROUP, &Message::PreVote(PreVote { term: Term(1), last })));
    let heartbeat = Heartbeat { term: Term(0), commit: Index(0), round: 0 };
    assert!(outbox.push(GroupId(99), &Message::Heartbeat(heartbeat)));
    let mut bytes = Vec::new();
    outbox.seal_into(&mut bytes);
    bytes
}

/// Recomputes the checksums of a frame, so that the node goes on to parse its content.
fn resealed(mut frame: Vec<u8>) -> Vec<u8> {
    let body = crc32c::crc32c(&frame[24..]);
    frame[20..24].copy_from_slice(&body.to_le_bytes());
    frame[16..20].fill(0);
    let head = crc32c::crc32c(&frame[..24]);
    frame[16..20].copy_from_slice(&head.to_le_bytes());
    frame
}

fn changed(at: usize, to: u8) -> Vec<u8> {
    let mut frame = valid_frame();
    assert_ne!(frame[at], to, "byte {at}");
    frame[at] = to;
    frame
}

fn bulk(bulk: &Bulk, change: impl Fn(&mut Vec<u8>)) -> Vec<u8> {
    let mut frame = Vec::new();
    bulk.seal_into(&mut frame);
    change(&mut frame);
    let body_bytes = (frame.len() - 24) as u32;
    frame[8..12].copy_from_slice(&body_bytes.to_le_bytes());
    resealed(frame)
}

/// Returns malformed inputs, each with its description.
fn malformed_inputs() -> Vec<(&'static str, Vec<u8>)> {
    let conf = ConfState::of_voters([1, 2, 3].map(NodeId));
    let snapshot = SnapshotMeta { last: LogId::new(Term(1), Index(9)), conf };
    let data = vec![1; 10].into();
    let chunk = Piece { group: GROUP, term: Term(1), snapshot, file_bytes: 10, offset: 0, data };
    let chunk = Bulk::Piece(chunk);
    let last = LogId::new(Term(1), Index(9));
    let reply = Bulk::Answer(Answer { group: GROUP, last, next: None });
    let too_long = u32::MAX.to_le_bytes();
    vec![
        ("a wrong magic number", changed(0, 0)),
        ("an unknown version", changed(4, 9)),
        ("an unknown frame kind", resealed(changed(6, 9))),
        ("an unknown frame flag", resealed(changed(7, 1))),
        ("a wrong checksum of the header", changed(16, valid_frame()[16] ^ 1)),
        ("a wrong checksum of the body", {
            let mut frame = valid_frame();
            *frame.last_mut().unwrap() ^= 1;
            frame
        }),
        ("a length above the limit", {
            let mut frame = valid_frame();
            frame[8..12].copy_from_slice(&too_long);
            resealed(frame)
        }),
        ("fewer records than declared", resealed(changed(12, 3))),
        ("more records than declared", resealed(changed(12, 1))),
        ("no records", resealed(changed(12, 0))),
        ("a record of an unknown kind", resealed(changed(24 + 12, 200))),
        ("a record with an unknown flag", resealed(changed(24 + 13, 0x80))),
        ("a record whose reserved bytes are used", resealed(changed(24 + 14, 1))),
        ("a record longer than its frame", resealed(changed(24 + 11, 1))),
        ("a record of the wrong length for its kind", resealed(changed(24 + 8, 8))),
        ("garbage", (0..5000u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 13) as u8).collect()),
        ("zeros", vec![0; 5000]),
        ("a second hello", b"FLRHELLO".repeat(8)),
        ("a bulk frame of an unknown kind", bulk(&reply, |f| f[24] = 9)),
        ("a reply with a trailing byte", bulk(&reply, |f| f.push(0))),
        ("a truncated reply", bulk(&reply, |f| f.truncate(f.len() - 1))),
        ("a chunk beyond its file", bulk(&chunk, |f| f[24 + 40] = 5)),
        ("a chunk with an invalid membership", bulk(&chunk, |f| f[24 + 72] = 7)),
        ("two bulk records", bulk(&reply, |f| f[12] = 2)),
    ]
}

#[test]
fn every_kind_of_nonsense_is_cut_off_and_the_node_goes_on() {
    let cluster = Topology::new(3, 1);
    let config =
        |node| EngineConfig { cluster_id: 77, segment_bytes: 256 << 10, ..cluster.config(node) };
    let engines = [2, 3].map(|node| start_counting(config(node)).unwrap());
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    write(&clients);
    let dial = |incarnation| handshake(&engines[0], 77, incarnation);
    for (round, (what, bytes)) in malformed_inputs().into_iter().enumerate() {
        let before = refused(&engines[0]);
        let mut stream = dial(10 + round as u64);
        // The node may close the connection before the third write.
        stream.write_all(&valid_frame()).unwrap();
        stream.write_all(&bytes).unwrap();
        let _ = stream.write_all(&valid_frame());
        let mut rest = Vec::new();
        let ended = stream.read_to_end(&mut rest);
        let reset = |e: &std::io::Error| e.kind() == std::io::ErrorKind::ConnectionReset;
        assert!(ended.as_ref().map_or_else(reset, |_| true), "{what}: {ended:?}");
        wait_for(what, || refused(&engines[0]) > before);
        write(&clients);
    }
    // The next incarnation of node 1 is still accepted.
    let mut stream = dial(1000);
    stream.write_all(&valid_frame()).unwrap();
    let mut header = [0; 24];
    stream.read_exact(&mut header).unwrap();
    assert_eq!(&header[..4], b"FLRD");
    let page = engines[0].metrics().render();
    let count = malformed_inputs().len();
    let line = format!("flaredb_peer_errors_total{{core=\"0\",peer=\"1\"}} {count}\n");
    assert!(page.contains(&line), "{line} is missing in\n{page}");
    assert!(engines.iter().all(Engine::is_running));
}
