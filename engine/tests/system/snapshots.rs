//! Snapshots over real files, logs and sockets: a restart begins at the newest one that can be
//! read, and who was away too long gets one from the leader.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use engine::{
    AdminStep, ApplyBatch, Client, Engine, EngineConfig, GroupId, GroupSpec, Index, NodeId,
    NodeSpec, RequestError, RestoreError, StateMachine,
};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::{ask, member, metric, nodes};

const COMMAND_BYTES: usize = 20 << 10;

/// What the state machines of all nodes came to, by node and group.
type Seen = Arc<Mutex<BTreeMap<(u64, u64), u64>>>;

/// What every snapshot holds besides, so that it travels in many parts.
fn filler(number: u8) -> Vec<u8> {
    (0..300_000u32).map(|i| (i >> 3) as u8 ^ number).collect()
}

/// Counts how often each first byte came, and chains all commands; a snapshot is a list of lines.
struct Tally {
    key: (u64, u64),
    seen: Seen,
    counts: BTreeMap<u8, u64>,
    chain: u64,
    drawing: Vec<Vec<u8>>,
}

impl Tally {
    fn new(node: u64, group: u64, seen: &Seen) -> Self {
        let (counts, drawing) = (BTreeMap::new(), Vec::new());
        Self { key: (node, group), seen: Arc::clone(seen), counts, chain: 0, drawing }
    }

    fn note(&self) {
        self.seen.lock().unwrap().insert(self.key, self.digest());
    }
}

impl StateMachine for Tally {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((id, command, reply)) = batch.next_entry() {
            *self.counts.entry(command[0]).or_default() += 1;
            let chained = self.chain ^ id.index.0 ^ u64::from(command[0]) << 32;
            self.chain = chained.wrapping_mul(0x9E37_79B9_7F4A_7C15);
            reply.extend_from_slice(&self.counts[&command[0]].to_be_bytes());
        }
        self.note();
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        let count = self.counts.get(&query[0]).copied().unwrap_or_default();
        reply.extend_from_slice(&count.to_be_bytes());
    }

    fn digest(&self) -> u64 {
        self.counts.values().fold(self.chain, |sum, count| sum.wrapping_mul(31) + count)
    }

    fn begin_snapshot(&mut self) -> bool {
        let line = |(byte, count): (&u8, &u64)| [&[*byte][..], &count.to_le_bytes()].concat();
        self.drawing = self.counts.iter().map(line).collect();
        self.drawing.extend((0..8).map(filler));
        self.drawing.insert(0, self.chain.to_le_bytes().to_vec());
        self.drawing.reverse();
        true
    }

    fn snapshot_piece(&mut self, _: usize, piece: &mut Vec<u8>) -> bool {
        piece.extend(self.drawing.pop().unwrap_or_default());
        !self.drawing.is_empty()
    }

    fn restore_piece(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        let word = |bytes: &[u8]| bytes.try_into().map(u64::from_le_bytes);
        let bad = |_| RestoreError("a line has another length");
        match piece.len() {
            8 => self.chain = word(piece).map_err(bad)?,
            300_000 if piece == filler(piece[0]) => {}
            _ => {
                let (byte, count) = piece.split_first().ok_or(RestoreError("an empty line"))?;
                self.counts.insert(*byte, word(count).map_err(bad)?);
            }
        }
        self.note();
        Ok(())
    }
}

fn start(node: u64, nodes: &[NodeSpec], groups: u64, folder: &Path, seen: &Seen) -> Engine {
    let replicas: Vec<NodeId> = nodes.iter().map(|n| n.id).collect();
    let group = |id| GroupSpec { id: GroupId(id), replicas: replicas.clone() };
    let config = EngineConfig {
        groups: (1..=groups).map(group).collect(),
        segment_bytes: 4 << 20,
        // Above the size of the state, which would otherwise decide when a snapshot is due.
        snapshot_log_bytes: 128 * COMMAND_BYTES as u64,
        snapshot_bytes_per_second: 2 << 20,
        ..member(NodeId(node), nodes.to_vec(), folder.join(format!("node-{node}")))
    };
    let seen = Arc::clone(seen);
    Engine::builder(config)
        .state_machine(move |group| Box::new(Tally::new(node, group.0, &seen)))
        .start()
        .unwrap()
}

/// Writes commands to a group, as one client does.
fn write(clients: &[Client], group: u64, byte: u8, times: usize) {
    write_command(clients, group, &[byte; COMMAND_BYTES], times);
}

fn write_command(clients: &[Client], group: u64, command: &[u8], times: usize) {
    for _ in 0..times {
        ask(clients, |client| client.write(GroupId(group), command.to_vec()).wait());
    }
}

/// Adds the client of a node that has returned: leader balancing may give it a group at any time.
fn with(clients: &[Client], returned: &Engine) -> Vec<Client> {
    [clients, &[returned.client()]].concat()
}

fn files(folder: &Path, ending: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder.join("node-1/core-000/snapshots")).unwrap();
    let mut paths: Vec<PathBuf> = entries.map(|e| e.unwrap().path()).collect();
    paths.retain(|p| p.extension().is_some_and(|e| e == ending));
    paths.sort();
    paths
}

