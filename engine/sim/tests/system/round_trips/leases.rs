//! Counts the round trips and messages of reads and writes under leases, on three nodes that are
//! 10 ms apart.

use std::collections::BTreeMap;

use sim::{Fault, NANOS_PER_MS, Nanos, Scenario};
use test_support::settings::Rng;

use super::{Deployment, script};

const RTT: Nanos = 10 * NANOS_PER_MS;
const SECOND: Nanos = 1000 * NANOS_PER_MS;
/// The bound on a local read. Like the next two, it is in round trips.
const LOCAL: f64 = 0.2;
/// The bound on a write that may be forwarded, but waits for no faulty holder.
const PROMPT: f64 = 2.5;
const ELECTION_TIMEOUT: f64 = 80.0;
/// The node that gets the faults.
const HOLDER: usize = 2;
/// The client of [`Deployment::sample_group`] that writes. It is on node 0.
const WRITER: usize = 3;

impl Deployment {
    /// Returns a cluster with health checks, in which each node has just read every group.
    fn after_reads(leases: bool) -> Self {
        let mut scenario = Scenario::default();
        (scenario.degraded, scenario.options.leases) = (true, leases);
        let mut deployment = Self::with_scenario(3, 1, RTT, scenario);
        deployment.run(0..1, &format!("MSET{};", " ? 1 % 1".repeat(200)), 1);
        deployment.read_every_group();
        deployment
    }

    fn read_every_group(&mut self) {
        // The locks of earlier writes are released first.
        self.wait(5 * RTT);
        self.run(0..3, &format!("MGET{};", " ?".repeat(300)), 1);
        self.wait(5 * RTT);
    }

    /// Has each client send single commands, with pauses of up to `pause`. Returns the latencies of
    /// each client in round trips. That of an error is infinite.
    fn sample(
        &mut self,
        clients: &[usize],
        pause: Nanos,
        duration: Nanos,
        mut command_of: impl FnMut(usize) -> String,
    ) -> BTreeMap<usize, Vec<f64>> {
        let (end, mut rng) = (self.cluster.now() + duration, Rng::new(1));
        let mut pausing =
            Vec::from_iter(clients.iter().map(|client| (*client, self.cluster.now())));
        let mut in_flight = BTreeMap::<u64, (usize, Nanos)>::new();
        let mut latencies = BTreeMap::<usize, Vec<f64>>::new();
        while self.cluster.now() < end || !in_flight.is_empty() {
            let now = self.cluster.now();
            while let Some(due) = pausing.iter().position(|(_, at)| (*at..end).contains(&now)) {
                let (client, _) = pausing.swap_remove(due);
                let connection = self.cluster.connect(client);
                self.cluster.send(connection, &command_of(client));
                in_flight.insert(connection, (client, now));
            }
            let Some((connection, reply)) = self.step() else { continue };
            let (client, sent) = in_flight.remove(&connection).unwrap();
            let round_trips = (self.cluster.now() - sent) as f64 / RTT as f64;
            let latency = if reply.starts_with(b"-") { f64::INFINITY } else { round_trips };
            latencies.entry(client).or_default().push(latency);
            pausing.push((client, self.cluster.now() + rng.below(pause)));
        }
        latencies
    }

    /// Returns a hash tag whose group node 0 leads.
    fn tag_of_first_node(&self) -> String {
        let mut tags = (0..1000).map(|number| format!("{{{number}}}"));
        tags.find(|tag| self.cluster.leads(0, self.cluster.group_of(tag))).unwrap()
    }

    /// Samples [`WRITER`], and readers of another key in its slot.
    fn sample_group(
        &mut self,
        tag: &str,
        clients: &[usize],
        duration: Nanos,
    ) -> BTreeMap<usize, Vec<f64>> {
        self.sample(clients, 4 * RTT, duration, |client| match client {
            WRITER => format!("INCR {tag}written;"),
            _ => format!("GET {tag}read;"),
        })
    }
}

fn above(limit: f64, latencies: &[f64]) -> Vec<f64> {
    latencies.iter().copied().filter(|latency| *latency > limit).collect()
}

#[test]
fn every_kind_of_read_is_local_on_every_node() {
    let mut deployment = Deployment::after_reads(true);
    for pipeline in [
        "GET %;".to_owned(),
        format!("EXISTS{};", " % ?".repeat(3)),
        format!("MGET{};", " % ?".repeat(4)),
        "GET %;GET ?;".repeat(4),
        format!("MULTI;{}EXEC;", "GET %;".repeat(4)),
        "EVAL_RO return\tredis.call('GET',KEYS[1]) 1 %;".to_owned(),
        "EVAL_RO return\tredis.call('MGET',unpack(KEYS)) 2 % ?;".to_owned(),
    ] {
        let by_node = [0, 1, 2].map(|node| deployment.run(node..node + 1, &pipeline, 8));
        println!("{by_node:.2?} {pipeline}");
        assert!(above(LOCAL, &by_node).is_empty(), "{pipeline} takes {by_node:?} round trips");
    }
}

