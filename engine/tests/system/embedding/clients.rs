//! Sessions, follower reads, event streams and the comparison of replicas.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use bytes::Bytes;
use engine::{
    ApplyBatch, Event, EventStream, NodeEvent, ReplicaDigests, RequestError, RestoreError,
    SessionError, Sessions, StateMachine,
};
use futures_lite::future;

use super::*;

const PREFIX: &[u8] = b"session";

/// Counts commands. A reply has the count and the node. Node 3 counts `diverge` twice.
struct Counter {
    node: u64,
    count: u64,
    sessions: Sessions,
    snapshot: Vec<u8>,
}

impl StateMachine for Counter {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((id, entry, reply)) = batch.next_entry() {
            self.sessions.apply(id, entry, reply, |command, reply| {
                self.count += 1 + u64::from(command == b"diverge" && self.node == 3);
                reply.extend([self.count, 0].map(u64::to_le_bytes).concat());
            });
        }
    }

    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend([self.count, self.node].map(u64::to_le_bytes).concat());
    }

    fn digest(&self) -> u64 {
        self.count << 32 ^ self.sessions.digest()
    }

    fn begin_snapshot(&mut self) -> bool {
        self.snapshot.clear();
        self.sessions.encode(&mut self.snapshot);
        self.snapshot.extend(self.count.to_le_bytes());
        true
    }

    fn snapshot_chunk(&mut self, _: usize, chunk: &mut Vec<u8>) -> bool {
        chunk.append(&mut self.snapshot);
        false
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.count = u64::from_le_bytes(self.sessions.restore(chunk)?.try_into().unwrap());
        Ok(())
    }
}

fn counters(node: u64, builder: EngineBuilder) -> EngineBuilder {
    let sessions = Sessions::new(PREFIX);
    let counter = move || Counter { node, count: 0, sessions: sessions.clone(), snapshot: vec![] };
    builder.state_machine(move |_| Box::new(counter())).balance_leaders(false)
}

fn count_and_node(reply: &Bytes) -> [u64; 2] {
    [0, 8].map(|at| u64::from_le_bytes(reply[at..at + 8].try_into().unwrap()))
}

pub(crate) fn wait_for_event(events: &mut EventStream, is_wanted: impl Fn(NodeEvent) -> bool) {
    while !is_wanted(future::block_on(events.recv()).unwrap()) {}
}

/// Waits for a comparison that covers this many members.
pub(crate) fn compare(client: &Client, members: usize) -> ReplicaDigests {
    wait_for("the digests", || {
        let result = client.cluster_admin(TIMEOUT).compare_replicas(GROUP).unwrap();
        if result.digests.len() == members { Ok(result) } else { Err(result) }
    })
}

/// Sets a flag when it is dropped, also by a panic.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn sessions_and_follower_reads_are_exact_through_kills_and_partitions() {
    let mut cluster = Cluster::new(counters);
    let (stop, acknowledged) = (AtomicBool::new(false), AtomicU64::new(0));
    let write = |client: Client| {
        let (mut session, mut counts) = (client.session(PREFIX, TIMEOUT), Vec::new());
        while !stop.load(Relaxed) {
            // The size makes the group take snapshots.
            let [count, _] = count_and_node(&session.write(GROUP, &[0; 4096]).unwrap());
            acknowledged.fetch_max(count, Relaxed);
            counts.push(count);
        }
        counts
    };
    let read = |client: Client| {
        while !stop.load(Relaxed) {
            let floor = acknowledged.load(Relaxed);
            let Ok(reply) = client.read_on_follower(GROUP, "").wait() else { continue };
            assert!(count_and_node(&reply)[0] >= floor, "a stale read");
        }
    };
    let wait_for_writes = || {
        let target = acknowledged.load(Relaxed) + 300;
        wait_for("more writes", || acknowledged.load(Relaxed) > target);
    };
    let mut counts = thread::scope(|scope| {
        let stopper = SetOnDrop(&stop);
        let clients = [(); 8].map(|()| cluster.client(1));
        let writers = clients.map(|client| scope.spawn(|| write(client)));
        let reader = cluster.client(1);
        scope.spawn(|| read(reader));
        for victim in [2, 3] {
            cluster.make_leader(victim, GROUP);
            wait_for_writes();
            cluster.nodes.kill(NodeId(victim));
            wait_for_writes();
            cluster.start(victim);
            cluster.make_leader(victim, GROUP);
            cluster.nodes.partition(&[NodeId(victim)]);
            wait_for_writes();
            cluster.nodes.heal();
        }
        drop(stopper);
        Vec::from_iter(writers.into_iter().flat_map(|writer| writer.join().unwrap()))
    });
    counts.sort_unstable();
    let total = counts.len() as u64;
    assert!(counts.into_iter().eq(1..=total), "a write was lost or applied twice");
    cluster.wait_until_healthy();
    assert_eq!(count_and_node(&cluster.client(2).read(GROUP, "").wait().unwrap())[0], total);
    assert!(!compare(&cluster.client(1), 3).has_diverged());
}

