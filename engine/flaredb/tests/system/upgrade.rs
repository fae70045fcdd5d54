//! Rolling upgrades under load, which also introduce a cluster secret. Without `OLD_BIN_DIR`, only
//! the secret is new.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use test_support::process::run;
use test_support::release;
use test_support::resp::{Connection, Reply, ask, connect, text};
use test_support::upgrade::{Nodes, Upgrade, secret_setting};
use test_support::wait::wait_for;

use crate::repair::versions::assert_takes_every_write;
use crate::support::background::Background;
use crate::support::client::{ClusterClient, Outcome};
use crate::support::cluster::{Cluster, is_ready};
use crate::support::node::{PROGRAM, info_number};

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

/// Asserts that a transaction across slots and a script that writes a collection succeed.
fn assert_transactions_and_scripts_work(cluster: &Cluster) {
    let set = ["MSET", "foo", "1", "bar", "2"];
    wait_for("a transaction succeeds", || ask(cluster.client(1), &set).unwrap() == text("OK"));
    let push = ["EVAL", "return redis.call('SADD', KEYS[1], 'job')", "1", "queue"];
    wait_for("a script succeeds", || {
        (1..=3).any(|node| matches!(ask(cluster.client(node), &push), Ok(Reply::Integer(_))))
    });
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

/// Starts four writers, of which two have sessions.
fn start_writers(cluster: &Cluster) -> Vec<Writer> {
    let session = || ask(cluster.client(1), &["FLARE.SESSION", "OPEN"]).unwrap().integer();
    (0..4)
        .map(|id| Writer::start(cluster, id, (id % 2 == 0).then(|| session().to_string())))
        .collect()
}

/// Stops the writers, and asserts that every replica has applied each acknowledged write once.
fn verify(cluster: &Cluster, writers: Vec<Writer>) {
    let acknowledged: Acknowledged = writers.into_iter().flat_map(Writer::stop).collect();
    let mut client = ClusterClient::new(&cluster.layout.clients);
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
}

fn prepare() -> Cluster {
    let mut cluster = Cluster::prepare_small("upgrade").with_groups(3);
    cluster.layout.snapshot_log_bytes = 8 << 10;
    cluster
}

#[test]
fn either_version_administers_a_mixed_cluster() {
    let new = Path::new(PROGRAM);
    let old = release::old_program(new);
    let mut cluster = prepare();
    cluster.program = old.clone();
    cluster.start_all();
    let writers = start_writers(&cluster);
    wait_for_writes(&writers, 100);

    cluster.program = new.to_owned();
    cluster.layout.settings = vec![secret_setting(cluster.data(1).parent().unwrap()); 3];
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
                assert_transactions_and_scripts_work(&cluster);
                cluster.admin(1, "slots move 0-2000 2").unwrap();
            }
            _ => {}
        }
    }

    assert_transactions_and_scripts_work(&cluster);
    let split = cluster.admin(1, "group split 1").unwrap();
    assert!(split.ends_with(" moved to group 4\n"), "{split}");
    wait_for_writes(&writers, KEYS);
    verify(&cluster, writers);
    let mut client = ClusterClient::new(&cluster.layout.clients);
    assert_eq!(client.retry(&["SCARD", "queue"]), Reply::Integer(1));
    assert!(info_number(cluster.client(1), "snapshots_installed") > 0, "no snapshot was sent");
}

#[test]
fn an_upgraded_cluster_takes_every_write_although_a_node_is_down_or_has_never_started() {
    for started in [3, 2] {
        let mut cluster = Cluster::prepare("absent").with_groups(3);
        cluster.program = release::old_program(Path::new(PROGRAM));
        (1..=started).for_each(|node| cluster.start_node(node));
        let mut client = ClusterClient::new(&cluster.layout.clients[..2]);
        client.set("old", "1");
        (3..=started).for_each(|node| cluster.process(node).terminate());

        cluster.program = PROGRAM.into();
        for node in 1..=2 {
            cluster.process(node).terminate();
            cluster.start_node(node);
            assert_eq!(client.retry(&["EXISTS", "old"]), Reply::Integer(1));
        }
        (1..=2).for_each(|node| assert_takes_every_write(&cluster, node));
    }
}

struct Loaded {
    cluster: Cluster,
    /// They start once the cluster can open their sessions.
    writers: Vec<Writer>,
}

impl Nodes for Loaded {
    fn command(&mut self, node: usize, program: &Path, settings: &str) -> Command {
        self.cluster.program = program.to_owned();
        self.cluster.layout.settings = vec![settings.to_owned(); 3];
        self.cluster.command(node)
    }

    fn data(&self, node: usize) -> PathBuf {
        self.cluster.data(node)
    }

    fn peer(&self, node: usize) -> SocketAddr {
        self.cluster.peer(node)
    }

    fn wait_for_writes(&mut self, running: &[usize]) {
        wait_for("the nodes are ready", || {
            running.iter().all(|&node| is_ready(self.cluster.client(node)))
        });
        if self.writers.is_empty() {
            self.writers = start_writers(&self.cluster);
        }
        wait_for_writes(&self.writers, KEYS);
    }

    fn is_connected(&self, node: usize, peer: usize) -> bool {
        let Ok(Reply::Text(nodes)) = ask(self.cluster.client(node), &["CLUSTER", "NODES"]) else {
            return false;
        };
        let address = format!(" {}@", self.cluster.client(peer));
        nodes.lines().any(|line| line.contains(&address) && line.contains(" connected"))
    }

    /// The standalone port serves a key whichever node leads it.
    fn is_serving(&self, node: usize, timeout: Duration) -> bool {
        [&["GET", "probe"][..], &["SET", "probe", "1"]].into_iter().any(|words| {
            let connection = Connection::open(self.cluster.standalone_addr(node), timeout);
            connection.and_then(|mut it| it.call(words)).is_ok_and(|it| it.error_code().is_none())
        })
    }
}

#[test]
fn an_upgrade_under_kills_loses_no_write_and_admits_no_node_without_the_secret() {
    let mut loaded = Loaded { cluster: prepare().with_standalone(), writers: Vec::new() };
    loaded.cluster.layout.cores = 2;
    let _processes = Upgrade::run(&mut loaded, PROGRAM);
    verify(&loaded.cluster, loaded.writers);
    crate::identity::assert_one_uuid(&loaded.cluster, 1..=3);
}
