//! Counts the round trips of requests, on three nodes of four cores that are 20 ms apart.

use std::collections::BTreeMap;

use flaredb::resp::reply::{Reply, put_command};

use super::connection::Peer;
use super::{ReshardEvent, STARTUP};
use crate::cluster::Cluster;
use crate::lives::Lives;
use crate::network::Network;
use crate::node::Node;
use crate::queue::Event;
use crate::rng::Rng;
use crate::{NANOS_PER_MS, Nanos, Scenario};

const RTT: Nanos = 20 * NANOS_PER_MS;
const NODES: usize = 3;
const CORES: usize = 4;
const GROUPS: u64 = 24;
const INCREMENT_ALL: &str = "for\ti=1,#KEYS\tdo\tn=redis.call('INCR',KEYS[i])end";

/// A cluster without faults or workload. The tests are its only clients.
struct Deployment {
    cluster: Cluster,
    last_key: u64,
}

impl Deployment {
    fn start() -> Self {
        let mut scenario = Scenario::default().with_transactions(true);
        scenario.scripts = true;
        let (mut cluster, mut rng) = (Cluster::new(1, scenario), Rng::new(1));
        let plan = &mut cluster.plan;
        (plan.nodes, plan.shards, plan.groups, plan.leases) = (NODES, CORES, GROUPS, false);
        (plan.write_nanos, plan.snapshot_log_bytes, plan.segment_bytes) =
            (100_000, 1 << 30, 1 << 20);
        plan.faults.clear();
        let reshard = plan.reshard.as_mut().unwrap();
        (reshard.hop, reshard.requests_max, reshard.entry_bytes) = (50_000, 1024, 128 << 10);
        let node = |place| Node::new(place % NODES, place / NODES, &mut Rng::new(1));
        cluster.nodes = (0..NODES * CORES).map(node).collect();
        cluster.lives = Lives::new(GROUPS);
        cluster.network = Network::new(vec![CORES; NODES], Rng::new(rng.next()));
        for node in 0..NODES {
            (0..NODES).for_each(|to| cluster.network.link(node, to).delay = RTT / 2);
            cluster.queue.push(0, Event::Start { node });
        }
        cluster.start_clocks();
        let mut deployment = Self { cluster, last_key: 0 };
        while deployment.cluster.now < STARTUP {
            deployment.step();
        }
        deployment
    }

    /// Handles one event. Returns the bytes for a client, with its connection.
    fn step(&mut self) -> Option<(u64, Vec<u8>)> {
        let (at, event) = self.cluster.queue.pop().unwrap();
        assert!(
            at < 100_000 * NANOS_PER_MS && self.cluster.failure.is_none(),
            "{:?}",
            self.cluster.failure
        );
        self.cluster.now = at;
        if let Event::Reshard(ReshardEvent::Output { connection, bytes }) = event {
            return Some((connection, bytes));
        }
        self.cluster.happen(event);
        None
    }

    /// Sends a pipeline whose commands end with `;`. Each `?` becomes a new key.
    fn send(&mut self, connection: u64, pipeline: &str) {
        let mut bytes = Vec::new();
        for command in pipeline.split_terminator(';') {
            let words = Vec::from_iter(command.split(' ').map(|word| {
                self.last_key += 1;
                word.replace('?', &crate::hash(&self.last_key.to_le_bytes()).to_string())
            }));
            put_command(&mut bytes, &Vec::from_iter(words.iter().map(String::as_bytes)));
        }
        self.cluster.receive_input(connection, &bytes);
    }

    /// Has each client repeat a pipeline. Returns the mean latency in round trips.
    fn run(&mut self, clients: impl Iterator<Item = usize>, pipeline: &str, times: usize) -> f64 {
        let (commands, started) = (pipeline.matches(';').count(), self.cluster.now);
        let (mut owed, mut total) = (BTreeMap::new(), 0);
        for client in clients {
            // Odd clients use the standalone port.
            let connection =
                self.cluster.connect(Peer::Transactions(2 * client + 1), client % NODES).unwrap();
            self.send(connection, pipeline);
            owed.insert(connection, times * commands);
        }
        while owed.values().any(|replies| *replies > 0) {
            let Some((connection, bytes)) = self.step() else { continue };
            let (mut rest, left) = (&bytes[..], owed.get_mut(&connection).unwrap());
            while let Some((reply, length)) = Reply::parse(rest).unwrap() {
                assert!(!matches!(reply, Reply::Error(_)), "{pipeline}: {}", rest.escape_ascii());
                (rest, *left) = (&rest[length..], *left - 1);
            }
            if *left == 0 {
                total += self.cluster.now - started;
            } else if *left % commands == 0 {
                self.send(connection, pipeline);
            }
        }
        total as f64 / (RTT as usize * owed.len() * times) as f64
    }
}

fn script(rest: &str, keys: &str) -> String {
    format!("EVAL local\tn\t{INCREMENT_ALL}\t{rest} {} {keys};", keys.split(' ').count())
}

#[test]
fn requests_of_one_client_take_few_round_trips() {
    let mut deployment = Deployment::start();
    let derive = "redis.call('INCR',KEYS[1]..n)redis.call('INCR',KEYS[2]..n)";
    for (pipeline, limit) in [
        ("GET ?;".to_owned(), 1.2),
        ("SET ? 1;".to_owned(), 2.0),
        (script("", "?"), 2.0),
        (format!("MGET{};", " ?".repeat(8)), 2.5),
        ("GET ?;".repeat(8), 2.5),
        (format!("MSET{};", " ? 1".repeat(8)), 4.0),
        ("SET ? 1;".repeat(8), 4.0),
        (format!("MULTI;{}EXEC;", "INCR ?;".repeat(4)), 4.0),
        ("INCR ?;".repeat(8), 4.0),
        (script("", "? ? ? ?"), 5.0),
        (script(derive, "? ? ? ?"), 6.0),
        (format!("FLARE.ORDER KEY;{}", "INCR ?;".repeat(8)), 2.3),
    ] {
        let by_node = (0..NODES).map(|node| deployment.run([node].into_iter(), &pipeline, 8));
        let mean = by_node.sum::<f64>() / NODES as f64;
        println!("{mean:.2} {pipeline}");
        assert!(mean <= limit, "{pipeline} takes {mean} round trips");
    }
}

#[test]
fn contending_clients_on_all_nodes_share_their_round_trips() {
    for (pipeline, limit) in [
        ("MSET a 1 b 2;".to_owned(), 5.0),
        ("INCR a;INCR b;INCR c;INCR ?;".to_owned(), 5.0),
        (script("", "a b"), 7.0),
    ] {
        let mut deployment = Deployment::start();
        deployment.run(0..24, &pipeline, 2);
        let mean = deployment.run(0..24, &pipeline, 10);
        println!("{mean:.2} {pipeline}");
        assert!(mean <= limit, "{pipeline} takes {mean} round trips");
    }
}