#[test]
fn without_staging_a_write_has_4_mib_or_a_quarter_of_a_segment() {
    for (segment_bytes, bytes_max) in [(1 << 20, 256 << 10), (20 << 20, 4 << 20)] {
        let dir = temp_dir();
        let config =
            EngineConfig { segment_bytes, pin: false, ..EngineConfig::single(dir.path(), 1) };
        let engine = counters(1, Engine::builder(config)).start().unwrap();
        let write = |bytes| engine.client().write(GroupId(1), vec![0; bytes]).wait();
        wait_for("the longest write succeeds", || write(bytes_max));
        assert_eq!(write(bytes_max + 1), Err(RequestError::TooLarge));
        engine.shutdown();
    }
}

#[test]
fn a_session_tells_why_a_write_has_no_reply() {
    let mut cluster = Cluster::new(counters);
    let mut session = cluster.client(1).session(PREFIX, TIMEOUT);
    let unknown = RequestError::UnknownGroup(GroupId(9));
    assert_eq!(session.write(GroupId(9), b""), Err(SessionError::NotApplied(unknown)));
    let too_large = SessionError::NotApplied(RequestError::TooLarge);
    assert_eq!(session.write(GROUP, &vec![0; 1 << 20]), Err(too_large));
    let mut other = cluster.client(1).session(b"other", TIMEOUT);
    assert_eq!(other.write(NEIGHBOUR, b""), Err(SessionError::MalformedReply));
    let task = cluster.engine(1).spawn_on(0, |_| async move {
        assert_eq!(session.write(GROUP, b""), Err(SessionError::WouldBlock));
        (session.write_async(GROUP, b"").await, session)
    });
    let (reply, mut session) = task.unwrap().wait().unwrap();
    assert_eq!(count_and_node(&reply.unwrap())[0], 1);
    cluster.nodes.kill(NodeId(1));
    assert_eq!(session.write(GROUP, b""), Err(SessionError::NotApplied(RequestError::Stopped)));
}

