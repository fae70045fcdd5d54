//! A rolling upgrade under load, followed by a transaction, a script and a split. Without
//! `OLD_BIN_DIR` the upgrade is a rolling restart of this build.

mod read_leases;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use flaredb::kv::COMMAND_VERSION;
use test_support::process::run;
use test_support::release;
use test_support::resp::{Reply, ask, connect};
use test_support::wait::wait_for;

use crate::support::background::Background;
use crate::support::client::{ClusterClient, Outcome};
use crate::support::cluster::Cluster;
use crate::support::node::{PROGRAM, info_number, wait_until_up};

/// Keys per writer: enough to reach every group.
const KEYS: u64 = 16;

/// The sequence numbers that were acknowledged for each key.
type Acknowledged = BTreeMap<String, BTreeSet<u64>>;

/// A client that appends increasing sequence numbers to its own keys.
struct Writer {
    writes: Arc<AtomicU64>,
    thread: Background<Acknowledged>,
}

impl Writer {
    /// With a session, a write with an unknown outcome is retried through FLARE.ONCE.
    fn start(cluster: &Cluster, id: usize, session: Option<String>) -> Self {
        let writes = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&writes);
        let mut client = ClusterClient::new(&cluster.layout.clients);
        let thread = Background::start(move |acknowledged: &mut Acknowledged, step| {
            let n = step + 1;
            let key = format!("writer-{id}-{}", n % KEYS);
            // The padding fills the WAL, so that a stopped node needs a snapshot to catch up.
            let append = ["APPEND", &key, &format!("{n:<200}")];
            let outcome = match &session {
                Some(session) => Outcome::Known(client.once(session, n, &append).unwrap()),
                None => client.call(&append),
            };
            match outcome {
                Outcome::Known(_) => {
                    acknowledged.entry(key).or_default().insert(n);
                    counter.fetch_add(1, Ordering::Relaxed);
                }
                Outcome::Unknown(_) => {}
                Outcome::Refused(reason) => panic!("{key} stayed unavailable: {reason}"),
            }
            thread::sleep(Duration::from_millis(2));
        });
        Self { writes, thread }
    }

    fn stop(self) -> Acknowledged {
        self.thread.stop()
    }
}

/// Waits until every writer has `count` more acknowledged writes.
fn wait_for_writes(writers: &[Writer], count: u64) {
    let writes = |writer: &Writer| writer.writes.load(Ordering::Relaxed);
    let targets: Vec<_> = writers.iter().map(|writer| writes(writer) + count).collect();
    wait_for("writes are acknowledged", || {
        assert!(!writers.iter().any(|writer| writer.thread.has_panicked()), "a writer failed");
        writers.iter().zip(&targets).all(|(writer, target)| writes(writer) >= *target)
    });
}

/// Uses the `admin` command of `program`, through node `via`, to move leaders and to rebuild a
/// replica on `minority`. That node is alone in its version, so its snapshot comes from the other.
fn administer(cluster: &Cluster, writers: &[Writer], program: &Path, via: usize, minority: usize) {
    let at = cluster.client(via).to_string();
    let admin = |args: &str| {
        let mut command = Command::new(program);
        command.env_remove("FLAREDB_PASSWORD").args(["admin", "--at", &at]).args(args.split(' '));
        run(&mut command)
    };
    let status = admin("status");
    for client in &cluster.layout.clients {
        assert!(status.contains(&client.to_string()), "{status}");
    }
    admin(&format!("group transfer all {via}"));
    // Draining keeps the balancer from moving the leaders back.
    let followers = || (1..=3).filter(|node| *node != via);
    for node in followers() {
        admin(&format!("node drain {node} --leaders-only"));
    }
    wait_for_writes(writers, KEYS);
    for node in followers() {
        admin(&format!("node drain {node} --undo"));
    }
    let report = || ask(cluster.client(minority), &["FLARE.ADMIN", "STATUS", "1"]).unwrap();
    admin(&format!("group remove-replica 1 {minority}"));
    wait_for("the replica is removed", || matches!(report(), Reply::Error(_)));
    admin(&format!("group add-replica 1 {minority}"));
    wait_for("the replica votes", || report().text().contains(" voters=1,2,3 "));
}

