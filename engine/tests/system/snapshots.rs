//! Snapshots on real disks and sockets. A restart uses the newest readable one, and a follower
//! whose entries were purged receives one from its leader.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use engine::{
    AdminStep, ApplyBatch, Client, Engine, EngineConfig, GroupId, Index, RequestError,
    RestoreError, StateMachine,
};
use test_support::wait::{TIMEOUT, wait_for};

use crate::cluster::Topology;
use crate::support::{ask, metric};

const COMMAND_BYTES: usize = 20 << 10;

/// The digest of each replica, by node and group.
type Seen = Arc<Mutex<BTreeMap<(u64, u64), u64>>>;

/// Pads a snapshot, so that its transfer takes many chunks.
fn filler(number: u8) -> Vec<u8> {
    (0..300_000u32).map(|i| (i >> 3) as u8 ^ number).collect()
}

/// Counts the commands by their first byte, and keeps a hash chain of them.
struct Tally {
    key: (u64, u64),
    seen: Seen,
    counts: BTreeMap<u8, u64>,
    chain: u64,
    chunks: Vec<Vec<u8>>,
}

impl Tally {
    fn new(node: u64, group: u64, seen: &Seen) -> Self {
        let (counts, chunks) = (BTreeMap::new(), Vec::new());
        Self { key: (node, group), seen: Arc::clone(seen), counts, chain: 0, chunks }
    }

    fn publish(&self) {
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
        self.publish();
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        let count = self.counts.get(&query[0]).copied().unwrap_or_default();
        reply.extend_from_slice(&count.to_be_bytes());
    }

    fn digest(&self) -> u64 {
        self.counts.values().fold(self.chain, |sum, count| sum.wrapping_mul(31) + count)
    }

    fn begin_snapshot(&mut self) -> bool {
        let chunk = |(byte, count): (&u8, &u64)| [&[*byte][..], &count.to_le_bytes()].concat();
        self.chunks = self.counts.iter().map(chunk).collect();
        self.chunks.extend((0..8).map(filler));
        self.chunks.insert(0, self.chain.to_le_bytes().to_vec());
        self.chunks.reverse();
        true
    }

    fn snapshot_chunk(&mut self, _: usize, chunk: &mut Vec<u8>) -> bool {
        chunk.extend(self.chunks.pop().unwrap_or_default());
        !self.chunks.is_empty()
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        let word = |bytes: &[u8]| bytes.try_into().map(u64::from_le_bytes);
        let bad = |_| RestoreError("wrong chunk length");
        match chunk.len() {
            8 => self.chain = word(chunk).map_err(bad)?,
            300_000 if chunk == filler(chunk[0]) => {}
            _ => {
                let (byte, count) = chunk.split_first().ok_or(RestoreError("an empty chunk"))?;
                self.counts.insert(*byte, word(count).map_err(bad)?);
            }
        }
        self.publish();
        Ok(())
    }
}

fn start(cluster: &Topology, node: u64, seen: &Seen) -> Engine {
    let config = EngineConfig {
        segment_bytes: 4 << 20,
        // Above the size of the state, which would otherwise decide when a snapshot is due.
        snapshot_log_bytes: 128 * COMMAND_BYTES as u64,
        snapshot_bytes_per_second: 2 << 20,
        ..cluster.config(node)
    };
    let seen = Arc::clone(seen);
    Engine::builder(config)
        .state_machine(move |group| Box::new(Tally::new(node, group.0, &seen)))
        .start()
        .unwrap()
}

/// Writes large commands that consist of `byte`, one at a time.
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

fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap();
    let mut paths: Vec<PathBuf> = entries.map(|e| e.unwrap().path()).collect();
    paths.retain(|p| p.extension().is_some_and(|e| e == extension));
    paths.sort();
    paths
}

fn corrupt(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
}

/// Waits until all three replicas of a group have the same digest.
#[track_caller]
fn wait_for_equal_replicas(seen: &Seen, group: u64) {
    wait_for("the replicas are equal", || {
        let digests = [1, 2, 3].map(|node| seen.lock().unwrap().get(&(node, group)).copied());
        digests[0].is_some() && digests == [digests[0]; 3]
    });
}

