//! Backup, restore and salvage after and during slot handoffs.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, thread};

use flaredb::kv::handoff::Ownership;
use flaredb::rdb::Writer;
use test_support::resp::{Reply, ask, slot};
use test_support::settings::scaled;
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::files::read_strings;
use crate::support::node::retry_at;
use crate::support::tools::flaredb;

type Contents = BTreeMap<String, String>;

/// The last slot of group 1, of six initial groups.
const GROUP_1_LAST: u16 = 2730;

fn contents(keys: usize, version: u64) -> Contents {
    (0..keys).map(|n| (format!("key-{n}"), format!("{n:0200}-{version}"))).collect()
}

fn restore(cluster: &Cluster, contents: &Contents, flags: &[&str]) -> Result<String, String> {
    let mut dump = Writer::new(Vec::new(), 0).unwrap();
    for (key, value) in contents {
        dump.string(key.as_bytes(), value.as_bytes(), None).unwrap();
    }
    let directory = temp_dir();
    let file = directory.path().join("input.rdb");
    fs::write(&file, dump.finish().unwrap()).unwrap();
    let at = cluster.client(2).to_string();
    flaredb(&[&["restore", "--timeout=60s", "--at", &at, file.to_str().unwrap()], flags].concat())
}

/// Runs a command that ends with a file name and `rest`. Returns the file and the command's error.
fn export(command: &str, rest: &[&str]) -> (Option<Contents>, Option<String>) {
    let directory = temp_dir();
    let file = directory.path().join("output.rdb");
    let error = flaredb(&[&[command, file.to_str().unwrap()], rest].concat()).err();
    (file.exists().then(|| read_strings(&file)), error)
}

fn backup(cluster: &Cluster, timeout: &str) -> (Option<Contents>, Option<String>) {
    export("backup", &["--timeout", timeout, "--at", &cluster.client(1).to_string()])
}

fn salvage(cluster: &Cluster, nodes: &[usize]) -> (Option<Contents>, Option<String>) {
    let dirs: Vec<_> = nodes.iter().map(|node| cluster.data(*node)).collect();
    export("salvage", &dirs.iter().map(|dir| dir.to_str().unwrap()).collect::<Vec<_>>())
}

#[track_caller]
fn assert_complete((file, error): (Option<Contents>, Option<String>), expected: &Contents) {
    assert_eq!(error, None);
    let file = file.unwrap();
    assert!(file == *expected, "{} keys differ from the {} expected", file.len(), expected.len());
}

/// Repeats a FLARE.ADMIN command until it succeeds.
fn admin(at: SocketAddr, line: &str) -> Reply {
    retry_at(at, &format!("FLARE.ADMIN {line}"))
}

fn ownership(at: SocketAddr, group: u64) -> Ownership {
    serde_json::from_str(admin(at, &format!("OWNERSHIP {group}")).text()).unwrap()
}

fn create(cluster: &Cluster, group: u64, nodes: &[usize]) {
    let voters = nodes.iter().map(usize::to_string).collect::<Vec<_>>().join(" ");
    for node in nodes {
        admin(cluster.client(*node), &format!("CREATE {group} {voters}"));
    }
}

/// Moves slots and waits until their source has deleted its copy.
fn hand_off(at: SocketAddr, from: u64, first: u16, last: u16, to: u64) {
    admin(at, &format!("HANDOFF {from} {first} {last} {to}"));
    wait_for("the handoff ends", || ownership(at, from).is_idle());
    assert!(ownership(at, to).slots().contains(first));
}

#[test]
fn backup_and_salvage_follow_a_split_and_a_merge() {
    let mut cluster = Cluster::start_small("resharded");
    let at = cluster.client(1);
    restore(&cluster, &contents(2000, 0), &[]).unwrap();
    create(&cluster, 7, &[1, 2, 3]);
    create(&cluster, 8, &[1, 2, 3]);
    hand_off(at, 1, 1000, 1999, 7);
    admin(at, "HANDOFF 2 0 16383 7 RETIRE");
    let is_dropped =
        |node| cluster.replicas(node).is_ok_and(|all| all.iter().all(|it| it.group.0 != 2));
    wait_for("group 2 is destroyed", || (1..=3).all(is_dropped));
    let latest = contents(2000, 1);
    assert!(restore(&cluster, &latest, &[]).unwrap_err().contains("not empty (2000 keys)"));
    restore(&cluster, &latest, &["--replace"]).unwrap();
    assert_complete(backup(&cluster, "60s"), &latest);
    cluster.kill_all();
    assert_complete(salvage(&cluster, &[1, 3]), &latest);
}