/// Asserts that a split is refused, through a new and an old node, while node 3 is old.
fn assert_split_is_refused(cluster: &Cluster) {
    for via in [1, 3] {
        let error = cluster.admin(via, "group split 1").unwrap_err();
        print!("split with an old node: {error}");
        assert!(error.contains("until every node is upgraded") && error.contains("node 3 "));
    }
    assert_eq!(cluster.replicas(1).unwrap().len(), 3, "the refused split created a group");
}

fn set_across_slots(cluster: &Cluster) -> String {
    match ask(cluster.client(1), &["MSET", "foo", "1", "bar", "2"]).unwrap() {
        Reply::Error(text) => text,
        reply => reply.text().to_owned(),
    }
}

/// Asserts that collections and scripts are refused while node 3 is old.
fn assert_version_5_is_refused(cluster: &Cluster) {
    let script = ["EVAL", "return redis.call('SET', KEYS[1], 1)", "1", "queue"];
    for command in [&["RPUSH", "queue", "job"][..], &["LLEN", "queue"], &script] {
        wait_for("a new node leads the key and refuses the command", || {
            let _ = cluster.admin(1, "group transfer all 1");
            let reply = ask(cluster.client(1), command).unwrap();
            let Reply::Error(text) = reply else { panic!("{command:?} ran") };
            text.contains("node 3 runs an older version")
        });
    }
}

/// Asserts that a transaction across slots and a script that writes a collection succeed.
fn assert_version_5_works(cluster: &Cluster) {
    wait_for("a transaction succeeds", || set_across_slots(cluster) == "OK");
    let push = ["EVAL", "return redis.call('SADD', KEYS[1], 'job')", "1", "queue"];
    wait_for("a script succeeds", || {
        (1..=3).any(|node| matches!(ask(cluster.client(node), &push), Ok(Reply::Integer(_))))
    });
}

/// Asserts that an old node can be added to an upgraded cluster only if it has its command version.
fn assert_old_node_needs_the_version(cluster: &mut Cluster, old: &Path, has_version: bool) {
    cluster.program = old.to_owned();
    let node = cluster.start_joiner();
    let added = cluster.admin(1, &cluster.add_command(node));
    println!("adding an old node: {added:?}");
    match added {
        Ok(_) => assert!(has_version),
        Err(error) => assert!(!has_version && error.contains("cannot add node 4")),
    }
}

/// Reads a key from the replica on this node, whether or not it leads.
fn read_replica(node: SocketAddr, key: &str) -> Reply {
    let mut connection = connect(node);
    // The clock of an idle group stops, and by default followers then redirect to the leader.
    let reply = connection.call(&["CONFIG", "SET", "readonly-staleness-max", "600000"]).unwrap();
    assert_eq!(reply.text(), "OK");
    connection.call(&["READONLY"]).unwrap();
    connection.call(&["GET", key]).unwrap()
}

