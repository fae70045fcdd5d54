//! The released example's redb store, with probes that count its calls and inject faults.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use engine::{
    ApplyBatch, Cut, CutReader, DiskStateMachine, DiskStore, Event, Index, MachineResult,
    NodeEvent, Outcome, Pending, RequestError, SnapshotChunks,
};

use super::clients::{compare, wait_for_event};
use super::faults::wait_until_stopped;
use super::range::{Command, Reply};
use super::store::Store;
use super::*;

/// The probes of one node. Only `GROUP` has them.
#[derive(Default)]
struct Probes {
    entries: AtomicU64,
    chunks_read: AtomicU64,
    chunks_restored: AtomicU64,
    destroyed: AtomicU64,
    blocks: AtomicBool,
    fails: AtomicBool,
    panics: AtomicBool,
}

struct ProbedStore(Arc<Probes>);
struct Probed(Store, Arc<Probes>);

impl DiskStore for ProbedStore {
    type Machine = Probed;

    fn open(&self, group: GroupId, dir: &Path) -> MachineResult<Probed> {
        let probes = if group == GROUP { Arc::clone(&self.0) } else { Arc::default() };
        // Here every group serves all keys.
        Ok(Probed(Store::open(GROUP, dir)?, probes))
    }

    fn destroy(&self, _: GroupId) -> MachineResult {
        self.0.destroyed.fetch_add(1, Relaxed);
        Ok(())
    }
}

impl Probes {
    fn inject_fault(&self) -> MachineResult {
        wait_for("the disk", || !self.blocks.load(Relaxed));
        assert!(!self.panics.swap(false, Relaxed));
        if self.fails.swap(false, Relaxed) { Err("disk error".into()) } else { Ok(()) }
    }
}

impl DiskStateMachine for Probed {
    fn applied_index(&self) -> Index {
        self.0.applied_index()
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        self.1.inject_fault()?;
        self.1.entries.fetch_add(batch.remaining() as u64, Relaxed);
        self.0.apply(batch)
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) -> MachineResult {
        self.0.read(query, reply)
    }

    fn sync(&mut self) -> MachineResult {
        self.0.sync()
    }

    fn digest(&mut self) -> MachineResult<Option<u64>> {
        self.0.digest()
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        let probes = Arc::clone(&self.1);
        Ok(Box::new(
            self.0.snapshot()?.inspect(move |_| _ = probes.chunks_read.fetch_add(1, Relaxed)),
        ))
    }

    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        self.1.chunks_restored.fetch_add(1, Relaxed);
        self.0.restore(chunk).and_then(|()| self.1.inject_fault())
    }
}

/// The probes are indexed by node.
fn start() -> (Cluster, [Arc<Probes>; 4]) {
    let probes = <[Arc<Probes>; 4]>::default();
    let shared = probes.clone();
    let cluster = Cluster::new(move |node, builder| {
        let store = ProbedStore(Arc::clone(&shared[node as usize]));
        builder.disk_state_machine(store).balance_leaders(false)
    });
    (cluster, probes)
}

fn increment(client: &Client, group: GroupId) -> Pending {
    client.write(group, postcard::to_stdvec(&(Command::Add(1), "count")).unwrap())
}

fn count(outcome: Outcome) -> Option<u64> {
    match postcard::from_bytes(&outcome.ok()?).unwrap() {
        Reply::Value(value) => value?.parse().ok(),
        other => panic!("{other:?}"),
    }
}

fn put(client: &Client, key: usize) -> Pending {
    let command = (Command::Put("x".repeat(100_000)), key.to_string());
    client.write(GROUP, postcard::to_stdvec(&command).unwrap())
}

fn fill(client: &Client, megabytes: usize) {
    for key in 0..10 * megabytes {
        wait_for("the write", || put(client, key).wait());
    }
}

fn wait_for_count(cluster: &Cluster, node: u64, expected: u64) {
    let client = cluster.client(node);
    wait_for("the count", || count(client.read_stale(GROUP, "count").wait()) == Some(expected));
}

fn state_dir(cluster: &Cluster, node: u64) -> PathBuf {
    cluster.data(node).join("state/0000000000000001")
}

#[test]
fn a_restart_neither_replays_nor_restores() {
    let (mut cluster, probes) = start();
    let client = cluster.client(2);
    let pipeline = (1..=10).map(|n| (n, increment(&client, GROUP), client.read(GROUP, "count")));
    for (n, write, read) in Vec::from_iter(pipeline) {
        assert_eq!([write, read].map(|it| count(it.wait())), [Some(n); 2]);
    }
    (1..=3).for_each(|node| wait_for_count(&cluster, node, 10));
    cluster.restart_all();
    assert_eq!(count(cluster.client(1).read(GROUP, "count").wait()), Some(10));
    for probes in &probes[1..] {
        assert_eq!((probes.entries.load(Relaxed), probes.chunks_restored.load(Relaxed)), (10, 0));
    }
}

