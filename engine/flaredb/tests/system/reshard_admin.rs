//! The resharding commands of `flaredb admin`, against real processes.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use serde_json::Value;
use test_support::resp::{Connection, Reply, ask, connect};
use test_support::wait::wait_for;

use crate::support::background::Background;
use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::cluster::groups::key_in;
use crate::support::node::{info_number, retry_at, wait_until_up};
use crate::support::tools::command_at;

const KEYS: usize = 120;
/// An expiry time in the year 2096, in Unix milliseconds.
const EXPIRY: i64 = 4_000_000_000_000;

/// Starts groups 1 (slots 0-5461), 2 (5462-10922) and 3 (10923-16383), and writes the test keys.
fn start(name: &str) -> Cluster {
    let cluster = Cluster::prepare_small(name).with_groups(3).started();
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for n in 0..KEYS {
        let (key, expiry) = (format!("key-{n}"), EXPIRY.to_string());
        if n % 4 == 0 {
            client.retry(&["HSET", &key, "lasting", &key, "expiring", "1"]);
            client.retry(&["HPEXPIREAT", &key, &expiry, "FIELDS", "1", "expiring"]);
        } else {
            client.retry(&["SET", &key, &key, "PXAT", &expiry]);
        }
    }
    cluster
}

/// Asserts the value and the expiry time of every test key.
fn assert_keys(cluster: &Cluster) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for n in 0..KEYS {
        let key = format!("key-{n}");
        let mut read = |words: &[&str]| client.retry(words);
        if n % 4 == 0 {
            assert_eq!(read(&["HGET", &key, "lasting"]).text(), key);
            let expiries = read(&["HPEXPIRETIME", &key, "FIELDS", "2", "lasting", "expiring"]);
            assert_eq!(expiries.list(), [Reply::Integer(-1), Reply::Integer(EXPIRY)], "{key}");
        } else {
            assert_eq!(read(&["GET", &key]).text(), key);
            assert_eq!(read(&["PEXPIRETIME", &key]), Reply::Integer(EXPIRY), "{key}");
        }
    }
}

/// Runs an admin command that must succeed, and returns its last line.
fn admin(cluster: &Cluster, words: &str) -> String {
    let output = cluster.admin(1, words).unwrap_or_else(|error| panic!("{words}: {error}"));
    print!("$ flaredb admin {words}\n{output}");
    output.lines().last().unwrap().to_owned()
}

fn assert_refused(cluster: &Cluster, words: &str, expected: &str) {
    let error = cluster.admin(1, words).unwrap_err();
    print!("$ flaredb admin {words}\n{error}");
    assert!(error.contains(expected), "{words}: {error}");
}

fn spawn_admin(cluster: &Cluster, words: &str) -> Child {
    let mut command = command_at(cluster.client(1), "admin", &Vec::from_iter(words.split(' ')));
    command.stdout(Stdio::piped()).spawn().unwrap()
}