fn segments(folder: &Path, node: u64) -> usize {
    let path = folder.join(format!("node-{node}/core-000/wal"));
    let entries = fs::read_dir(path).unwrap().map(|e| e.unwrap().path());
    entries.filter(|p| p.extension().is_some_and(|e| e == "seg")).count()
}

#[test]
fn a_restart_begins_at_the_newest_snapshot_that_can_be_read() {
    let folder = temp_dir();
    let (nodes, seen) = (nodes(1), Seen::default());
    let engine = start(1, &nodes, 2, folder.path(), &seen);
    let clients = [engine.client()];
    for byte in 0..5 {
        write(&clients, 1, byte, 200);
        write(&clients, 2, byte, 20);
    }
    wait_for("three snapshots", || metric(&engine, "snapshots_taken") >= 3);
    let applied = metric(&engine, "entries_applied");
    engine.shutdown();
    let before = seen.lock().unwrap().clone();
    assert_eq!(files(folder.path(), "snap").len(), 2, "the two newest are kept");

    let engine = start(1, &nodes, 2, folder.path(), &seen);
    write(&[engine.client()], 1, 9, 1);
    let again = metric(&engine, "entries_applied");
    assert!(again < applied / 2, "{again} of {applied} entries were applied again");
    assert_ne!(seen.lock().unwrap()[&(1, 1)], before[&(1, 1)]);
    wait_for("the quiet group is as it was", || seen.lock().unwrap()[&(1, 2)] == before[&(1, 2)]);
    let count = engine.client().read(GroupId(1), vec![3]).wait().unwrap();
    assert_eq!(count.as_ref(), 200u64.to_be_bytes());
    engine.shutdown();

    // The newest one is damaged: the one before it and the log serve as well.
    let before = seen.lock().unwrap().clone();
    let newest = files(folder.path(), "snap").pop().unwrap();
    let mut bytes = fs::read(&newest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&newest, bytes).unwrap();
    let engine = start(1, &nodes, 2, folder.path(), &seen);
    let count = engine.client().read(GroupId(1), vec![9]).wait().unwrap();
    assert_eq!(count.as_ref(), 1u64.to_be_bytes());
    wait_for("all is as it was", || *seen.lock().unwrap() == before);
    assert_eq!(files(folder.path(), "damaged").len(), 1);
    engine.shutdown();
}

#[test]
fn who_was_away_too_long_gets_a_snapshot() {
    let folder = temp_dir();
    let (nodes, seen) = (nodes(3), Seen::default());
    let mut engines: Vec<Engine> =
        (1..=3).map(|n| start(n, &nodes, 3, folder.path(), &seen)).collect();
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    (1..=3).for_each(|group| write(&clients, group, 1, 10));
    engines.pop().unwrap().shutdown();
    let clients = &clients[..2];
    for round in 0..8 {
        (1..=3).for_each(|group| write(clients, group, round, 100));
    }
    let taken = || engines.iter().map(|e| metric(e, "snapshots_taken")).min();
    wait_for("two snapshots of each group", || taken() >= Some(6));

    let late = start(3, &nodes, 3, folder.path(), &seen);
    wait_for("a snapshot of each group is installed", || metric(&late, "snapshots_installed") == 3);
    (1..=3).for_each(|group| write(&with(clients, &late), group, 7, 10));
    let equal = || {
        let seen = seen.lock().unwrap();
        (1..=3).all(|g| seen[&(1, g)] == seen[&(2, g)] && seen[&(2, g)] == seen[&(3, g)])
    };
    wait_for("all nodes have the same state", equal);

    // It goes on from what it was given, also after a restart.
    late.shutdown();
    seen.lock().unwrap().retain(|(node, _), _| *node != 3);
    let late = start(3, &nodes, 3, folder.path(), &seen);
    wait_for("it has its state again", || {
        (1..=3).all(|g| seen.lock().unwrap().contains_key(&(3, g)))
    });
    wait_for("all nodes have the same state", equal);
    let view = late.view();
    assert!((1..=3).all(|g| view.leader(GroupId(g)).is_some()));
    for node in 1..=3 {
        println!("node {node} has {} segments", segments(folder.path(), node));
    }
}

