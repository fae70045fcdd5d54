//! Counts the round trips of requests, on nodes of four cores that are 20 ms apart.

mod leases;
mod progress;

use std::collections::BTreeMap;

use flaredb::resp::reply::Reply;
use sim::{ManualCluster, NANOS_PER_MS, Nanos, Scenario};

const RTT: Nanos = 20 * NANOS_PER_MS;
const INCREMENT_ALL: &str = "for\ti=1,#KEYS\tdo\tn=redis.call('INCR',KEYS[i])end";

/// A cluster without faults or workload. The tests are its only clients.
struct Deployment {
    cluster: ManualCluster,
    rtt: Nanos,
    /// A connection that repeats one command while other clients run.
    background: Option<(u64, String)>,
}

impl Deployment {
    fn start(nodes: usize) -> Self {
        Self::with_seed(nodes, 1)
    }

    fn with_seed(nodes: usize, seed: u64) -> Self {
        Self::with_scenario(nodes, seed, RTT, Scenario::default())
    }

    fn with_scenario(nodes: usize, seed: u64, rtt: Nanos, scenario: Scenario) -> Self {
        Self { cluster: ManualCluster::start(nodes, seed, rtt, scenario), rtt, background: None }
    }

    fn wait(&mut self, duration: Nanos) {
        let end = self.cluster.now() + duration;
        while self.cluster.now() < end {
            self.step();
        }
    }

    /// Handles one event. Returns the bytes for a client, with its connection.
    fn step(&mut self) -> Option<(u64, Vec<u8>)> {
        let (connection, bytes) = self.cluster.step()?;
        if let Some((_, command)) = self.background.as_ref().filter(|it| it.0 == connection) {
            assert!(!bytes.starts_with(b"-"), "{command}: {}", bytes.escape_ascii());
            self.cluster.send(connection, command);
        }
        Some((connection, bytes))
    }

    /// Returns keys of two groups whose replicas are on these nodes.
    fn keys_on(&self, nodes: [usize; 3]) -> [String; 2] {
        let keys = (0..1000).map(|number| format!("k{number}"));
        let mut by_group = BTreeMap::from_iter(keys.map(|key| (self.cluster.group_of(&key), key)));
        by_group.retain(|group, _| self.cluster.has_replicas_on(*group, &nodes));
        [(); 2].map(|()| by_group.pop_first().unwrap().1)
    }

    /// Has each client repeat a pipeline. Returns the mean latency in round trips.
    fn run(&mut self, clients: impl Iterator<Item = usize>, pipeline: &str, times: usize) -> f64 {
        self.run_each(clients.map(|client| (client, pipeline)), times)
    }

    /// Like [`Deployment::run`], with a pipeline for each client.
    fn run_each<'a>(
        &mut self,
        clients: impl Iterator<Item = (usize, &'a str)>,
        times: usize,
    ) -> f64 {
        let commands = |pipeline: &str| pipeline.matches(';').count();
        let (mut owed, mut total, started) = (BTreeMap::new(), 0, self.cluster.now());
        for (client, pipeline) in clients {
            let connection = self.cluster.connect(client);
            self.cluster.send(connection, pipeline);
            owed.insert(connection, (pipeline, times * commands(pipeline)));
        }
        while owed.values().any(|(_, replies)| *replies > 0) {
            let Some((connection, bytes)) = self.step() else { continue };
            let Some((pipeline, left)) = owed.get_mut(&connection) else { continue };
            let mut rest = &bytes[..];
            while let Some((reply, length)) = Reply::parse(rest).unwrap() {
                assert!(!matches!(reply, Reply::Error(_)), "{pipeline}: {}", rest.escape_ascii());
                (rest, *left) = (&rest[length..], *left - 1);
            }
            if *left == 0 {
                total += self.cluster.now() - started;
            } else if *left % commands(pipeline) == 0 {
                self.cluster.send(connection, pipeline);
            }
        }
        total as f64 / (self.rtt as usize * owed.len() * times) as f64
    }
}

fn script(rest: &str, keys: &str) -> String {
    format!("EVAL local\tn\t{INCREMENT_ALL}\t{rest} {} {keys};", keys.split(' ').count())
}

#[test]
fn requests_of_one_client_take_few_round_trips() {
    let mut deployment = Deployment::start(3);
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
        let by_node = (0..3).map(|node| deployment.run([node].into_iter(), &pipeline, 8));
        let mean = by_node.sum::<f64>() / 3.0;
        println!("{mean:.2} {pipeline}");
        assert!(mean <= limit, "{pipeline} takes {mean} round trips");
    }
}

#[test]
fn contending_clients_on_all_nodes_share_their_round_trips() {
    for (pipeline, limit) in [
        ("MSET a 1 b 2;".to_owned(), 5.0),
        ("MSET % 1 % 2;".to_owned(), 6.0),
        ("INCR a;INCR b;INCR c;INCR ?;".to_owned(), 5.0),
        (script("", "a b"), 7.0),
    ] {
        let mut deployment = Deployment::start(3);
        deployment.run(0..24, &pipeline, 2);
        let mean = deployment.run(0..24, &pipeline, 10);
        println!("{mean:.2} {pipeline}");
        assert!(mean <= limit, "{pipeline} takes {mean} round trips");
    }
}

