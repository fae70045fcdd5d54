//! Slow state machines on three real nodes: groups take turns and keep their leaders, unless a
//! shard hangs.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use engine::{
    ApplyBatch, Client, Engine, EngineConfig, Event, GroupId, Pending, StateMachine, TaskHandle,
};
use test_support::certs::Authority;
use test_support::wait::wait_for;

use crate::cluster::{Topology, start_counting};
use crate::tls::node_files;

/// Each node leads one on each of its two shards.
const GROUPS: u64 = 6;

/// The state shared by the state machines of one node.
#[derive(Default)]
struct Shared {
    /// The slow commands and queries that have ended.
    slow: AtomicU64,
    /// While this is set, a command does not end.
    hangs: AtomicBool,
}

/// A command or query is a time to sleep. The reply is the number of slow ones so far.
struct Sleeper(Arc<Shared>);

impl Sleeper {
    fn run(&self, millis: &[u8], reply: &mut Vec<u8>) {
        let millis = u64::from_le_bytes(millis.try_into().unwrap());
        thread::sleep(Duration::from_millis(millis));
        reply.extend(self.0.slow.fetch_add(u64::from(millis > 0), Relaxed).to_le_bytes());
    }
}

impl StateMachine for Sleeper {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, reply)) = batch.next_entry() {
            wait_for("the end of the hang", || !self.0.hangs.load(Relaxed));
            self.run(command, reply);
        }
    }
    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        self.run(query, reply);
    }
    fn digest(&self) -> u64 {
        0
    }
}

fn sleep(millis: u64) -> Vec<u8> {
    millis.to_le_bytes().to_vec()
}

fn number(reply: &[u8]) -> u64 {
    u64::from_le_bytes(reply.try_into().unwrap())
}

struct Cluster {
    nodes: Vec<(Engine, Arc<Shared>)>,
    _topology: Topology,
}

impl Cluster {
    /// Returns once each node leads its share of the groups, and knows the other leaders.
    fn start(configure: impl Fn(&mut EngineConfig, &Path)) -> Self {
        let topology = Topology::new(3, GROUPS).balanced();
        let start = |node: u64| {
            let mut config = EngineConfig { shards: 2, ..topology.config(node) };
            configure(&mut config, topology.dir());
            let shared = Arc::<Shared>::default();
            let own = Arc::clone(&shared);
            let builder = Engine::builder(config);
            let builder = builder.state_machine(move |_| Box::new(Sleeper(Arc::clone(&own))));
            (builder.start().unwrap(), shared)
        };
        let cluster = Self { nodes: (1..=3).map(start).collect(), _topology: topology };
        wait_for("balanced leaders", || {
            let is_balanced =
                |engine: &Engine| engine.view().shards().iter().all(|s| s.groups_led.read() == 1);
            let is_known = |group: GroupId| {
                let leaders = cluster.nodes.iter().map(|(engine, _)| engine.view().leader(group));
                let leaders = Vec::from_iter(leaders);
                leaders.iter().all(|leader| leader.is_some() && *leader == leaders[0])
            };
            cluster.write_all()
                && cluster.nodes.iter().all(|(engine, _)| is_balanced(engine))
                && (1..=GROUPS).map(GroupId).all(is_known)
        });
        cluster
    }

    fn write(&self, group: u64, millis: u64) -> Pending {
        self.nodes[0].0.client().forwarding().write(GroupId(group), sleep(millis))
    }

    fn write_all(&self) -> bool {
        (1..=GROUPS).all(|group| self.write(group, 0).wait().is_ok())
    }

    fn leader(&self, group: u64) -> &(Engine, Arc<Shared>) {
        let leader = self.nodes[0].0.view().leader(GroupId(group)).unwrap();
        &self.nodes[leader.0 as usize - 1]
    }

    /// Runs `act`, and asserts that no node sees a leader change or a peer disconnect meanwhile.
    fn assert_stable(&self, act: impl FnOnce()) {
        let events = Vec::from_iter(self.nodes.iter().map(|(engine, _)| engine.events()));
        let view = self.nodes[0].0.view();
        let leaders = Vec::from_iter((1..=GROUPS).map(|id| view.leader(GroupId(id))));
        act();
        assert!(self.write_all());
        for event in events.iter().flat_map(|events| std::iter::from_fn(|| events.take())) {
            let is_change = match event {
                // The event of the last transfer may follow the update of the view.
                Event::Leader { group, leader, .. } => leader != leaders[group.0 as usize - 1],
                _ => matches!(event, Event::PeerDown { .. }),
            };
            assert!(!is_change, "{event:?}");
        }
    }