#[test]
fn a_restart_begins_at_the_newest_snapshot_that_can_be_read() {
    let (cluster, seen) = (Topology::new(1, 2), Seen::default());
    let engine = start(&cluster, 1, &seen);
    let (clients, snapshots) = ([engine.client()], cluster.data(1).join("core-000/snapshots"));
    for byte in 0..5 {
        write(&clients, 1, byte, 200);
        write(&clients, 2, byte, 20);
    }
    wait_for("three snapshots", || metric(&engine, "snapshots_taken") >= 3);
    let applied = metric(&engine, "entries_applied");
    engine.shutdown();
    let before = seen.lock().unwrap().clone();
    assert_eq!(files(&snapshots, "snap").len(), 2, "the two newest are kept");

    let engine = start(&cluster, 1, &seen);
    write(&[engine.client()], 1, 9, 1);
    let again = metric(&engine, "entries_applied");
    assert!(again < applied / 2, "{again} of {applied} entries were applied again");
    assert_ne!(seen.lock().unwrap()[&(1, 1)], before[&(1, 1)]);
    wait_for("group 2 is restored", || seen.lock().unwrap()[&(1, 2)] == before[&(1, 2)]);
    let count = engine.client().read(GroupId(1), vec![3]).wait().unwrap();
    assert_eq!(count.as_ref(), 200u64.to_be_bytes());
    engine.shutdown();

    // If the newest snapshot is corrupt, the previous one and the log restore the same state.
    let before = seen.lock().unwrap().clone();
    corrupt(&files(&snapshots, "snap").pop().unwrap());
    let engine = start(&cluster, 1, &seen);
    let count = engine.client().read(GroupId(1), vec![9]).wait().unwrap();
    assert_eq!(count.as_ref(), 1u64.to_be_bytes());
    wait_for("the state is restored", || *seen.lock().unwrap() == before);
    assert_eq!(files(&snapshots, "damaged").len(), 1);
    engine.shutdown();
}

#[test]
fn who_was_away_too_long_gets_a_snapshot() {
    let (cluster, seen) = (Topology::new(3, 3), Seen::default());
    let mut engines: Vec<Engine> = (1..=3).map(|n| start(&cluster, n, &seen)).collect();
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    (1..=3).for_each(|group| write(&clients, group, 1, 10));
    // A replica that has never had an entry could not vote for a successor of node 3.
    (1..=3).for_each(|group| wait_for_equal_replicas(&seen, group));
    engines.pop().unwrap().shutdown();
    let clients = &clients[..2];
    for round in 0..8 {
        (1..=3).for_each(|group| write(clients, group, round, 100));
    }
    let taken = || engines.iter().map(|e| metric(e, "snapshots_taken")).min();
    wait_for("two snapshots of each group", || taken() >= Some(6));

    let late = start(&cluster, 3, &seen);
    wait_for("a snapshot of each group is installed", || metric(&late, "snapshots_installed") == 3);
    (1..=3).for_each(|group| write(&with(clients, &late), group, 7, 10));
    (1..=3).for_each(|group| wait_for_equal_replicas(&seen, group));

    // The installed snapshots survive a restart.
    late.shutdown();
    seen.lock().unwrap().retain(|(node, _), _| *node != 3);
    let late = start(&cluster, 3, &seen);
    (1..=3).for_each(|group| wait_for_equal_replicas(&seen, group));
    // A group has no leader for a moment while the balancer gives it to the node that is back.
    assert!(late.wait_for_leaders(TIMEOUT));
}

#[test]
fn a_snapshot_that_travels_for_long_is_followed_by_the_log() {
    let (cluster, seen) = (Topology::new(3, 1), Seen::default());
    let engines: Vec<Engine> = (1..=2).map(|n| start(&cluster, n, &seen)).collect();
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
    // The transfer takes more than a second, during which the leader takes more snapshots.
    let late = start(&cluster, 3, &seen);
    let before = taken();
    let mut rounds = 0;
    while metric(&late, "snapshots_installed") == 0 || rounds < 20 {
        write_round();
        rounds += 1;
        assert!(rounds < 2000, "no snapshot was installed");
    }
    assert!(taken() > before.map(|n| n + 2), "no other snapshot was taken meanwhile");
    (0..5).for_each(|_| write_round());
    wait_for_equal_replicas(&seen, 1);
    // A broken connection may cost a second transfer. Sending every snapshot would make it six.
    let installed = metric(&late, "snapshots_installed");
    assert!(installed <= 2, "{installed} transfers: the log after the first snapshot was purged");
}