#[test]
fn a_snapshot_that_travels_for_long_is_followed_by_the_log() {
    let folder = temp_dir();
    let (nodes, seen) = (nodes(3), Seen::default());
    let engines: Vec<Engine> = (1..=2).map(|n| start(n, &nodes, 1, folder.path(), &seen)).collect();
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    let taken = || engines.iter().map(|e| metric(e, "snapshots_taken")).min();
    // Small commands, so that the throttled catch-up is faster than the writes. They alone would
    // rarely make a snapshot due.
    let mut written = 0;
    let mut write_round = || {
        write_command(&clients, 1, &[1; 1024], 100);
        for client in &clients {
            client.admin_step(GroupId(1), AdminStep::snapshot(Index(written))).wait().unwrap();
        }
        written += 100;
    };
    while taken() < Some(2) {
        write_round();
    }
    // While one is on its way, which takes more than a second, many more are taken.
    let late = start(3, &nodes, 1, folder.path(), &seen);
    let before = taken();
    let mut rounds = 0;
    while metric(&late, "snapshots_installed") == 0 || rounds < 20 {
        write_round();
        rounds += 1;
        assert!(rounds < 2000, "none is ever installed");
    }
    assert!(taken() > before.map(|n| n + 2), "no other snapshot was taken meanwhile");
    (0..5).for_each(|_| write_round());
    wait_for("it has caught up", || {
        let seen = seen.lock().unwrap();
        seen.get(&(3, 1)) == seen.get(&(1, 1))
    });
    // One, or one more when a lane broke on the way; as often as one is taken it would be six.
    let installed = metric(&late, "snapshots_installed");
    assert!(installed <= 2, "{installed} were needed: the log was not there behind the first");
}

/// The node ended while a new disk was being filled: a snapshot was there, and the log did not
/// know.
#[test]
fn a_snapshot_that_the_log_does_not_know_of_stands_for_nothing() {
    let folder = temp_dir();
    let (nodes, seen) = (nodes(3), Seen::default());
    let start = |node| start(node, &nodes, 1, folder.path(), &seen);
    let engines: Vec<Engine> = (1..=3).map(start).collect();
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    write(&clients, 1, 1, 300);
    let snapshots = ["snapshots_taken", "snapshots_installed"];
    wait_for("a snapshot", || snapshots.iter().any(|s| metric(&engines[2], s) > 0));
    engines.into_iter().for_each(Engine::shutdown);

    // An empty WAL, as on a new disk. A missing one would be corruption.
    let dir = folder.path().join("node-3/core-000/wal");
    fs::remove_dir_all(&dir).unwrap();
    let empty = wal::WalConfig { segment_bytes: 64 << 10, ..wal::WalConfig::new(dir) };
    drop(wal::blocking::Driver::open(empty).unwrap());
    seen.lock().unwrap().clear();
    let new = start(3);
    assert!(seen.lock().unwrap().is_empty(), "it begins with what it was sent in part");
    let others: Vec<Engine> = (1..=2).map(start).collect();
    let equal = || {
        let seen = seen.lock().unwrap();
        seen.len() == 3 && seen.values().all(|state| *state == seen[&(1, 1)])
    };
    wait_for("it is filled again", equal);
    others.into_iter().chain([new]).for_each(Engine::shutdown);
}

#[test]
fn a_group_without_a_snapshot_it_needs_is_left_out_until_its_leader_sends_one() {
    let folder = temp_dir();
    let (nodes, seen) = (nodes(3), Seen::default());
    let mut engines: Vec<Engine> =
        (1..=3).map(|n| start(n, &nodes, 2, folder.path(), &seen)).collect();
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    (1..=2).for_each(|group| write(&clients, group, 1, 10));
    engines.pop().unwrap().shutdown();
    let clients = &clients[..2];
    (0..8).for_each(|round| write(clients, 1, round, 100));
    let taken = || engines.iter().map(|e| metric(e, "snapshots_taken")).min();
    wait_for("two snapshots", || taken() >= Some(2));
    let late = start(3, &nodes, 2, folder.path(), &seen);
    wait_for("a snapshot is installed", || metric(&late, "snapshots_installed") == 1);
    write(&with(clients, &late), 1, 7, 10);
    late.shutdown();

    // Behind the one that was installed there is no log.
    let of_3 = folder.path().join("node-3/core-000/snapshots");
    for entry in fs::read_dir(&of_3).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(&path, bytes).unwrap();
    }
    seen.lock().unwrap().retain(|(node, _), _| *node != 3);
    // It is left out, and the other group runs.
    let own = start(3, &nodes, 2, folder.path(), &seen);
    wait_for("the fault or its repair", || {
        metric(&own, "groups_faulted") + metric(&own, "snapshots_installed") == 1
    });
    write(&with(clients, &own), 2, 5, 1);
    wait_for("the other group runs", || seen.lock().unwrap().contains_key(&(3, 2)));
    let ask = || own.client().write(GroupId(1), vec![9; 8]).wait();
    wait_for("it says where to go", || matches!(ask(), Err(RequestError::NotLeader { .. })));
    // Its leader sends it a snapshot, and it runs again without being started again.
    wait_for("it runs again", || metric(&own, "snapshots_installed") == 1);
    assert_eq!(metric(&own, "groups_faulted"), 0);
    write(&with(clients, &own), 1, 8, 10);
    let equal = || {
        let seen = seen.lock().unwrap();
        seen.get(&(3, 1)).is_some() && seen.get(&(3, 1)) == seen.get(&(1, 1))
    };
    wait_for("it has caught up", equal);
    own.shutdown();
    seen.lock().unwrap().retain(|(node, _), _| *node != 3);
    let own = start(3, &nodes, 2, folder.path(), &seen);
    assert_eq!(metric(&own, "groups_faulted"), 0);
    wait_for("it has it all after a start", equal);
}