#[test]
fn acknowledged_writes_are_applied_exactly_once() {
    let new = Path::new(PROGRAM);
    let old = release::old_program(new);
    let mut cluster = Cluster::prepare("upgrade");
    (cluster.layout.groups, cluster.layout.snapshot_log_bytes) = (3, 8 << 10);
    cluster.layout.segment_bytes = Some(4 << 20);
    cluster.program = old.clone();
    cluster.start_all();
    let about = ask(cluster.client(1), &["FLARE.ADMIN", "ME"]).unwrap();
    // The first release does not report its command version.
    let is_first_release = !about.text().contains(" commands=");
    let current = format!("commands={COMMAND_VERSION}");
    let has_current_version = about.text().split_whitespace().any(|word| word == current);
    let session = || ask(cluster.client(1), &["FLARE.SESSION", "OPEN"]).unwrap().integer();
    let writer = |id| Writer::start(&cluster, id, (id % 2 == 0).then(|| session().to_string()));
    let writers: Vec<_> = (0..4).map(writer).collect();
    wait_for_writes(&writers, 100);

    cluster.program = new.to_owned();
    for node in 1..=3 {
        cluster.process(node).terminate();
        wait_for_writes(&writers, 100);
        cluster.start_node(node);
        cluster.wait_until_ready();
        wait_for_writes(&writers, KEYS);
        // Each version of `admin` talks to a new node (1) and to an old node (3).
        match node {
            1 => {
                administer(&cluster, &writers, &old, 1, 1);
                administer(&cluster, &writers, new, 3, 1);
            }
            2 => {
                administer(&cluster, &writers, new, 1, 3);
                administer(&cluster, &writers, &old, 3, 3);
                if is_first_release {
                    assert_split_is_refused(&cluster);
                    let refusal = set_across_slots(&cluster);
                    assert!(refusal.contains("node 3 runs an older version"), "{refusal}");
                    assert_version_5_is_refused(&cluster);
                } else {
                    assert_version_5_works(&cluster);
                    cluster.admin(1, "slots move 0-2000 2").unwrap();
                }
            }
            _ => {}
        }
    }

    assert_version_5_works(&cluster);
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let split = cluster.admin(1, "group split 1").unwrap();
    print!("{split}");
    assert!(split.ends_with(" moved to group 4\n"));
    wait_for_writes(&writers, KEYS);

    let acknowledged: Acknowledged = writers.into_iter().flat_map(Writer::stop).collect();
    assert_eq!(client.retry(&["SCARD", "queue"]), Reply::Integer(1));
    for (key, numbers) in &acknowledged {
        let value = client.retry(&["GET", key]);
        let mut applied = BTreeSet::new();
        for n in value.text().split_whitespace() {
            assert!(applied.insert(n.parse().unwrap()), "{key}: write {n} was applied twice");
        }
        let lost: Vec<_> = numbers.difference(&applied).collect();
        assert!(lost.is_empty(), "{key}: acknowledged writes {lost:?} were lost");
        wait_for(&format!("all replicas agree on {key}"), || {
            (1..=3).all(|node| read_replica(cluster.client(node), key) == value)
        });
    }
    assert!(info_number(cluster.client(1), "snapshots_installed") > 0, "no snapshot was sent");
    if old != new {
        assert_old_node_needs_the_version(&mut cluster, &old, has_current_version);
    }
    let writes: usize = acknowledged.values().map(BTreeSet::len).sum();
    println!("upgraded from {}: {writes} acknowledged writes verified", old.display());
}

#[test]
fn an_upgrade_under_kills_ends_with_one_cluster_uuid() {
    let old = release::old_program(Path::new(PROGRAM));
    let mut cluster = Cluster::prepare("upgrade");
    (cluster.layout.cores, cluster.layout.segment_bytes) = (2, Some(4 << 20));
    cluster.program = old.clone();
    (1..=3).for_each(|node| cluster.start_node(node));
    cluster.wait_until_connected();
    for node in 1..=3 {
        cluster.kill(node);
        // Only this build writes the file. Without it, the directories look like upgraded ones.
        let _ = std::fs::remove_file(cluster.data(node).join("CLUSTER"));
    }
    cluster.restart_all();
    let writers = [Writer::start(&cluster, 0, None)];
    let mut programs = [old.as_path(); 3];
    for node in [3, 1, 2] {
        programs[node - 1] = Path::new(PROGRAM);
        // The second restart hits a node that may be voting on the UUID.
        for victim in [node, node % 3 + 1, node] {
            cluster.kill(victim);
            cluster.program = programs[victim - 1].to_owned();
            cluster.start_node(victim);
            wait_until_up(cluster.client(victim));
        }
        cluster.wait_until_connected();
        wait_for_writes(&writers, KEYS);
    }
    crate::identity::assert_one_uuid(&cluster, 1..=3);
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for (key, numbers) in writers.into_iter().flat_map(Writer::stop) {
        let value = client.retry(&["GET", &key]);
        let applied =
            BTreeSet::from_iter(value.text().split_whitespace().map(|n| n.parse().unwrap()));
        assert!(numbers.is_subset(&applied), "{key} lost an acknowledged write");
    }
}