#[test]
fn a_read_under_a_lease_is_local_and_sees_queued_entries() {
    let probes = Arc::<Probes>::default();
    let shared = Arc::clone(&probes);
    let cluster = Cluster::with_size(3, 1, move |config| {
        let probes = if config.node == NodeId(2) { Arc::clone(&shared) } else { Arc::default() };
        let builder = Engine::builder(EngineConfig { read_leases: true, ..config });
        builder.disk_state_machine(ProbedStore(probes)).balance_leaders(false)
    });
    cluster.make_leader(1, GROUP);
    let (leader, follower) = (cluster.client(1), cluster.client(2));
    let local_reads = || -> u64 {
        cluster.engine(2).view().shards().iter().map(|it| it.leases().local_reads.read()).sum()
    };
    wait_for("five local reads", || {
        probes.blocks.store(true, Relaxed);
        let written = count(increment(&leader, GROUP).wait()).unwrap();
        let read = follower.read_on_follower(GROUP, "count");
        // Gives a read that ignores the queue the time to finish.
        assert_eq!(count(follower.read(GROUP, "count").wait()), Some(written));
        probes.blocks.store(false, Relaxed);
        assert_eq!(count(read.wait()), Some(written));
        local_reads() >= 5
    });
}

#[test]
fn the_state_is_copied_only_while_a_follower_needs_it() {
    let (mut cluster, probes) = start();
    cluster.stop(3);
    increment(&cluster.client(1), GROUP).wait().unwrap();
    fill(&cluster.client(1), 12);
    cluster.stop(1);
    cluster.start(1);
    for node in [1, 2] {
        let Probes { chunks_read, chunks_restored, .. } = &*probes[node as usize];
        assert_eq!([chunks_read, chunks_restored].map(|it| it.load(Relaxed)), [0, 0]);
        assert_eq!(snapshot_files(&cluster.data(node)), 0);
    }
    // The first restore fails after one chunk, and the next start repeats it.
    probes[3].fails.store(true, Relaxed);
    cluster.start(3);
    wait_until_stopped(&cluster.client(3), 3, GROUP);
    assert_eq!(probes[3].chunks_restored.load(Relaxed), 1);
    cluster.stop(3);
    cluster.start(3);
    increment(&cluster.client(1), GROUP).wait().unwrap();
    wait_for_count(&cluster, 3, 2);
    assert!(cluster.client(3).read_stale(GROUP, "119").wait().unwrap().len() > 100_000);
    wait_for("the deletion", || (1..=3).all(|node| snapshot_files(&cluster.data(node)) == 0));
    assert!(!compare(&cluster.client(2), 3).has_diverged());
}

#[test]
fn a_cut_reads_the_state_of_its_instant() {
    let (cluster, probes) = start();
    let (mut client, mut dirs) = (cluster.client(2), Vec::new());
    fill(&client, 4);
    // The second cut reads the same export, and the log after it.
    for expected in [1, 3] {
        increment(&client, GROUP).wait().unwrap();
        let cut = Cut::take(&mut client, TIMEOUT).unwrap();
        increment(&client, GROUP).wait().unwrap();
        let open = || {
            dirs.push(temp_dir());
            Store::open(GROUP, dirs.last().unwrap().path())
        };
        let mut reader = CutReader::new(&cut, &mut client);
        let mut reply = Vec::new();
        reader.read_on_disk(&cut.groups()[0], open).unwrap().read(b"count", &mut reply).unwrap();
        assert_eq!(count(Ok(reply.into())), Some(expected));
    }
    assert!(probes.iter().any(|it| it.chunks_read.load(Relaxed) > 0));
}

#[test]
fn an_error_or_a_panic_stops_only_its_replica() {
    let (mut cluster, probes) = start();
    for (round, fault) in (1..).zip([&probes[1].fails, &probes[1].panics]) {
        cluster.make_leader(1, GROUP);
        let (client, events) = (cluster.client(1), cluster.engine(1).events());
        fault.store(true, Relaxed);
        assert!(matches!(increment(&client, GROUP).wait(), Err(RequestError::Uncertain { .. })));
        wait_for("the event", || events.take() == Some(Event::Faulted { group: GROUP }));
        wait_until_stopped(&client, 1, GROUP);
        cluster.make_leader(1, NEIGHBOUR);
        assert_eq!(count(increment(&client, NEIGHBOUR).wait()), Some(round));
        assert_eq!(count(increment(&client, GROUP).wait()), Some(2 * round));
        cluster.stop(1);
        cluster.start(1);
        wait_for_count(&cluster, 1, 2 * round);
    }
}