#[test]
fn backup_and_restore_are_complete_while_slots_keep_moving() {
    let cluster = Cluster::start_small("moving");
    let at = cluster.client(3);
    let (moves, mut latest) = (AtomicU64::new(0), Contents::new());
    thread::scope(|scope| {
        let tools = scope.spawn(|| {
            for version in (0..).take_while(|n| *n < 2 || moves.load(Ordering::Relaxed) < 4) {
                latest = contents(3000, version);
                restore(&cluster, &latest, if version == 0 { &[] } else { &["--replace"] })
                    .unwrap();
                assert_complete(backup(&cluster, "60s"), &latest);
                let per_group = ["--per-group", "--timeout=60s", "--at", &at.to_string()];
                assert_complete(export("backup", &per_group), &latest);
            }
        });
        // The slots move between the groups that a backup reads first and last.
        for (from, to) in [(1, 6), (6, 1)].into_iter().cycle().take_while(|_| !tools.is_finished())
        {
            hand_off(at, from, 500, GROUP_1_LAST, to);
            moves.fetch_add(1, Ordering::Relaxed);
        }
    });
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for (key, value) in latest.iter().step_by(50) {
        assert_eq!(client.retry(&["GET", key]).text(), value);
    }
}

#[test]
fn slots_of_a_lost_group_fail_a_backup_and_are_named_by_a_salvage() {
    let mut cluster = Cluster::start_small("partly lost");
    let (at, all) = (cluster.client(1), contents(2000, 0));
    restore(&cluster, &all, &[]).unwrap();
    create(&cluster, 7, &[3]);
    hand_off(at, 1, 2000, GROUP_1_LAST, 7);
    cluster.kill(3);
    // This handoff cannot finish. Its slots stay with the source.
    admin(at, "HANDOFF 2 3000 3999 7");
    (1..=6).for_each(|group| drop(ownership(at, group)));

    let (file, error) = backup(&cluster, "2s");
    let error = error.unwrap();
    assert!(file.is_none() && error.contains("group 7 has no leader"), "{error}");
    let (file, error) = export("backup", &["--per-group", "--timeout=2s", "--at", &at.to_string()]);
    let error = error.unwrap();
    assert!(file.is_none() && error.contains("2000-2730"), "{error}");

    (1..=2).for_each(|node| cluster.kill(node));
    assert_complete(salvage(&cluster, &[1, 2, 3]), &all);
    let (file, error) = salvage(&cluster, &[1, 2]);
    let error = error.unwrap();
    let lost = "Not found: slots 2000-2730 (last known in group 7). Possibly out of date: none";
    assert!(error.contains(lost), "{error}");
    let mut rest = all;
    rest.retain(|key, _| !(2000..=GROUP_1_LAST).contains(&slot(key)));
    assert_complete((file, None), &rest);
}

/// Each round crashes at another point of the handoffs.
#[test]
fn salvage_is_complete_after_a_crash_during_handoffs() {
    let rounds = scaled(2_u64);
    let mut cluster = Cluster::start_small("interrupted");
    let (at, all) = (cluster.client(1), contents(3000, 0));
    restore(&cluster, &all, &[]).unwrap();
    for round in 0..rounds {
        if round > 0 {
            cluster.restart_all();
        }
        wait_for("earlier handoffs end", || (1..=6).all(|g| ownership(at, g).is_idle()));
        // Three handoffs start one after another, so the crash finds them at different steps.
        for (a, b) in [(1, 2), (3, 4), (5, 6)] {
            let mut pair = [a, b].map(|group| (group, ownership(at, group).slots()));
            pair.sort_by_key(|(_, slots)| slots.len());
            let [(to, _), (from, slots)] = pair;
            let last = slots.ranges()[0].last;
            admin(at, &format!("HANDOFF {from} 0 {last} {to}"));
        }
        thread::sleep(Duration::from_millis(round * 7 % 60));
        cluster.kill_all();
        assert_complete(salvage(&cluster, &[1, 2, 3]), &all);
    }
}

/// A client sets `b`, then `a`, whose group is read later.
#[test]
fn a_backup_holds_a_state_that_existed_while_leaders_and_slots_move() {
    let backups = scaled(10_u32);
    let cluster = Cluster::start_small("cut");
    let (at, acknowledged) = (cluster.client(2), AtomicU64::new(0));
    assert!(slot("b") > GROUP_1_LAST && slot("b") < slot("a"));
    thread::scope(|scope| {
        let checker = scope.spawn(|| {
            for _ in 0..backups {
                let before = acknowledged.load(Ordering::SeqCst);
                wait_for("a write", || acknowledged.load(Ordering::SeqCst) > before);
                let (file, error) = backup(&cluster, "60s");
                assert_eq!(error, None);
                let [b, a] =
                    ["b", "a"].map(|key| file.as_ref().unwrap()[key].parse::<u64>().unwrap());
                assert!(a > before && (a..=a + 1).contains(&b), "a = {a}, b = {b}");
            }
        });
        let mut client = ClusterClient::new(&cluster.layout.clients);
        let mut owners = [2, 1];
        for n in (1..).take_while(|_| !checker.is_finished()) {
            for key in ["b", "a"] {
                client.run(&["SET", key, &n.to_string()]);
            }
            acknowledged.store(n, Ordering::SeqCst);
            if n % 50 == 0 {
                let leader = cluster.client(n as usize / 50 % 3 + 1);
                drop(ask(
                    leader,
                    &["FLARE.ADMIN", "TRANSFER", "6", &(n / 150 % 3 + 1).to_string()],
                ));
                let [from, to] = owners;
                if ownership(at, from).slots().contains(slot("b")) {
                    admin(at, &format!("HANDOFF {from} 3000 4000 {to}"));
                    owners.reverse();
                }
            }
        }
    });
}