#[test]
fn a_node_without_a_replica_needs_one_round_trip_for_a_first_read() {
    let mut deployment = Deployment::start(5);
    let [a, b] = deployment.keys_on([2, 3, 4]);
    deployment.run(0..1, &format!("MSET {a} 1 {b} 1;"), 1);
    for (pipeline, limit) in
        [(format!("MGET {a} {b};"), 3.5), (script("", &format!("{a} {b}")), 5.5)]
    {
        deployment.wait(4 * RTT);
        let mean = deployment.run(0..1, &pipeline, 1);
        assert!(mean <= limit, "{pipeline} takes {mean} round trips");
    }
}

/// Two applications have shared a queue. Then one loses its quorum while batches are in flight.
#[test]
fn a_lost_quorum_leaves_the_hot_keys_of_other_groups_unlocked() {
    for (survivor, lost, clients) in
        [(0, [3, 4], 6), (1, [0, 1], 6), (0, [3, 4], 4), (1, [0, 1], 4)]
    {
        let mut deployment = Deployment::start(5);
        let [[a, b], [x, y]] = [[0, 1, 2], [2, 3, 4]].map(|nodes| deployment.keys_on(nodes));
        let pipelines = [format!("MSET {a} 1 {b} 1;"), format!("MSET {x} 1 {y} 1;")];
        // All are on the node that both applications use.
        let clients = (0..clients).map(|number| (2 + 5 * number, &*pipelines[number % 2]));
        let both = format!("MSET {a} 1 {b} 1 {x} 1 {y} 1;");
        deployment.run(0..10, &both, 5);
        deployment.run_each(clients.clone(), 80);
        for (client, pipeline) in clients {
            let connection = deployment.cluster.connect(client);
            deployment.cluster.send(connection, pipeline);
        }
        deployment.wait(2 * RTT);
        for (node, other) in
            lost.into_iter().flat_map(|node| (0..5).map(move |other| (node, other)))
        {
            deployment.cluster.cut(node, other, 1000 * RTT);
            deployment.cluster.cut(other, node, 1000 * RTT);
        }
        // Its errors fail the test.
        let mean = deployment.run([32].into_iter(), &pipelines[survivor], 1);
        assert!(mean <= 10.0, "application {survivor} waits for {mean} round trips");
    }
}

#[test]
fn consecutive_transactions_take_three_entries_per_participant() {
    let mut deployment = Deployment::start(5);
    let [a, b] = deployment.keys_on([0, 1, 2]);
    let proposals = |it: &Deployment| it.cluster.total(|shard| shard.proposals.read());
    let before = proposals(&deployment);
    deployment.run(0..1, &format!("MSET {a} 1 {b} 1;"), 20);
    // Begin, then lock, vote and commit. `Done` shares the entry of the next vote.
    let entries = proposals(&deployment) - before;
    assert!((75..=85).contains(&entries), "{entries} entries");
}

#[test]
fn a_script_of_many_runs_does_not_slow_down_the_scripts_of_its_core() {
    let mut deployment = Deployment::start(3);
    let prices = String::from_iter((1..=200).map(|id| format!(" p{id} 1")));
    deployment.run(0..1, &format!("MSET{prices};"), 1);
    let sum = script("for\ti=1,14\tdo\tn=n+redis.call('GET','p'..i)end", "a b");
    let connection = deployment.cluster.connect(0);
    deployment.cluster.send(connection, &sum);
    deployment.background = Some((connection, sum));
    // One of them shares its core.
    for client in (1..=2 * ManualCluster::CORES).map(|number| 3 * number) {
        let mean = deployment.run([client].into_iter(), &script("", "? ? ? ?"), 8);
        assert!(mean <= 6.0, "client {client} waits for {mean} round trips");
    }
}

#[test]
fn a_client_that_disconnects_holds_up_neither_its_keys_nor_others() {
    for own in ["MSET a 1 b 2;".to_owned(), script("", "a b")] {
        let mut deployment = Deployment::start(3);
        deployment.run(0..1, &format!("MSET{};", " ? 1".repeat(200)), 1);
        deployment.run(0..6, &own, 3);
        for half_trips in 0..10 {
            let leaving = [0, 1, 2].map(|client| deployment.cluster.connect(client));
            leaving.iter().for_each(|connection| deployment.cluster.send(*connection, &own));
            deployment.wait(half_trips * RTT / 2);
            leaving.iter().for_each(|connection| deployment.cluster.disconnect(*connection));
            let others = deployment.run(0..3, &script("", "? ? ? ?"), 1);
            let same = deployment.run(0..3, &own, 1);
            assert!(others <= 5.5 && same <= 14.0, "{own} {half_trips}: {others}, {same}");
        }
    }
}

#[test]
fn a_script_does_not_take_a_group_without_entries_for_locked() {
    let reads = "EVAL return\tredis.call('MGET',unpack(KEYS)) 4 ? ? ? ?;";
    for pipeline in [&script("", "? ? ? ?"), reads] {
        let mean = Deployment::start(3).run(0..1, pipeline, 1);
        assert!(mean <= 7.5, "{pipeline} takes {mean} round trips");
    }
}