#[test]
fn leases_add_no_round_trip_to_a_write() {
    let mut deployments = [false, true].map(Deployment::after_reads);
    for pipeline in [
        "SET ? 1;".to_owned(),
        script("", "?"),
        format!("MSET{};", " ? 1".repeat(8)),
        "INCR ?;".repeat(8),
        format!("MULTI;{}EXEC;", "INCR ?;".repeat(4)),
        script("", "? ? ? ?"),
    ] {
        let [without, with] = deployments.each_mut().map(|deployment| {
            // Every node sends the same keys, so it does not matter which node leads them.
            let first_key = deployment.cluster.last_key;
            let by_node = [0, 1, 2].map(|node| {
                deployment.cluster.last_key = first_key;
                deployment.read_every_group();
                deployment.run(node..node + 1, &pipeline, 8)
            });
            by_node.iter().sum::<f64>() / 3.0
        });
        println!("{with:.2} with leases, {without:.2} without: {pipeline}");
        // The margin is for jitter: a commit waits for the later of two acknowledgements.
        assert!(with <= 1.05 * without, "{pipeline} takes {with} round trips, not {without}");
    }
}

#[test]
fn few_reads_among_writes_to_uniform_keys_send_a_message() {
    let mut deployment = Deployment::after_reads(true);
    let counts = |it: &Deployment| {
        (it.cluster.local_reads(), it.cluster.total(|shard| shard.leases().remote_reads.read()))
    };
    let (before, mut rng, mut reads) = (counts(&deployment), Rng::new(2), 0);
    deployment.sample(&[0, 1, 2, 3, 4, 5], RTT / 10, SECOND, |_| {
        let key = rng.below(1000);
        if rng.one_in(20) {
            return format!("SET k{key} ?;");
        }
        reads += 1;
        format!("GET k{key};")
    });
    let after = counts(&deployment);
    let (local, remote) = (after.0 - before.0, after.1 - before.1);
    assert!(reads > 1000 && 100 * local >= 99 * reads, "{local} of {reads} reads are local");
    assert!(100 * remote <= reads, "{remote} of {reads} reads send a message");
}

#[test]
fn a_read_that_meets_a_write_waits_at_most_two_round_trips() {
    let mut deployment = Deployment::after_reads(true);
    let command_of = |client: usize| if client < 3 { "GET a;" } else { "INCR a;" }.to_owned();
    // After the write of a single client, no further entry carries the commit index.
    for (clients, pause) in [(&[0, 1, 2, 3][..], 4 * RTT), (&[0, 1, 2, 3, 4, 5][..], RTT / 2)] {
        let latencies = deployment.sample(clients, pause, SECOND, command_of);
        let delayed = [0, 1, 2].map(|reader| above(LOCAL, &latencies[&reader])).concat();
        assert!(!delayed.is_empty(), "no read met a write");
        assert!(above(2.0, &delayed).is_empty(), "{delayed:?}");
    }
}

#[test]
fn a_lost_holder_delays_writes_once_and_the_reads_of_others_never() {
    for fault in [Fault::Kill, Fault::Isolate, Fault::Deafen, Fault::CutWay] {
        let mut deployment = Deployment::after_reads(true);
        let tag = deployment.tag_of_first_node();
        if fault == Fault::Kill {
            deployment.cluster.kill(HOLDER);
        }
        // The cuts also keep a killed node away when it restarts.
        let cut = if fault == Fault::Kill { Fault::Isolate } else { fault };
        for other in 0..HOLDER {
            deployment.cluster.disturb_network(cut, HOLDER, other, 60 * SECOND);
        }
        let latencies = deployment.sample_group(&tag, &[0, 1, WRITER], 3 * SECOND);
        let delays = above(PROMPT, &latencies[&WRITER]);
        assert!(matches!(delays[..], [once] if once < ELECTION_TIMEOUT), "{fault:?}: {delays:?}");
        for reader in 0..HOLDER {
            let slow = above(LOCAL, &latencies[&reader]);
            assert!(slow.is_empty(), "{fault:?}: reads of client {reader} take {slow:?}");
        }
    }
}

#[test]
fn an_impaired_holder_delays_no_write_after_ten_seconds() {
    for fault in [Fault::SlowDisk, Fault::BadWay] {
        let mut deployment = Deployment::after_reads(true);
        let tag = deployment.tag_of_first_node();
        let cluster = &mut deployment.cluster;
        if fault == Fault::SlowDisk {
            // A WAL write takes 100 ms.
            cluster.slow_down_disk(HOLDER, 1000);
        } else {
            for other in 0..HOLDER {
                cluster.set_loss(HOLDER, other, 100);
                cluster.set_loss(other, HOLDER, 100);
            }
        }
        let [early, late] = [10, 4].map(|seconds| {
            let latencies = deployment.sample_group(&tag, &[HOLDER, WRITER], seconds * SECOND);
            above(PROMPT, &latencies[&WRITER])
        });
        println!("{fault:?} at first delays writes by {early:.1?}");
        assert!(late.is_empty(), "{fault:?}: writes take {late:?} round trips");
    }
}

#[test]
fn idle_groups_hold_no_leases_and_send_no_more_than_without() {
    let held = |it: &Deployment| it.cluster.total(|shard| shard.leases().read_leases.read());
    let [without, with] = [false, true].map(|leases| {
        let mut deployment = Deployment::after_reads(leases);
        // The next renewal updates the gauge.
        deployment.wait(10 * RTT);
        assert_eq!(held(&deployment) > 0, leases);
        // A lease is renewed for eight election timeouts after its last read.
        deployment.wait(9 * SECOND);
        assert_eq!(held(&deployment), 0);
        let before = deployment.cluster.peer_bytes;
        deployment.wait(3 * SECOND);
        deployment.cluster.peer_bytes - before
    });
    // The interval may contain one more round of heartbeats.
    assert!(100 * with <= 105 * without, "{with} bytes with leases, {without} without");
}