    fn await_slow(&self, count: u64) {
        let has_all = |(_, shared): &(Engine, Arc<Shared>)| shared.slow.load(Relaxed) == count;
        wait_for("all replicas", || self.nodes.iter().all(has_all));
    }
}

fn assert_leaders_outlast_slow_entries(cluster: &Cluster) {
    cluster.assert_stable(|| {
        // On shard 1 alone, and then on both shards.
        cluster.write(1, 2500).wait().unwrap();
        cluster.await_slow(1);
        for write in [cluster.write(1, 2500), cluster.write(2, 2500)] {
            write.wait().unwrap();
        }
        cluster.await_slow(3);
    });
}

#[test]
fn an_entry_that_takes_seconds_causes_no_election() {
    assert_leaders_outlast_slow_entries(&Cluster::start(|_, _| {}));
}

#[test]
fn an_entry_that_takes_seconds_causes_no_election_with_tls_and_leases() {
    let ca = Authority::new();
    assert_leaders_outlast_slow_entries(&Cluster::start(|config, dir| {
        config.tls = Some(node_files(&ca, config.node.0, dir));
        config.read_leases = true;
    }));
}

#[test]
fn a_hung_shard_loses_its_leaders() {
    let cluster = Cluster::start(|_, _| {});
    // A replica that knows its leader may still lack an entry, and then cannot vote.
    cluster.write(1, 1).wait().unwrap();
    cluster.await_slow(1);
    let (hung, shared) = cluster.leader(1);
    let node = hung.view().node();
    shared.hangs.store(true, Relaxed);
    let _write = hung.client().write(GroupId(1), sleep(0));
    let (other, _) = cluster.nodes.iter().find(|(engine, _)| engine.view().node() != node).unwrap();
    wait_for("a new leader", || other.view().leader(GroupId(1)).is_some_and(|l| l != node));
    other.client().forwarding().write(GroupId(1), sleep(0)).wait().unwrap();
    shared.hangs.store(false, Relaxed);
}

#[test]
fn a_group_is_served_between_the_slow_requests_of_its_neighbour() {
    const SLOW: u64 = 100;
    let cluster = Cluster::start(|_, _| {});
    let (leader, shared) = cluster.leader(1);
    let client = leader.client();
    cluster.assert_stable(|| {
        for submit in [Client::read, Client::write] {
            let before = shared.slow.load(Relaxed);
            let pending = Vec::from_iter((0..SLOW).map(|_| submit(&client, GroupId(1), sleep(30))));
            wait_for("the first request", || shared.slow.load(Relaxed) > before);
            // Group 3 is on the same shards.
            client.forwarding().write(GroupId(3), sleep(0)).wait().unwrap();
            assert!(shared.slow.load(Relaxed) < before + SLOW);
            let order = pending.into_iter().map(|reply| number(&reply.wait().unwrap()));
            assert!(order.eq(before..before + SLOW));
        }
    });
}

#[test]
fn a_shard_with_long_turns_receives_more_per_turn() {
    const INITIAL_RECEIVE_BYTES: u64 = 64 << 10;
    let topology = Topology::new(2, 1);
    let start = |node| start_counting(EngineConfig { shards: 1, ..topology.config(node) }).unwrap();
    let [sender, receiver] = [1, 2].map(start);
    let peak = Arc::new(AtomicU64::new(0));
    let task_peak = Arc::clone(&peak);
    // The task makes each turn long. On the shard's thread, it sees both counters at one instant.
    let task = receiver.spawn_on(0, move |shard| async move {
        let metrics = &shard.view().shards()[0];
        let sample = || {
            let peers = metrics.peers.all();
            let bytes: u64 = peers.iter().map(|(_, peer)| peer.bytes_received.read()).sum();
            (bytes, metrics.loop_iterations.read())
        };
        loop {
            let (bytes_before, turns_before) = sample();
            thread::sleep(Duration::from_millis(2));
            futures_lite::future::yield_now().await;
            let (bytes, turns) = sample();
            task_peak.fetch_max((bytes - bytes_before) / (turns - turns_before).max(1), Relaxed);
        }
    });
    let task: TaskHandle<()> = task.unwrap();
    // On a busy machine, flow control can keep the input of many turns small.
    wait_for("a turn that receives well over the initial size", || {
        let write = |_| sender.client().forwarding().write(GroupId(1), vec![0; 64 << 10]);
        let writes = Vec::from_iter((0..16).map(write));
        let written = writes.into_iter().filter_map(|write| write.wait().ok()).count();
        written > 0 && peak.load(Relaxed) > INITIAL_RECEIVE_BYTES * 3 / 2
    });
    task.cancel();
}
