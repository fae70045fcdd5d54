//! Concurrent clients under kills, pauses, partitions and full disks. Their history must be
//! linearizable, and the memory of each node bounded.
//!
//! Partitions and full disks need root, for network namespaces and small file systems. Otherwise
//! nodes are only killed and paused, and the test reports a skip. `TEST_SCALE` adds random faults,
//! and `TEST_SEED` selects them and the commands.

use test_support::hosts::Hosts;
use test_support::resp::{Reply, ask, text};
use test_support::settings::{scaled, seed};
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::chaos::explain::assert_linearizable;
use crate::support::chaos::history::{Action, Completion, Operation};
use crate::support::chaos::nemesis::Fault::{self, *};
use crate::support::chaos::nemesis::Nemesis;
use crate::support::chaos::worker::{Load, Log, Shared};
use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;

const CLIENTS: usize = 10;
/// The memory limit of a node in bytes: a quarter for its data, and the rest for queues behind a
/// stalled disk, peer or client.
const RESIDENT_MAX: u64 = 128 << 20;

#[test]
fn no_answer_contradicts_another_whatever_fails() {
    run(false, &[KillAll, Deafen, Fill, KillDuringIsolation, KillFull]);
}

#[test]
fn no_answer_contradicts_another_with_read_leases() {
    run(true, &[Pause, Isolate, FillTwo, Mute, FillAll]);
}

fn run(read_leases: bool, plan: &'static [Fault]) {
    if let Some(status) = Hosts::rerun() {
        assert!(status.success(), "in network namespaces: {status}");
        return;
    }
    let seed = seed(1);
    let mut cluster = Cluster::prepare("chaos").with_hosts().with_disks();
    // Small segments make a node notice a full disk soon.
    cluster.layout.segment_bytes = Some(1 << 20);
    cluster.layout.read_leases = read_leases;
    cluster.start_all();
    let mut load = Load::start(&cluster, seed, CLIENTS);
    let mut nemesis = Nemesis::new(seed, load.shared().began, plan);
    for _ in 0..scaled(plan.len()) {
        nemesis.strike(&mut cluster);
        load.assert_running();
    }
    load.wait_until_served();
    cluster.wait_until_ready();
    let mut log = load.stop();
    println!("faults: {}", nemesis.summary());
    let resident = nemesis.resident();
    println!("no node had more than {} MiB of memory", resident >> 20);
    assert!(resident <= RESIDENT_MAX, "a node had {resident} bytes of memory");
    read_through_each_node(&mut cluster, load.shared(), &mut log);
    assert_linearizable(&log.histories);
}

/// Reads every key through each node, and again while that node is down. The reads are logged.
fn read_through_each_node(cluster: &mut Cluster, shared: &Shared, log: &mut Log) {
    let keys: Vec<String> = log.histories.keys().cloned().collect();
    let values = read_all(&keys, 0, shared, log);
    let held = values.iter().filter(|value| **value != Reply::Nil).count() as u64;
    for node in 1..=3 {
        assert_eq!(read_all(&keys, node - 1, shared, log), values, "through node {node}");
    }
    assert_counts(cluster, held);
    for node in 1..=3 {
        cluster.kill(node);
        let others = read_all(&keys, node % 3, shared, log);
        assert_eq!(others, values, "without node {node}");
        cluster.start_node(node);
        cluster.wait_until_ready();
    }
    assert_counts(cluster, held);
    println!("{} keys, {held} of them held, read 7 times with the same values", keys.len());
}

