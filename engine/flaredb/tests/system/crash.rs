//! Kills nodes under load. No acknowledged write is lost, and none is applied twice.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use test_support::resp::{Reply, slot};
use test_support::wait::wait_for;

use crate::support::background::Background;
use crate::support::client::{ClusterClient, Outcome};
use crate::support::cluster::Cluster;
use crate::support::cluster::groups::GroupInfo;
use crate::support::node::info_number;

const WRITERS: usize = 6;
/// The failover goal, which is printed beside the measured time.
const GAP_GOAL: Duration = Duration::from_secs(3);

/// The time and slot of each acknowledged SET.
type Acknowledgements = Arc<Mutex<Vec<(Instant, u16)>>>;

/// The outcomes of one client's writes.
#[derive(Debug, Default)]
struct Written {
    acknowledged: Vec<u64>,
    uncertain: Vec<u64>,
    increments: u64,
    increments_uncertain: u64,
    tokens: Vec<u64>,
    tokens_uncertain: Vec<u64>,
    /// The increments in a session, which are retried until they are acknowledged.
    once: u64,
}

fn key(writer: usize, number: u64) -> String {
    format!("key-{writer}-{number}")
}

fn value(writer: usize, number: u64) -> String {
    format!("value of {writer} and {number}")
}

/// Starts a client that writes unique keys, increments counters and appends tokens.
fn start_writer(writer: usize, cluster: &Cluster, seen: Acknowledgements) -> Background<Written> {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let (counter, list) = (format!("counter-{writer}"), format!("list-{writer}"));
    let counter_once = format!("once-{writer}");
    let session = client.run(&["FLARE.SESSION", "OPEN"]).integer().to_string();
    Background::start(move |written: &mut Written, number| {
        let (key, value) = (key(writer, number), value(writer, number));
        match client.call(&["SET", &key, &value]) {
            Outcome::Known(reply) => {
                assert_eq!(reply, Reply::Text("OK".to_owned()));
                written.acknowledged.push(number);
                seen.lock().unwrap().push((Instant::now(), slot(&key)));
            }
            Outcome::Unknown(_) => written.uncertain.push(number),
            Outcome::Refused(why) => panic!("{key}: {why}"),
        }
        match client.call(&["INCR", &counter]) {
            Outcome::Known(_) => written.increments += 1,
            Outcome::Unknown(_) => written.increments_uncertain += 1,
            Outcome::Refused(why) => panic!("{counter}: {why}"),
        }
        written.once += 1;
        let reply = client.once(&session, number, &["INCR", &counter_once]);
        assert_eq!(reply, Some(Reply::Integer(written.once as i64)), "it took effect once");
        if number % 16 != 0 {
            return;
        }
        match client.call(&["APPEND", &list, &format!("{number},")]) {
            Outcome::Known(_) => written.tokens.push(number),
            Outcome::Unknown(_) => written.tokens_uncertain.push(number),
            Outcome::Refused(why) => panic!("{list}: {why}"),
        }
    })
}

/// Checks that every acknowledged write of a client is present exactly once.
fn verify(writer: usize, written: &Written, client: &mut ClusterClient) {
    for &number in &written.acknowledged {
        let reply = client.retry(&["GET", &key(writer, number)]);
        assert_eq!(
            reply,
            Reply::Text(value(writer, number)),
            "{} was acknowledged",
            key(writer, number)
        );
    }
    let counter = client.retry(&["GET", &format!("counter-{writer}")]);
    let counted: u64 = counter.text().parse().unwrap();
    let most = written.increments + written.increments_uncertain;
    assert!(
        (written.increments..=most).contains(&counted),
        "{counted} increments, {} acknowledged, {} uncertain",
        written.increments,
        written.increments_uncertain
    );
    let once = client.retry(&["GET", &format!("once-{writer}")]);
    assert_eq!(once.text(), written.once.to_string(), "each increment of a session counts once");
    let list = client.retry(&["GET", &format!("list-{writer}")]);
    let mut times: BTreeMap<u64, u32> = BTreeMap::new();
    for token in list.text().split_terminator(',') {
        *times.entry(token.parse().unwrap()).or_default() += 1;
    }
    for (token, count) in &times {
        assert_eq!(*count, 1, "token {token} of writer {writer} was appended twice");
        let known = written.tokens.contains(token) || written.tokens_uncertain.contains(token);
        assert!(known, "token {token} of writer {writer} was never written");
    }
    for token in &written.tokens {
        assert!(times.contains_key(token), "token {token} of writer {writer} is gone");
    }
}