#[test]
fn a_follower_serves_reads_only_while_it_reaches_the_leader() {
    let cluster = Cluster::new(counters);
    let (leader, follower) = (cluster.client(1), cluster.client(2));
    let read = |client: &Client| client.read_on_follower(GROUP, "").wait();
    cluster.make_leader(1, GROUP);
    leader.write(GROUP, "").wait().unwrap();
    for node in [2, 3] {
        wait_for("a read on the follower", || {
            let [count, served_by] = count_and_node(&read(&cluster.client(node)).unwrap());
            assert_eq!(count, 1);
            served_by == node
        });
    }
    let (write, after) = (follower.write(GROUP, ""), read(&follower));
    assert_eq!([write.wait(), after].map(|reply| count_and_node(&reply.unwrap())[0]), [2, 2]);
    // After a write, the reads of a shard return to the follower although they overlap.
    let task = cluster.engine(3).spawn_on(0, |shard| async move {
        drop(shard.forwarding().write_async(NEIGHBOUR, ""));
        let mut earlier = shard.read_on_follower_async(GROUP, "");
        for _ in 0..10_000 {
            let next = shard.read_on_follower_async(GROUP, "");
            if count_and_node(&std::mem::replace(&mut earlier, next).await.unwrap()) == [2, 3] {
                return true;
            }
        }
        false
    });
    assert_eq!(task.unwrap().wait(), Ok(true));

    cluster.nodes.partition(&[NodeId(2)]);
    leader.write(GROUP, "").wait().unwrap();
    assert!(read(&follower).is_err());
    cluster.nodes.heal();
    wait_for("a read", || read(&follower).is_ok_and(|reply| count_and_node(&reply)[0] == 3));

    leader.cluster_admin(TIMEOUT).change_replicas(GROUP, None, Some(NodeId(2))).unwrap();
    assert!(matches!(count_and_node(&read(&follower).unwrap()), [3, 1 | 3]));
}

#[test]
fn replicas_are_compared_at_one_index_under_load() {
    let (mut cluster, stop) = (Cluster::new(counters), AtomicBool::new(false));
    let (client, other) = (cluster.client(1), cluster.client(2));
    thread::scope(|scope| {
        let _stopper = SetOnDrop(&stop);
        scope.spawn(|| {
            while !stop.load(Relaxed) {
                [(); 32]
                    .map(|()| client.write(GROUP, ""))
                    .into_iter()
                    .for_each(|it| drop(it.wait()));
            }
        });
        for _ in 0..5 {
            assert!(!compare(&other, 3).has_diverged());
        }
        client.session(PREFIX, TIMEOUT).write(GROUP, b"diverge").unwrap();
        let result = compare(&other, 3);
        let [first, second, third] = FOUNDERS.map(|node| result.digests[&node]);
        assert!(result.has_diverged() && first == second && first != third);
    });
    cluster.stop(3);
    let result = compare(&other, 2);
    assert!(!result.has_diverged());
    assert_eq!(Vec::from_iter(result.unchecked.into_keys()), [NodeId(3)]);
}

#[test]
fn a_stream_reports_a_ready_leader_from_the_start_and_ends_with_its_node() {
    let (dir, applied) = (temp_dir(), Arc::new(AtomicU64::new(0)));
    for round in 0..2 {
        let builder = Engine::builder(single(dir.path(), 1));
        let shared = Arc::clone(&applied);
        let mut builder = builder.state_machine(move |_| Box::new(Tally(Arc::clone(&shared))));
        let mut events = builder.event_stream();
        applied.store(0, Relaxed);
        let engine = builder.start().unwrap();
        wait_for_event(&mut events, |it| matches!(it, NodeEvent::Event(Event::Leader { .. })));
        wait_for_event(&mut events, |it| matches!(it, NodeEvent::LeaderReady { group: GROUP, .. }));
        assert_eq!(applied.load(Relaxed), 200 * round);
        for write in Vec::from_iter((0..200).map(|_| engine.client().write(GROUP, ""))) {
            write.wait().unwrap();
        }
        // It keeps the node's view alive, but must not keep the stream open.
        let _client = engine.client();
        engine.shutdown();
        while let Some(event) = future::block_on(events.recv()) {
            assert!(matches!(event, NodeEvent::Event(_)), "a leader is ready once per term");
        }
        assert_eq!(events.lost(), 0);
    }
}

/// Counts commands slowly, so that a replay takes many turns.
struct Tally(Arc<AtomicU64>);

impl StateMachine for Tally {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while batch.next_entry().is_some() {
            thread::sleep(Duration::from_millis(1));
            self.0.fetch_add(1, Relaxed);
        }
    }

    fn read(&mut self, _: &[u8], _: &mut Vec<u8>) {}

    fn digest(&self) -> u64 {
        self.0.load(Relaxed)
    }
}