/// Simulates a crash during the repair of a wiped node: the snapshot file exists, but the WAL has
/// no record of it.
#[test]
fn a_snapshot_that_the_log_does_not_know_of_stands_for_nothing() {
    let (cluster, seen) = (Topology::new(3, 1), Seen::default());
    let start = |node| start(&cluster, node, &seen);
    let engines: Vec<Engine> = (1..=3).map(start).collect();
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    write(&clients, 1, 1, 300);
    wait_for_equal_replicas(&seen, 1);
    let snapshots = ["snapshots_taken", "snapshots_installed"];
    wait_for("a snapshot", || snapshots.iter().any(|s| metric(&engines[2], s) > 0));
    engines.into_iter().for_each(Engine::shutdown);

    // An empty WAL, as on a new disk. A missing one would be corruption.
    let dir = cluster.data(3).join("core-000/wal");
    fs::remove_dir_all(&dir).unwrap();
    let empty = wal::WalConfig { segment_bytes: 64 << 10, ..wal::WalConfig::new(dir) };
    drop(wal::blocking::Driver::open(empty).unwrap());
    seen.lock().unwrap().clear();
    let new = start(3);
    assert!(seen.lock().unwrap().is_empty(), "the unrecorded snapshot was restored");
    let others: Vec<Engine> = (1..=2).map(start).collect();
    wait_for_equal_replicas(&seen, 1);
    others.into_iter().chain([new]).for_each(Engine::shutdown);
}

#[test]
fn a_group_without_a_snapshot_it_needs_is_left_out_until_its_leader_sends_one() {
    let (cluster, seen) = (Topology::new(3, 2), Seen::default());
    let mut engines: Vec<Engine> = (1..=3).map(|n| start(&cluster, n, &seen)).collect();
    let clients: Vec<Client> = engines.iter().map(Engine::client).collect();
    (1..=2).for_each(|group| write(&clients, group, 1, 10));
    // A replica that has never had an entry could not vote for a successor of node 3.
    (1..=2).for_each(|group| wait_for_equal_replicas(&seen, group));
    engines.pop().unwrap().shutdown();
    let clients = &clients[..2];
    (0..8).for_each(|round| write(clients, 1, round, 100));
    let taken = || engines.iter().map(|e| metric(e, "snapshots_taken")).min();
    wait_for("two snapshots", || taken() >= Some(2));
    let late = start(&cluster, 3, &seen);
    wait_for("a snapshot is installed", || metric(&late, "snapshots_installed") == 1);
    write(&with(clients, &late), 1, 7, 10);
    late.shutdown();

    // No log precedes the installed snapshot, so the node cannot recover the group by itself.
    for file in fs::read_dir(cluster.data(3).join("core-000/snapshots")).unwrap() {
        corrupt(&file.unwrap().path());
    }
    seen.lock().unwrap().retain(|(node, _), _| *node != 3);
    // Only group 1 is stopped.
    let third = start(&cluster, 3, &seen);
    wait_for("the fault or its repair", || {
        metric(&third, "groups_faulted") + metric(&third, "snapshots_installed") == 1
    });
    write(&with(clients, &third), 2, 5, 1);
    wait_for("the other group runs", || seen.lock().unwrap().contains_key(&(3, 2)));
    let ask = || third.client().write(GroupId(1), vec![9; 8]).wait();
    wait_for("a redirect", || matches!(ask(), Err(RequestError::NotLeader { .. })));
    // A snapshot from the leader repairs the replica without a restart.
    wait_for("the replica is repaired", || metric(&third, "snapshots_installed") == 1);
    assert_eq!(metric(&third, "groups_faulted"), 0);
    write(&with(clients, &third), 1, 8, 10);
    wait_for_equal_replicas(&seen, 1);
    third.shutdown();
    seen.lock().unwrap().retain(|(node, _), _| *node != 3);
    let third = start(&cluster, 3, &seen);
    assert_eq!(metric(&third, "groups_faulted"), 0);
    wait_for_equal_replicas(&seen, 1);
}