/// Reads each key, starting at the node with this index and following redirects.
fn read_all(keys: &[String], node: usize, shared: &Shared, log: &mut Log) -> Vec<Reply> {
    let mut client = ClusterClient::new(&shared.nodes);
    let mut values = Vec::new();
    for key in keys {
        let mut nodes = shared.nodes.iter().copied().cycle().skip(node);
        let mut redirect = None;
        let mut attempt = || -> Result<Reply, String> {
            let read = Operation::new(CLIENTS, shared.now(), Action::Get);
            let node = redirect.or_else(|| nodes.next()).unwrap();
            let outcome = client.attempt(node, key, &["GET", key], TIMEOUT);
            redirect = outcome.redirect();
            let reply = outcome.clone().known()?;
            log.record(key, read, outcome, shared.now());
            Ok(reply)
        };
        // The second attempt follows a redirect without a delay.
        values.push(wait_for(&format!("{key} is read"), || attempt().or_else(|_| attempt())));
    }
    values
}

/// Waits until each node's replicas, and all leaders together, hold exactly `held` keys.
fn assert_counts(cluster: &mut Cluster, held: u64) {
    let led = |cluster: &Cluster| {
        let sizes = (1..=3).map(|node| ask(cluster.client(node), &["DBSIZE"]));
        let numbers = sizes.map(|size| match size {
            Ok(Reply::Integer(keys)) => u64::try_from(keys).ok(),
            _ => None,
        });
        numbers.sum::<Option<u64>>()
    };
    wait_for("every replica holds all keys", || {
        for node in 1..=3 {
            let process = cluster.process(node);
            assert!(process.is_running(), "node {node} exited: {}", process.output());
        }
        (1..=3).all(|node| cluster.key_count(node) == Some(held)) && led(cluster) == Some(held)
    });
}

mod planted {
    //! Tests of the checker, on histories with and without a planted violation.

    use linearizability::{Verdict, check};

    use super::*;
    use crate::support::chaos::explain::{explain, smallest};
    use crate::support::chaos::history::Condition;

    fn known(client: usize, started: u64, ended: u64, action: Action, reply: Reply) -> Operation {
        Operation { client, started, action, completion: Completion::Known { ended, reply } }
    }

    fn lost(started: u64, action: Action) -> Operation {
        Operation { client: 9, started, action, completion: Completion::Unknown("lost".to_owned()) }
    }

    fn set(started: u64, ended: u64, value: &str) -> Operation {
        known(1, started, ended, Action::set(value), text("OK"))
    }

    fn get(started: u64, ended: u64, reply: Reply) -> Operation {
        known(2, started, ended, Action::Get, reply)
    }

    fn increment(started: u64, ended: u64, number: i64) -> Operation {
        known(1, started, ended, Action::Increment, Reply::Integer(number))
    }

    fn verdict(history: &[Operation]) -> Verdict {
        check(history, None, 100_000)
    }

    /// Appends valid operations to surround a violation.
    fn noise(history: &mut Vec<Operation>, from: u64) {
        for n in 0..50 {
            let at = from + n * 10;
            history.push(set(at, at + 5, &format!("noise {at}")));
            history.push(get(at + 6, at + 8, text(&format!("noise {at}"))));
            history.push(get(at + 4, at + 9, text(&format!("noise {at}"))));
        }
    }

    #[test]
    fn a_stale_read_is_found_and_cut_out() {
        let mut history = Vec::new();
        noise(&mut history, 0);
        history.extend([set(1000, 1010, "old"), set(1020, 1030, "new")]);
        history.push(get(1040, 1050, text("old")));
        noise(&mut history, 2000);
        assert_eq!(verdict(&history), Verdict::Violation);
        let reduced = smallest(&history);
        assert!(reduced.known.len() <= 3, "{}", explain("stale", &history));
        let printed = explain("stale", &history);
        assert!(printed.contains("client 2: GET _ -> \"old\""), "{printed}");
        // The read is valid if it overlaps the newer write.
        let mut history = vec![set(1000, 1010, "old"), set(1020, 1045, "new")];
        history.push(get(1040, 1050, text("old")));
        assert_eq!(verdict(&history), Verdict::Linearizable);
    }