#[test]
fn a_blocked_state_machine_delays_only_its_group_and_loses_its_leadership() {
    let (cluster, probes) = start();
    [GROUP, NEIGHBOUR].into_iter().for_each(|group| cluster.make_leader(1, group));
    let local = cluster.engine(1).client();
    probes[1].blocks.store(true, Relaxed);
    let blocked = increment(&local, GROUP);
    let (mut writes, mut round) = (Vec::new(), 0);
    while writes.iter().all(|write: &Pending| write.wait_timeout(Duration::ZERO).is_none()) {
        round += 1;
        assert!(round < 200, "a group accepts only a few megabytes that it cannot apply");
        writes.push(put(&local, 0));
        assert_eq!(count(increment(&local, NEIGHBOUR).wait()), Some(round));
    }
    assert!(matches!(blocked.wait(), Err(RequestError::Uncertain { .. })));
    wait_for("another leader", || cluster.leads(2, GROUP) || cluster.leads(3, GROUP));
    assert_eq!(count(increment(&cluster.client(1), GROUP).wait()), Some(2));
    assert_eq!(count(cluster.client(1).read_on_follower(GROUP, "count").wait()), Some(2));
    probes[1].blocks.store(false, Relaxed);
    wait_for_count(&cluster, 1, 2);
}

#[test]
fn a_corrupt_state_is_kept_until_its_checkpoint_is_deleted() {
    let (mut cluster, _) = start();
    increment(&cluster.client(1), GROUP).wait().unwrap();
    fill(&cluster.client(1), 4);
    let has_last = |reply: bytes::Bytes| reply.len() > 100_000;
    wait_for("the last key", || {
        cluster.client(3).read_stale(GROUP, "39").wait().is_ok_and(has_last)
    });
    cluster.stop(3);
    let file = state_dir(&cluster, 3).join("data/range.redb");
    fs::write(&file, "not a database").unwrap();
    cluster.start(3);
    wait_until_stopped(&cluster.client(3), 3, GROUP);
    assert_eq!(fs::read(&file).unwrap(), b"not a database");
    cluster.stop(3);
    fs::remove_file(state_dir(&cluster, 3).join("CHECKPOINT")).unwrap();
    cluster.start(3);
    wait_for_count(&cluster, 3, 1);
}

#[test]
fn a_removed_replica_is_destroyed_and_can_return() {
    let (cluster, probes) = start();
    let admin = cluster.client(1).cluster_admin(TIMEOUT);
    increment(&cluster.client(1), GROUP).wait().unwrap();
    assert_eq!(probes[3].destroyed.load(Relaxed), 0);
    admin.change_replicas(GROUP, None, Some(NodeId(3))).unwrap();
    wait_for("the destruction", || !state_dir(&cluster, 3).exists());
    assert_ne!(probes[3].destroyed.load(Relaxed), 0);
    admin.change_replicas(GROUP, Some(NodeId(3)), None).unwrap();
    wait_for_count(&cluster, 3, 1);
}

#[test]
fn a_learner_gets_no_vote_until_it_has_restored_its_snapshot() {
    let (cluster, probes) = start();
    let (client, node) = (cluster.client(1), Some(NodeId(3)));
    client.cluster_admin(TIMEOUT).change_replicas(GROUP, None, node).unwrap();
    wait_for("the destruction", || !state_dir(&cluster, 3).exists());
    fill(&client, 6);
    probes[3].blocks.store(true, Relaxed);
    let conf = || {
        let leader = cluster.nodes.leader(GROUP, TIMEOUT).unwrap();
        cluster.nodes.client(leader).admin_step(GROUP, AdminStep::status()).wait().unwrap().conf
    };
    std::thread::scope(|scope| {
        scope.spawn(|| client.cluster_admin(TIMEOUT).change_replicas(GROUP, node, None).unwrap());
        wait_for("the restore", || probes[3].chunks_restored.load(Relaxed) > 0);
        // The planner polls every 100 ms.
        std::thread::sleep(Duration::from_secs(2));
        let learners = conf().learners;
        probes[3].blocks.store(false, Relaxed);
        assert_eq!(learners, [NodeId(3)]);
    });
    assert_eq!(conf().voters, FOUNDERS);
}

#[test]
fn a_leader_is_ready_only_once_its_database_has_the_earlier_entries() {
    let (mut cluster, probes) = start();
    cluster.make_leader(1, GROUP);
    cluster.stop(3);
    let block = |blocks| probes[2..].iter().for_each(|it| it.blocks.store(blocks, Relaxed));
    block(true);
    increment(&cluster.client(1), GROUP).wait().unwrap();
    let mut events = cluster.engine(2).event_stream();
    // Only node 2 has the entry, so it wins the election although it lags.
    cluster.nodes.kill(NodeId(1));
    cluster.start(3);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            wait_for("the election", || cluster.leads(2, GROUP));
            block(false);
            cluster.make_leader(2, GROUP);
        });
        wait_for_event(&mut events, |it| matches!(it, NodeEvent::LeaderReady { group: GROUP, .. }));
        assert_eq!(probes[2].entries.load(Relaxed), 1);
    });
}