fn output_of(command: Child) -> String {
    let output = command.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the output of `slots list` as `FIRST-LAST:GROUP` words.
fn owners(cluster: &Cluster) -> String {
    let list = cluster.admin(1, "slots list").unwrap();
    let rows = list.lines().skip(1).take_while(|line| !line.is_empty());
    let owner = |row: &str| row.split_whitespace().take(2).collect::<Vec<_>>().join(":");
    rows.map(owner).collect::<Vec<_>>().join(" ")
}

/// Returns the number of replicas on a node.
fn replicas(cluster: &Cluster, node: usize) -> usize {
    cluster.replicas(node).map_or(usize::MAX, |replicas| replicas.len())
}

fn wait_for_replicas(cluster: &Cluster, count: usize) {
    wait_for(&format!("every node has {count} replicas"), || {
        (1..=3).all(|node| replicas(cluster, node) == count)
    });
}

/// Repeats a `FLARE.ADMIN` request to node 1 until it succeeds.
fn request(cluster: &Cluster, words: &str) -> String {
    retry_at(cluster.client(1), &format!("FLARE.ADMIN {words}")).text().to_owned()
}

fn ownership(cluster: &Cluster, group: u64) -> Value {
    serde_json::from_str(&request(cluster, &format!("OWNERSHIP {group}"))).unwrap()
}

/// Watches `key` on a new connection to the node that serves it.
fn watch(cluster: &Cluster, key: &str) -> (usize, Connection) {
    wait_for("the key is watched", || {
        (1..=3).find_map(|node| {
            let mut connection = connect(cluster.client(node));
            let reply = connection.call(&["WATCH", key]).unwrap();
            matches!(reply, Reply::Text(_)).then_some((node, connection))
        })
    })
}

#[test]
fn split_move_and_merge_keep_keys_expiries_sessions_and_watches() {
    let cluster = start("reshard");
    // WATCH belongs to a connection, so all groups must be led by one node.
    admin(&cluster, "node drain 2 --leaders-only");
    admin(&cluster, "node drain 3 --leaders-only");
    admin(&cluster, "group transfer all 1");
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let session = ask(cluster.client(1), &["FLARE.SESSION", "OPEN"]).unwrap().integer().to_string();
    let [counter, changed, unchanged] = ["counter", "a", "b"].map(|key| key_in(key, 5000..=5461));
    let steps = [
        ("group split 1 --slot 3000", "group 1 split: slots 3000-5461 moved to group 4"),
        ("slots move 5000-6000 3", "slots 5000-6000 moved to group 3"),
        ("group merge 3 4", "group 3 merged into group 4"),
    ];
    for (number, (command, expected)) in (1..).zip(steps) {
        let count = Some(Reply::Integer(number as i64));
        assert_eq!(client.once(&session, number, &["INCR", &counter]), count);
        client.retry(&["SET", &changed, "before"]);
        client.retry(&["SET", &unchanged, "before"]);
        let watchers = [&changed, &unchanged].map(|key| (key, watch(&cluster, key)));
        client.retry(&["SET", &changed, "after"]);

        assert_eq!(admin(&cluster, command), expected);

        for (key, (node, mut connection)) in watchers {
            assert_eq!(node, 1);
            connection.call(&["MULTI"]).unwrap();
            connection.call(&["SET", key, "in a transaction"]).unwrap();
            let committed = Reply::List(vec![Reply::Text("OK".into())]);
            let expected = if *key == changed { Reply::Nil } else { committed };
            assert_eq!(connection.call(&["EXEC"]).unwrap(), expected, "{command}: {key}");
        }
        assert_eq!(client.once(&session, number, &["INCR", &counter]), count, "{command}");
        assert_keys(&cluster);
        if !command.contains("split") {
            assert!(admin(&cluster, command).starts_with("nothing to do"), "a repeat of {command}");
        }
    }
    let list = "0-2999:1 3000-4999:4 5000-6000:4 6001-10922:2 10923-16383:4";
    assert_eq!(owners(&cluster), list);
    assert!(cluster.admin(2, "status").unwrap().contains("  3000-6000,10923-16383\n"));
    wait_for_replicas(&cluster, 3);
    assert_refused(&cluster, "group create 3 --on 1,2,3", "use a number above 3");

    // The number of a merged group is reused only if it is above the initial count.
    admin(&cluster, "group merge 4 1");
    assert!(admin(&cluster, "group split 1").ends_with(" moved to group 4"));
    let keys = |group| {
        let partitions = ownership(&cluster, group)["partitions"].as_array().unwrap().clone();
        partitions.iter().map(|partition| partition["keys"].as_u64().unwrap()).sum::<u64>()
    };
    assert!(keys(1).abs_diff(keys(4)) < 15, "{} and {} keys", keys(1), keys(4));
    assert_keys(&cluster);
}

#[test]
fn dry_runs_and_refusals_change_nothing() {
    let cluster = start("refusals");
    admin(&cluster, "group split 3 --slot 16383");
    let before = owners(&cluster);
    assert_eq!(before, "0-5461:1 5462-10922:2 10923-16382:3 16383:4");
    let repeated = admin(&cluster, "group split 3 --slot 16383");
    assert_eq!(repeated, "group 3 split: slots 16383 moved to group 4");
    let changes = ["group split 1", "group merge 1 2", "slots move 2000-9000 3", "group resize 1"];
    for command in changes {
        let last = admin(&cluster, &format!("{command} --dry-run"));
        assert_eq!(last, "dry run: nothing was changed");
    }
    for (command, error) in [
        ("group split 9", "group 9 not found"),
        ("group split 4", "it owns 1 slot(s)"),
        ("group split 1 --slot 0", "it owns slots 0-5461"),
        ("group split 1 --slot 6000", "it owns slots 0-5461"),
        ("group merge 1 1", "into itself"),
        ("group merge 9 1", "group 9 not found"),
        ("group merge 1 9", "group 9 not found"),
        ("group resize 0", "expected a number of groups from 1 to 16384"),
        ("group resize -1", "expected a number of groups"),
        ("group resize 16385", "expected a number of groups"),
        ("slots move 0-9 9", "group 9 not found"),
        ("slots move 9-0 2", "expected a slot range"),
        ("slots move 0-16384 2", "expected a slot range"),
        ("slots cancel 1", "is not moving slots"),
        ("slots assign 0-9 2 --yes", "slots 0-9 belong to group 1"),
        ("group destroy 2", "leaves slots 5462-10922 without an owner"),
    ] {
        assert_refused(&cluster, command, error);
    }
    let limit = info_number(cluster.client(3), "used_memory_dataset") + 100;
    cluster.configure(3, "maxmemory", limit);
    for command in changes {
        assert_refused(&cluster, command, "not enough memory on node 3");
    }
    assert_eq!(owners(&cluster), before);
    assert!((1..=3).all(|node| replicas(&cluster, node) == 4));
    assert!((1..=4).all(|group| ownership(&cluster, group)["outgoing"].is_null()));
    assert_keys(&cluster);
}

#[test]
fn a_split_can_be_cancelled_and_resumed() {
    let mut cluster = start("cancel");
    // A split stays in progress while the only node of its target is down.
    let start_stalled_split = |cluster: &mut Cluster| {
        admin(cluster, "group create 4 --on 3");
        let target = ownership(cluster, 4)["group"].clone();
        cluster.kill(3);
        request(cluster, &format!("HANDOFF 1 3000 16383 {target}"));
    };
    start_stalled_split(&mut cluster);
    wait_for("status shows the handoff", || {
        admin(&cluster, "status").starts_with("group 1: moving slots 3000-5461 to group 4")
    });
    assert_refused(&cluster, "slots move 0-9 2", "group 1 is already moving slots to group 4");
    let cancel = spawn_admin(&cluster, "slots cancel 1");
    wait_for("the job is cancelled", || ownership(&cluster, 1)["outgoing"].is_null());
    cluster.start_node(3);
    let output = output_of(cancel);
    assert!(output.ends_with("handoff cancelled: slots 3000-5461 stay in group 1\n"), "{output}");
    wait_for_replicas(&cluster, 3);
    assert_eq!(owners(&cluster), "0-5461:1 5462-10922:2 10923-16383:3");

    start_stalled_split(&mut cluster);
    let split = spawn_admin(&cluster, "group split 1 --slot 3000");
    cluster.start_node(3);
    let output = output_of(split);
    assert!(output.ends_with("group 1 split: slots 3000-5461 moved to group 4\n"), "{output}");

    // An interrupted split may have created its group on only one node.
    request(&cluster, "CREATE 9 1 2 3");
    assert!(admin(&cluster, "group split 2").ends_with(" moved to group 9"));
    assert_eq!([1, 2, 3].map(|node| replicas(&cluster, node)), [4, 4, 5]);
    assert_keys(&cluster);
}

#[test]
fn a_merge_finishes_without_the_command_and_one_node() {
    let mut cluster = start("interrupted");
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let value = "x".repeat(256 << 10);
    let large: Vec<String> = (0..8).map(|n| key_in(&format!("large-{n}-"), 0..=5461)).collect();
    large.iter().for_each(|key| client.set(key, &value));
    admin(&cluster, "group transfer 1 3");
    interrupt(&cluster, "group merge 1 2", "`flaredb admin slots cancel 1`");
    cluster.kill(3);
    wait_for("group 1 is destroyed", || (1..=2).all(|node| replicas(&cluster, node) == 2));
    assert_eq!(owners(&cluster), "0-5461:2 5462-10922:2 10923-16383:3");

    // Node 3 may also have led the other groups.
    assert_keys(&cluster);
    assert_refused(&cluster, "group split 2 --timeout 100ms", "node 3 is unreachable; start it");
    assert_eq!(admin(&cluster, "group merge 3 2"), "group 3 merged into group 2");
    cluster.start_node(3);
    wait_for_replicas(&cluster, 1);
    assert_keys(&cluster);
    large.iter().for_each(|key| assert!(client.retry(&["GET", key]).text() == value));
}

/// Starts a joining node whose configuration has no `groups`.
fn start_without_groups(cluster: &mut Cluster, node: usize) {
    cluster.layout.groups = 0;
    cluster.start_node(node);
    wait_until_up(cluster.client(node));
}

#[test]
fn a_node_joins_after_resharding_without_the_group_count() {
    let mut cluster = start("join");
    admin(&cluster, "group split 1 --slot 3000");
    admin(&cluster, "group merge 2 4");
    let node = cluster.prepare_joiner();
    start_without_groups(&mut cluster, node);
    assert_eq!(fs::read_to_string(cluster.data(node).join("GROUPS")).unwrap(), "3\n");
    admin(&cluster, &cluster.add_command(node));

    let wait_for_slots = |cluster: &Cluster| {
        wait_for("the new node reports the same slots as node 1", || {
            let [old, new] = [1, 4].map(|node| ask(cluster.client(node), &["CLUSTER", "SLOTS"]));
            old.unwrap() == new.unwrap()
        });
    };
    wait_for_slots(&cluster);
    admin(&cluster, "slots move 100-199 3");
    // Both nodes may still have the old table, so equal replies alone prove nothing.
    wait_for("the new node reports the moved slots", || {
        let slots = ask(cluster.client(node), &["CLUSTER", "SLOTS"]).unwrap();
        slots.list().iter().any(|range| range.list()[..2] == [100, 199].map(Reply::Integer))
    });
    wait_for_slots(&cluster);
    assert_eq!(replicas(&cluster, node), 0);

    admin(&cluster, "node replace 3 4");
    assert_eq!(replicas(&cluster, node), 3);
    cluster.kill(node);
    start_without_groups(&mut cluster, node);
    // Every group now needs the new node for its majority.
    cluster.kill(2);
    assert_keys(&cluster);
}

#[test]
fn slots_of_a_destroyed_group_can_be_assigned() {
    let cluster = start("assign");
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let key = key_in("lost", 3000..=5461);
    client.retry(&["SET", &key, "old"]);
    admin(&cluster, "group split 1 --slot 3000");
    admin(&cluster, "group destroy 4 --yes");
    let list = cluster.admin(2, "slots list").unwrap();
    assert!(list.lines().any(|row| row.starts_with("3000-5461") && row.ends_with("no owner")));
    assert_refused(&cluster, "slots move 3000-5461 2", "run `flaredb admin slots assign`");
    assert_refused(&cluster, "slots assign 2999-5461 2 --yes", "slots 2999 belong to group 1");
    assert_refused(&cluster, "slots assign 3000-5461 1", "pass --yes");
    let assign = "slots assign 3000-5461 1 --yes";
    assert_eq!(admin(&cluster, assign), "slots 3000-5461 assigned to group 1");
    assert!(admin(&cluster, assign).starts_with("nothing to do"));
    assert_eq!(owners(&cluster), "0-2999:1 3000-5461:1 5462-10922:2 10923-16383:3");
    assert_eq!(client.retry(&["GET", &key]), Reply::Nil, "the old copy must not return");
    client.retry(&["SET", &key, "new"]);
    assert_eq!(client.retry(&["GET", &key]).text(), "new");
}

#[test]
fn a_merge_after_many_moves_takes_one_handoff() {
    let mut cluster = start("fragmented");
    for first in (0..20).map(|number| number * 250) {
        admin(&cluster, &format!("slots move {first}-{} 3", first + 199));
    }
    let finished = |cluster: &mut Cluster| {
        cluster.process(1).output().matches("slot handoff finished").count()
    };
    wait_for("node 1 has applied the moves", || finished(&mut cluster) == 20);
    admin(&cluster, "group merge 3 2");
    assert!(finished(&mut cluster) <= 21);
    cluster.kill_all();
    cluster.restart_all();
    assert_eq!(ownership(&cluster, 2)["partitions"].as_array().unwrap().len(), 22);
    assert_keys(&cluster);
}

/// Kills an admin command once it has printed `text`.
fn interrupt(cluster: &Cluster, words: &str, text: &str) {
    let mut command = spawn_admin(cluster, words);
    let mut lines = BufReader::new(command.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains(text)));
    command.kill().unwrap();
    command.wait().unwrap();
}

