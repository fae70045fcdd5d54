//! The autopilot with real processes: replacing a dead node, filling new ones, zones, splits and
//! merges, and its guards.

mod defaults;
mod home;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use engine::GroupReport;
use flaredb::autopilot::Record;
use test_support::certs::Authority;
use test_support::resp::{Reply, ask, slot};
use test_support::settings::seed;
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::chaos::worker::Load;
use crate::support::client::ClusterClient;
use crate::support::cluster::{Cluster, is_ready};
use crate::support::files::{flip_bit, offset_of, paths_below};
use crate::support::node::{PROGRAM, info_number};
use crate::support::tools::{self, command_at};

fn require(holds: bool, state: impl std::fmt::Debug) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| format!("{state:?}"))
}

/// The record as one node knows it.
fn record(cluster: &Cluster, node: usize) -> Record {
    let reply = ask(cluster.client(node), &["FLARE.ADMIN", "AUTOPILOT", "LOCAL"]).unwrap();
    Record::parse(reply.text()).unwrap()
}

fn value(key: &str) -> String {
    format!("{key:.<8000}")
}

/// Stores the same amount of data in each of `ranges` equal slot ranges. Returns the keys.
fn fill(cluster: &Cluster, ranges: usize, keys_each: usize) -> Vec<String> {
    let mut client = ClusterClient::new(&cluster.layout.clients[..3]);
    let (mut counts, mut keys) = (vec![0; ranges], Vec::new());
    for key in (0..).map(|n| format!("key-{n}")) {
        let count = &mut counts[usize::from(slot(&key)) * ranges / 16384];
        if *count < keys_each {
            *count += 1;
            client.retry(&["SET", &key, &value(&key)]);
            keys.push(key);
        }
        if keys.len() == ranges * keys_each {
            break;
        }
    }
    keys
}

fn assert_values(cluster: &Cluster, keys: &[String]) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for key in keys {
        assert!(client.retry(&["GET", key]) == Reply::Text(value(key)), "{key} differs");
    }
}

/// Returns the number of groups if each has exactly three replicas on `nodes`, which are its voters
/// and are replicating.
fn healthy_groups(cluster: &Cluster, nodes: &[usize]) -> Result<usize, String> {
    let mut groups: BTreeMap<u64, BTreeMap<u64, GroupReport>> = BTreeMap::new();
    for node in nodes {
        for report in cluster.replicas(*node)? {
            groups.entry(report.group.0).or_default().insert(*node as u64, report);
        }
    }
    for replicas in groups.values() {
        let is_healthy = replicas.values().find(|report| report.leads).is_some_and(|leader| {
            leader.conf.voters.iter().map(|node| &node.0).eq(replicas.keys())
                && leader.peers.len() == 2
                && leader.peers.iter().all(|peer| peer.replicates && peer.matched >= leader.epoch)
        });
        require(is_healthy && replicas.len() == 3, replicas)?;
        require(replicas.values().all(|report| !report.stopped), replicas)?;
    }
    Ok(groups.len())
}

/// Returns the memory that a node reports for its keys.
fn bytes_on(cluster: &Cluster, node: usize) -> u64 {
    info_number(cluster.client(node), "used_memory_dataset")
}

