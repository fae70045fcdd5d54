//! A peer that says who it is and then sends nonsense of every kind: it is cut off and counted each
//! time, whatever came before was good stays good, and the node goes on.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use engine::{Client, Engine, EngineConfig, GroupId, GroupSpec, NodeId, NodeSpec, RequestError};
use net::{Answer, Bulk, Hello, Outbox, OutboxLimits, Piece};
use raft_core::{ConfState, Heartbeat, Index, LogId, Message, PreVote, SnapshotMeta, Term};
use test_support::wait::wait_for;
use test_support::{connect, temp_dir};

use crate::support::{Count, member, metric, nodes};

const GROUP: GroupId = GroupId(1);

fn start(node: u64, nodes: &[NodeSpec], folder: &Path) -> Engine {
    let replicas = nodes.iter().map(|n| n.id).collect();
    let config = EngineConfig {
        cluster_id: 77,
        groups: vec![GroupSpec { id: GROUP, replicas }],
        segment_bytes: 256 << 10,
        ..member(NodeId(node), nodes.to_vec(), folder.join(node.to_string()))
    };
    Engine::builder(config).state_machine(|_| Box::<Count>::default()).start().unwrap()
}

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

/// Dials as node 1 and exchanges hellos.
fn greet(addr: SocketAddr, incarnation: u64) -> TcpStream {
    let mut stream = connect(addr);
    let hello = Hello {
        protocol_version: net::PROTOCOL_VERSION,
        cluster_id: 77,
        node: NodeId(1),
        incarnation,
        shard: 0,
        shards: 1,
        features: net::FEATURE_SNAPSHOTS,
        command_version: 0,
        key_groups: 0,
    };
    let mut bytes = Vec::new();
    net::encode_hello(&hello, &mut bytes);
    stream.write_all(&bytes).unwrap();
    let mut theirs = [0; net::HELLO_BYTES];
    stream.read_exact(&mut theirs).unwrap();
    stream
}

/// One good frame with a message that changes nothing.
fn good() -> Vec<u8> {
    let mut outbox = Outbox::new(OutboxLimits::default());
    let last = LogId::new(Term(0), Index(0));
    assert!(outbox.push(GROUP, &Message::PreVote(PreVote { term: Term(1), last })));
    let heartbeat = Heartbeat { term: Term(0), commit: Index(0), round: 0 };
    assert!(outbox.push(GroupId(99), &Message::Heartbeat(heartbeat)));
    let mut bytes = Vec::new();
    outbox.seal_into(&mut bytes);
    bytes
}

/// Makes the checksums of a frame right again, so that what is behind them is looked at.
fn mended(mut frame: Vec<u8>) -> Vec<u8> {
    let body = crc32c::crc32c(&frame[24..]);
    frame[20..24].copy_from_slice(&body.to_le_bytes());
    frame[16..20].fill(0);
    let head = crc32c::crc32c(&frame[..24]);
    frame[16..20].copy_from_slice(&head.to_le_bytes());
    frame
}

fn changed(at: usize, to: u8) -> Vec<u8> {
    let mut frame = good();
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
    mended(frame)
}

/// Every way in which a frame can be wrong.
fn nonsense() -> Vec<(&'static str, Vec<u8>)> {
    let conf = ConfState::of_voters([1, 2, 3].map(NodeId));
    let snapshot = SnapshotMeta { last: LogId::new(Term(1), Index(9)), conf };
    let data = vec![1; 10].into();
    let piece = Piece { group: GROUP, term: Term(1), snapshot, file_bytes: 10, offset: 0, data };
    let piece = Bulk::Piece(piece);
    let last = LogId::new(Term(1), Index(9));
    let answer = Bulk::Answer(Answer { group: GROUP, last, next: None });
    let too_long = u32::MAX.to_le_bytes();
    vec![
        ("another magic", changed(0, 0)),
        ("another version", changed(4, 9)),
        ("a kind that is none", mended(changed(6, 9))),
        ("flags", mended(changed(7, 1))),
        ("a wrong checksum of the header", changed(16, good()[16] ^ 1)),
        ("a wrong checksum of the body", {
            let mut frame = good();
            *frame.last_mut().unwrap() ^= 1;
            frame
        }),
        ("a length beyond all limits", {
            let mut frame = good();
            frame[8..12].copy_from_slice(&too_long);
            mended(frame)
        }),
        ("fewer records than said", mended(changed(12, 3))),
        ("more records than said", mended(changed(12, 1))),
        ("no records", mended(changed(12, 0))),
        ("a record of no kind", mended(changed(24 + 12, 200))),
        ("a record with a flag that is none", mended(changed(24 + 13, 0x80))),
        ("a record whose reserved bytes are used", mended(changed(24 + 14, 1))),
        ("a record longer than its frame", mended(changed(24 + 11, 1))),
        ("a record of another length than its kind", mended(changed(24 + 8, 8))),
        ("garbage", (0..5000u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 13) as u8).collect()),
        ("zeros", vec![0; 5000]),
        ("a second hello", b"FLRHELLO".repeat(8)),
        ("a bulk frame of no kind", bulk(&answer, |f| f[24] = 9)),
        ("an answer with something behind it", bulk(&answer, |f| f.push(0))),
        ("an answer cut short", bulk(&answer, |f| f.truncate(f.len() - 1))),
        ("a piece beyond its file", bulk(&piece, |f| f[24 + 40] = 5)),
        ("a piece whose members are none", bulk(&piece, |f| f[24 + 72] = 7)),
        ("two bulk records", {
            let mut frame = Vec::new();
            answer.seal_into(&mut frame);
            frame[12] = 2;
            mended(frame)
        }),
    ]
}

#[test]
fn every_kind_of_nonsense_is_cut_off_and_the_node_goes_on() {
    let folder = temp_dir();
    let nodes = nodes(3);
    let engines = [2, 3].map(|node| start(node, &nodes, folder.path()));
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    write(&clients);
    let addr = nodes[1].peer_addr;
    for (round, (what, bytes)) in nonsense().into_iter().enumerate() {
        let before = refused(&engines[0]);
        let mut stream = greet(addr, 10 + round as u64);
        // What was good before it was taken; and what comes behind it is not looked at.
        stream.write_all(&good()).unwrap();
        stream.write_all(&bytes).unwrap();
        let _ = stream.write_all(&good());
        let mut rest = Vec::new();
        let ended = stream.read_to_end(&mut rest);
        let reset = |e: &std::io::Error| e.kind() == std::io::ErrorKind::ConnectionReset;
        assert!(ended.as_ref().map_or_else(reset, |_| true), "{what}: {ended:?}");
        // The lane itself, beside messages that were refused one by one.
        wait_for(what, || refused(&engines[0]) > before);
        write(&clients);
    }
    // As if nothing had been: the next life of node 1 gets its lane.
    let mut stream = greet(addr, 1000);
    stream.write_all(&good()).unwrap();
    let mut header = [0; 24];
    stream.read_exact(&mut header).unwrap();
    assert_eq!(&header[..4], b"FLRD");
    let page = engines[0].metrics().render();
    let count = nonsense().len();
    let line = format!("flaredb_lane_refused_total{{core=\"0\",peer=\"1\"}} {count}\n");
    assert!(page.contains(&line), "{line} is missing in\n{page}");
    assert!(engines.iter().all(Engine::is_running));
}