#[test]
fn an_interrupted_resize_under_load_keeps_keys_users_and_settings() {
    let cluster = start("resize");
    admin(&cluster, "autopilot on --tolerance 900");
    assert_eq!(ask(cluster.client(1), &["ACL", "SETUSER", "alice"]).unwrap().text(), "OK");
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let writer = Background::start(move |written: &mut Vec<String>, n| {
        let key = format!("load-{n}");
        client.set(&key, &key);
        written.push(key);
    });
    for count in [1, 5, 2, 3] {
        let command = format!("group resize {count}");
        if count == 5 {
            // An interrupted resize may have created a group on only one node.
            request(&cluster, "CREATE 9 1 2 3");
        }
        interrupt(&cluster, &command, "handoff running");
        admin(&cluster, &command);
        wait_for_replicas(&cluster, count);
        let status = cluster.admin(2, "status").unwrap();
        for index in 0..count {
            let [first, end] = [index, index + 1].map(|index| (index * 16384).div_ceil(count));
            assert!(status.contains(&format!("  {first}-{}\n", end - 1)), "{status}");
        }
        assert!(admin(&cluster, &command).starts_with("nothing to do"));
        assert_keys(&cluster);
    }
    let (written, mut client) = (writer.stop(), ClusterClient::new(&cluster.layout.clients));
    assert!(!written.is_empty());
    written.iter().for_each(|key| assert_eq!(client.retry(&["GET", key]).text(), *key));
    assert!(cluster.admin(3, "autopilot status").unwrap().contains("--tolerance 900"));
    assert_eq!(ask(cluster.client(2), &["ACL", "DELUSER", "alice"]).unwrap(), Reply::Integer(1));
}