#[test]
fn a_group_with_too_few_voters_is_reported_and_refilled() {
    let mut cluster = Cluster::prepare_small("autopilot-refill").with_groups(2);
    let http = test_support::ports::address();
    cluster.start_with(1, &["--http", &http.to_string()]);
    [2, 3].into_iter().for_each(|node| cluster.start_node(node));
    cluster.wait_until_ready();
    cluster.retry_admin(1, "group remove-replica 2 3");
    wait_for("the warning", || {
        let output = command_at(http, "status", &[]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        require(text.contains("fewer than 3 voters in group 2"), text)
    });
    let plan = cluster.retry_admin(1, "autopilot plan");
    assert!(plan.contains("group 2: add a replica on node 3 (too few voters)"), "{plan}");
    cluster.retry_admin(1, "autopilot on");
    assert_eq!(wait_for("three voters", || healthy_groups(&cluster, &[1, 2, 3])), 2);
}

#[test]
fn new_nodes_are_filled_and_a_dead_node_is_replaced_under_load() {
    let mut cluster = Cluster::prepare_small("autopilot-replace").with_groups(8).started();
    let keys = fill(&cluster, 8, 12);
    let joiners = [cluster.prepare_joiner(), cluster.prepare_joiner()];
    let load = Load::start(&cluster, seed(27), 3);
    cluster.retry_admin(1, "autopilot on --grace 3s");
    for node in joiners {
        cluster.start_node(node);
        cluster.retry_admin(1, &cluster.add_command(node));
    }
    wait_for("the new nodes have replicas", || {
        let bytes = joiners.map(|node| bytes_on(&cluster, node));
        require(!bytes.contains(&0), (bytes, record(&cluster, 2)))
    });

    println!("nodes 4 and 5 have replicas after {:.0?}", load.shared().began.elapsed());

    // Node 1 is the first leader of group 1, so it has probably been running the coordinator.
    cluster.kill(1);
    let survivors = [2, 3, 4, 5];
    let (bytes, record) = wait_for("node 1 is replaced", || -> Result<_, String> {
        let (bytes, record) = (survivors.map(|n| bytes_on(&cluster, n)), record(&cluster, 2));
        require(record.running() == 0, &record)?;
        require(healthy_groups(&cluster, &survivors)? == 8, "a group is missing")?;
        let (least, most) = (bytes.iter().min().unwrap(), bytes.iter().max().unwrap());
        require(most * 100 <= least * 120, (bytes, &record))?;
        Ok((bytes, record))
    });
    println!("node 1 is replaced after {:.0?}", load.shared().began.elapsed());
    load.verify();
    assert_values(&cluster, &keys);
    let status = cluster.retry_admin(4, "autopilot status");
    assert!(status.lines().any(|line| line.starts_with("1 ") && line.contains("dead")), "{status}");
    println!("{} moves; bytes on nodes 2-5: {bytes:?}", record.moves_done);

    // If the node returns after all, it drops its old replicas and redirects to the new leaders.
    cluster.retry_admin(2, "autopilot off");
    cluster.start_node(1);
    wait_for("node 1 has dropped its replicas", || {
        let replicas = ask(cluster.client(1), &["FLARE.ADMIN", "GROUPS"]);
        require(replicas.as_ref().is_ok_and(|reply| reply.text().is_empty()), replicas)?;
        require(is_ready(cluster.client(1)), "node 1 does not know every leader")
    });
}

#[test]
fn groups_are_split_and_merged_across_a_restart() {
    let mut cluster = Cluster::prepare_small("autopilot-reshard").with_groups(2).started();
    let keys = fill(&cluster, 4, 20);
    let nodes = [1, 2, 3];
    let settle = |cluster: &Cluster, groups: usize, splits: u64, merges: u64| {
        wait_for("the autopilot has finished", || {
            let record = record(cluster, 1);
            require((record.splits_done, record.merges_done) == (splits, merges), &record)?;
            require(record.running() == 0 && healthy_groups(cluster, &nodes)? == groups, &record)
        });
    };
    let settings = "--cooldown 1s --split-bytes 250000 --merge-bytes 0";
    let plan = cluster.retry_admin(1, &format!("autopilot plan {settings}"));
    assert!(plan.contains(": split into group 3\n1 changes planned"), "{plan}");
    assert!(cluster.admin(1, "autopilot status").unwrap().starts_with("autopilot: off\n"));
    assert_eq!(record(&cluster, 1), Record::default(), "nothing is stored until it is turned on");
    let error = cluster.admin(1, "autopilot on --split-bytes 250000").unwrap_err();
    assert!(error.contains("at most a quarter of --split-bytes"), "{error}");

    cluster.retry_admin(1, &format!("autopilot on {settings}"));
    settle(&cluster, 4, 2, 0);
    assert_values(&cluster, &keys);

    // The record must come back from a snapshot as well as from the log.
    cluster.admin(1, "autopilot on --split-bytes 0 --merge-bytes 1000000 --min-groups 4").unwrap();
    cluster.take_snapshot(1, 1);
    nodes.iter().for_each(|node| cluster.kill(*node));
    cluster.restart_all();
    settle(&cluster, 4, 2, 0);
    assert!(record(&cluster, 1).enabled);

    cluster.retry_admin(2, "autopilot on --min-groups 3");
    settle(&cluster, 3, 2, 1);
    assert_values(&cluster, &keys);

    // Group 1 stays. Only one group was merged away, so one of these two exists.
    let other = (2..=3).find(|group| cluster.replica(1, *group).is_some()).unwrap().to_string();
    let merge = ["FLARE.ADMIN", "HANDOFF", "1", "0", "16383", &other, "RETIRE"];
    wait_for("the merge is refused", || {
        let reply = ask(cluster.client(1), &merge).unwrap();
        require(format!("{reply:?}").contains("holds the autopilot's record"), reply)
    });
    assert_eq!(cluster.admin(3, "autopilot off").unwrap(), "autopilot: off\n");
    println!("2 splits and 1 merge; all {} keys are intact", keys.len());
}

/// A cluster with a password, and TLS between nodes and with clients.
struct Secured {
    cluster: Cluster,
    authority: Authority,
    directory: tempfile::TempDir,
}

impl Secured {
    fn file(&self, name: &str, contents: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        fs::write(&path, contents).unwrap();
        path
    }

    fn start_node(&mut self, node: usize, zone: &str) {
        let [cert, key] = self.authority.sign(&[&format!("node-{node}.secured"), "localhost"]);
        let cert = self.file(&format!("{node}.pem"), &cert);
        let (key, ca) = (self.file(&format!("{node}.key"), &key), self.directory.path().join("ca"));
        let settings = self.cluster.layout.toml(node, &self.cluster.data(node));
        let files = format!("cert = {cert:?}\nkey = {key:?}\n");
        let settings = format!(
            "password = \"secret\"\nzone = \"{zone}\"\ninitial_autopilot = false\n\
             on_wal_corruption = \"fail\"\n{settings}[tls]\n{files}ca = {ca:?}\n\
             [client_tls]\n{files}"
        );
        let mut command = Command::new(PROGRAM);
        command.args(["start", "--config"]).arg(self.file(&format!("{node}.toml"), &settings));
        command.env_clear();
        self.cluster.run(node, command);
    }

    fn admin(&self, words: &str) -> Result<String, String> {
        let mut command = command_at(self.cluster.client(3), "admin", &["--sni", "localhost"]);
        command.arg("--cacert").arg(self.directory.path().join("ca")).args(words.split(' '));
        tools::try_run(command.env("FLAREDB_PASSWORD", "secret"), "")
    }
}

#[test]
fn voters_are_spread_over_zones_with_a_password_and_tls() {
    let (directory, authority) = (temp_dir(), Authority::new());
    let mut secured = Secured { cluster: Cluster::prepare("secured"), authority, directory };
    secured.cluster.layout.groups = 2;
    secured.file("ca", secured.authority.pem());
    [(1, "a"), (2, "a"), (3, "b")].into_iter().for_each(|(n, zone)| secured.start_node(n, zone));
    wait_for("the autopilot is on", || secured.admin("autopilot on"));
    wait_for("the zones are reported", || {
        let status = secured.admin("autopilot status")?;
        require(status.contains("2 groups (1,2) have a majority in one zone"), status)
    });
    let node = secured.cluster.prepare_joiner();
    secured.start_node(node, "c");
    wait_for("the node is added", || secured.admin(&secured.cluster.add_command(node)));
    wait_for("the voters are spread", || {
        let status = secured.admin("autopilot status")?;
        let rows = status.lines().map(|line| Vec::from_iter(line.split_whitespace()));
        let rows = rows.filter(|row| row.get(2) == Some(&"up"));
        let voters = Vec::from_iter(rows.map(|row| format!("{}={}", row[1], row[3])));
        let is_done = status.contains("running: 0") && !status.contains("warning");
        require(is_done && voters == ["a=1", "a=1", "b=2", "c=2"], status)
    });
}

#[test]
fn a_stopped_replica_of_group_1_is_rebuilt() {
    let mut cluster = Cluster::prepare_small("autopilot-stopped").with_groups(1);
    cluster.layout.snapshot_log_bytes = 1 << 20;
    cluster.start_all();
    let keys = fill(&cluster, 1, 4);
    cluster.retry_admin(1, "autopilot on");
    wait_for("node 3 has the record", || require(record(&cluster, 3).enabled, "node 3 lags"));
    // Only a later write proves that the corrupt one was durable.
    cluster.retry_admin(1, "autopilot on --tolerance 30");
    wait_for("node 3 has the change", || {
        require(record(&cluster, 3).policy.tolerance_percent == 30, "node 3 lags")
    });
    cluster.kill(3);
    let files = paths_below(&cluster.data(3));
    let corrupt = |file: &PathBuf| offset_of(file, "key-0....").map(|at| flip_bit(file, at));
    assert_eq!(files.iter().filter_map(corrupt).count(), 1);
    cluster.start_with(3, &["--on-wal-corruption", "isolate"]);
    wait_for("the replica is rebuilt", || {
        let record = record(&cluster, 1);
        require(record.moves_done == 1 && healthy_groups(&cluster, &[1, 2, 3])? == 1, record)
    });
    cluster.kill(1);
    assert_values(&cluster, &keys);
}

/// Deletes the replica of group 2 on node 3, and waits until the autopilot has rebuilt it.
fn assert_rebuilds_a_replica(cluster: &Cluster, groups: usize) {
    let dropped = ask(cluster.client(3), &["FLARE.ADMIN", "DROP", "2", &i64::MAX.to_string()]);
    assert_eq!(dropped.unwrap().text(), "ok");
    wait_for("the replica is rebuilt", || {
        let record = record(cluster, 1);
        require(record.moves_done == 1 && healthy_groups(cluster, &[1, 2, 3])? == groups, record)
    });
}

#[test]
fn a_missing_replica_is_rebuilt_and_no_quorum_is_forced() {
    let mut cluster = Cluster::prepare_small("autopilot-rebuild").with_groups(2).started();
    let keys = fill(&cluster, 2, 4);
    cluster.retry_admin(1, "autopilot on --grace 3s");
    cluster.retry_admin(1, "group transfer 2 2");
    assert!(record(&cluster, 2).holds == 0, "a leader transfer needs no hold");
    assert_rebuilds_a_replica(&cluster, 2);

    // Group 3 has two voters, so it loses its quorum with node 4.
    let node = cluster.start_joiner();
    cluster.retry_admin(1, "autopilot on --tolerance 1000");
    cluster.retry_admin(1, &cluster.add_command(node));
    cluster.retry_admin(1, "group create 3 --on 3,4");
    assert!(record(&cluster, 1).holds > 0, "the command has paused the autopilot");
    cluster.kill(node);
    wait_for("the lost quorum is reported", || {
        let status = cluster.admin(1, "autopilot status")?;
        let is_dead = status.lines().any(|line| line.starts_with("4 ") && line.contains("dead"));
        let is_resumed = status.starts_with("autopilot: on\n");
        require(is_dead && is_resumed && status.contains("1 groups (3) have no leader"), status)
    });
    let status = ask(cluster.client(3), &["FLARE.ADMIN", "STATUS", "3"]).unwrap();
    assert!(status.text().contains(" voters=3,4 "), "{status:?}");
    assert_values(&cluster, &keys);
}