/// Returns the longest time from the leader's death to a group's next acknowledged write.
fn gap(died: Instant, groups: &BTreeMap<u64, GroupInfo>, seen: &Acknowledgements) -> Duration {
    let first_after = |group: &GroupInfo| {
        let seen = seen.lock().unwrap();
        let mut after = seen.iter().filter(|(at, slot)| *at > died && group.slots.contains(slot));
        after.next().map(|(at, _)| *at - died)
    };
    let wait = |group| wait_for("a dead leader's groups take writes again", || first_after(group));
    groups.values().map(wait).max().unwrap_or_default()
}

/// Waits until a node has as many keys in each group as any node has now.
fn wait_until_caught_up(cluster: &Cluster, node: usize) {
    let others: Vec<_> = (1..=3).filter(|&n| n != node).collect();
    let goals: Vec<_> = others.iter().map(|&n| cluster.groups(n).unwrap()).collect();
    wait_for("the restarted node catches up", || {
        cluster.groups(node).is_some_and(|own| {
            own.iter().all(|(id, group)| goals.iter().all(|goal| group.keys >= goal[id].keys))
        })
    });
}

#[test]
fn nothing_acknowledged_is_lost_and_nothing_happens_twice() {
    let mut cluster = Cluster::start_small("crash");
    let seen = Acknowledgements::default();
    let writers = Vec::from_iter((0..WRITERS).map(|id| start_writer(id, &cluster, seen.clone())));
    let written = |n| wait_for("writes", || seen.lock().unwrap().len() > n);
    written(2000);

    let (busiest, led) = cluster.busiest_leader();
    cluster.kill(busiest);
    let died = Instant::now();
    let gap = gap(died, &led, &seen);
    let goal = if gap <= GAP_GOAL { "within" } else { "OVER" };
    println!("node {busiest} led {} groups and was killed", led.len());
    println!("longest time without writes: {gap:?}, {goal} the goal of {GAP_GOAL:?}");

    cluster.start_node(busiest);
    cluster.wait_until_ready();
    wait_until_caught_up(&cluster, busiest);

    // With another node down, every quorum needs the restarted node.
    let other = busiest % 3 + 1;
    let before = seen.lock().unwrap().len();
    cluster.kill(other);
    written(before + 500);
    cluster.start_node(other);
    cluster.wait_until_ready();

    let taken = info_number(cluster.client(busiest), "snapshots_taken");
    assert!(taken > 0, "no snapshot was taken");
    println!("{taken} snapshots were taken by the node that was killed first");

    // All nodes die with writes in flight.
    cluster.kill_all();
    cluster.restart_all();
    let written: Vec<Written> = writers.into_iter().map(Background::stop).collect();
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for (writer, written) in written.iter().enumerate() {
        verify(writer, written, &mut client);
    }
    let sum = |f: fn(&Written) -> usize| written.iter().map(f).sum::<usize>();
    println!(
        "all three killed: {} keys, {} increments and {} appends were \
         acknowledged and are there once; {} writes were uncertain",
        sum(|w| w.acknowledged.len()),
        sum(|w| w.increments as usize),
        sum(|w| w.tokens.len()),
        sum(|w| { w.uncertain.len() + w.increments_uncertain as usize + w.tokens_uncertain.len() })
    );
    assert_replicas_agree(&cluster);
}

/// Waits until the nodes of an idle cluster have the same number of keys in every group.
fn assert_replicas_agree(cluster: &Cluster) {
    let keys = |node: usize| {
        let groups = cluster.groups(node)?;
        Some(groups.into_iter().map(|(id, g)| (id, g.keys)).collect::<Vec<_>>())
    };
    wait_for("all replicas agree", || {
        let first = keys(1);
        first.is_some() && first == keys(2) && first == keys(3)
    });
}