    #[test]
    fn a_read_may_not_go_back_behind_another() {
        let mut history = vec![set(0, 5, "a"), lost(10, Action::set("b"))];
        history.push(get(20, 30, text("b")));
        assert_eq!(verdict(&history), Verdict::Linearizable);
        history.push(get(40, 50, text("a")));
        assert_eq!(verdict(&history), Verdict::Violation);
    }

    #[test]
    fn a_lost_acknowledged_write_is_found() {
        let mut history = vec![set(0, 10, "a"), get(20, 30, Reply::Nil)];
        assert_eq!(verdict(&history), Verdict::Violation);
        history[0] = lost(0, Action::set("a"));
        assert_eq!(verdict(&history), Verdict::Linearizable);
        let append = |n: u64, token: &str, length| {
            let action = Action::Append(token.to_owned());
            known(1, n * 10, n * 10 + 5, action, Reply::Integer(length))
        };
        let mut history = vec![append(0, "a,", 2), append(1, "b,", 4), append(2, "c,", 6)];
        history.push(get(40, 50, text("a,b,c,")));
        assert_eq!(verdict(&history), Verdict::Linearizable);
        history[3] = get(40, 50, text("a,c,"));
        assert_eq!(verdict(&history), Verdict::Violation);
    }

    #[test]
    fn a_double_increment_is_found() {
        let history = [increment(0, 10, 1), increment(20, 30, 3)];
        assert_eq!(verdict(&history), Verdict::Violation);
        let history = [increment(0, 10, 1), lost(5, Action::Increment), increment(20, 30, 3)];
        assert_eq!(verdict(&history), Verdict::Linearizable);
        let twice = [lost(0, Action::Increment), get(20, 30, text("2"))];
        assert_eq!(verdict(&twice), Verdict::Violation);
        let same = [increment(0, 10, 1), increment(0, 10, 1)];
        assert_eq!(verdict(&same), Verdict::Violation);
    }

    #[test]
    fn the_unknown_may_come_late_but_only_once_and_not_early() {
        let append = lost(100, Action::Append("x".to_owned()));
        let late = [append.clone(), get(200, 210, Reply::Nil), get(300, 310, text("x"))];
        assert_eq!(verdict(&late), Verdict::Linearizable);
        let early = [get(10, 20, text("x")), append.clone()];
        assert_eq!(verdict(&early), Verdict::Violation);
        assert_eq!(verdict(&[append, get(200, 210, text("xx"))]), Verdict::Violation);
    }

    #[test]
    fn conditions_are_held_to() {
        let only = |n: u64, value: &str, when, get, reply| {
            let action = Action::Set { value: value.to_owned(), when, get };
            known(1, n * 10, n * 10 + 5, action, reply)
        };
        let both = |second: Reply| {
            let first = only(0, "a", Condition::Absent, false, text("OK"));
            verdict(&[first, only(1, "b", Condition::Absent, false, second)])
        };
        assert_eq!(both(Reply::Nil), Verdict::Linearizable);
        assert_eq!(both(text("OK")), Verdict::Violation);
        let swap = |old: Reply, after: Reply| {
            let swap = only(1, "b", Condition::Present, true, old);
            verdict(&[set(0, 5, "a"), swap, get(20, 30, after)])
        };
        assert_eq!(swap(text("a"), text("b")), Verdict::Linearizable);
        assert_eq!(swap(text("a"), text("a")), Verdict::Violation);
        assert_eq!(swap(Reply::Nil, text("b")), Verdict::Violation);
    }

    #[test]
    fn twenty_writes_of_unknown_fate_are_no_trouble() {
        let mut history = Vec::new();
        for n in 0..20 {
            history.push(lost(n, Action::Increment));
            history.push(increment(100 + n * 10, 105 + n * 10, n as i64 * 2 + 1));
        }
        assert_eq!(verdict(&history), Verdict::Linearizable);
        history.push(get(1000, 1010, text("60")));
        assert_eq!(verdict(&history), Verdict::Violation);
    }
}
