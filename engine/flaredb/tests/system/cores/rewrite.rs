//! The rewrite of the WALs for a new core count: crashes and refusals.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use test_support::wait::{TIMEOUT, wait_for};
use test_support::{ports, temp_dir};

use super::{KEYS, assert_filled, fill, run, start, start_all};
use crate::support::background::repeating;
use crate::support::client::{ClusterClient, Outcome};
use crate::support::cluster::Cluster;
use crate::support::files::flip_bit;
use crate::support::node::{info_number, wait_until_up};
use crate::support::tools;

fn shard_dirs(data: &Path) -> Vec<String> {
    let names = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names = Vec::from_iter(names.map(|name| name.into_string().unwrap()));
    names.retain(|name| name.starts_with("core"));
    names.sort();
    names
}

fn restart(cluster: &mut Cluster, node: usize, cores: usize) {
    start(cluster, node, cores, &[]);
    cluster.wait_until_ready();
    assert_eq!(info_number(cluster.client(node), "cores"), cores as u64);
    let expected = Vec::from_iter((0..cores).map(|core| format!("core-{core:03}")));
    assert_eq!(shard_dirs(&cluster.data(node)), expected);
}

/// Starts a node with a new count, and kills it `delay` after the rewrite has begun, or without one
/// as soon as it has committed. Returns whether the rewrite was unfinished.
fn kill_during_rewrite(cluster: &mut Cluster, node: usize, delay: Option<Duration>) -> bool {
    let (data, started) = (cluster.data(node), Instant::now());
    let (cores, staging) = (engine::shards_of(&data).unwrap() % 4 + 1, data.join("cores.new"));
    start(cluster, node, cores, &[]);
    // The rewrite may be over before `wait_for` would look again.
    while engine::shards_of(&data) != Some(cores) && !(delay.is_some() && staging.exists()) {
        assert!(started.elapsed() < TIMEOUT, "the rewrite does not begin");
        thread::sleep(Duration::from_micros(200));
    }
    thread::sleep(delay.unwrap_or_default());
    cluster.kill(node);
    staging.exists()
}

#[test]
fn a_rolling_change_under_load_survives_kills_during_the_rewrite() {
    let mut cluster = Cluster::prepare_small("rolling");
    start_all(&mut cluster, [2, 2, 2], &[]);
    fill(&cluster);
    let writes = AtomicU64::new(0);
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let mut interrupted = 0;
    // For each counter: the acknowledged increments, and those with an unknown outcome.
    let mut counters = BTreeMap::<String, (i64, i64)>::new();
    let mut keys = (0..24).cycle().map(|n| format!("counter-{n}"));
    let increment = || {
        let key = keys.next().unwrap();
        let outcome = client.call(&["INCR", &key]);
        let (done, unknown) = counters.entry(key).or_default();
        *done += i64::from(matches!(outcome, Outcome::Known(_)));
        *unknown += i64::from(matches!(outcome, Outcome::Unknown(_)));
        writes.fetch_add(outcome.known().is_ok().into(), Ordering::Relaxed);
    };
    repeating(increment, || {
        for (node, cores) in [(1, 3), (2, 1), (3, 4)] {
            cluster.kill(node);
            for millis in [Some(0), Some(20), None, Some(60)] {
                let delay = millis.map(Duration::from_millis);
                interrupted += u32::from(kill_during_rewrite(&mut cluster, node, delay));
            }
            restart(&mut cluster, node, cores);
            let target = writes.load(Ordering::Relaxed) + 100;
            wait_for("more writes", || writes.load(Ordering::Relaxed) > target);
        }
    });
    assert!(interrupted > 0, "no kill hit a rewrite");
    assert_filled(&cluster.layout.clients);
    for (key, (done, unknown)) in counters {
        let value: i64 = client.retry(&["GET", &key]).text().parse().unwrap();
        assert!((done..=done + unknown).contains(&value), "{key}: {value}, {done} acknowledged");
    }
    println!("{interrupted} of 12 kills hit a rewrite; {} writes kept", writes.into_inner());
}

/// Leaves node 1 of a stopped cluster as the only source of the keys, with two cores.
fn filled_and_stopped(cluster: &mut Cluster) {
    start_all(cluster, [2, 1, 1], &[]);
    fill(cluster);
    cluster.admin(1, "group remove-replica all 3").unwrap();
    cluster.admin(1, "group remove-replica all 2").unwrap();
    cluster.kill_all();
}

fn assert_serves_alone(cluster: &mut Cluster, cores: usize) {
    start(cluster, 1, cores, &[]);
    assert_filled(&[cluster.client(1)]);
    assert_eq!(shard_dirs(&cluster.data(1)).len(), cores);
    cluster.kill(1);
}

fn assert_salvaged(data: &Path) {
    let directory = temp_dir();
    let file = directory.path().join("salvaged.rdb");
    let printed = run(&["salvage", file.to_str().unwrap(), data.to_str().unwrap()]);
    assert!(printed.contains(&format!("salvaged {KEYS} keys")), "{printed}");
}

fn assert_refused(cluster: &mut Cluster, cores: usize, cause: &str) {
    start(cluster, 1, cores, &[]);
    assert!(!cluster.process(1).wait().success());
    let output = cluster.process(1).output();
    assert!(output.contains(cause) && output.contains("with 2"), "{output}");
    println!("{}", output.lines().last().unwrap());
    assert_eq!(engine::shards_of(&cluster.data(1)), Some(2));
    assert!(!cluster.data(1).join("cores.new").exists());
}

#[test]
fn a_crash_after_the_commit_is_completed_and_can_be_salvaged() {
    let mut cluster = Cluster::prepare_small("committed");
    filled_and_stopped(&mut cluster);
    let (data, former) = (cluster.data(1), cluster.data(1).with_extension("former"));
    assert!(Command::new("cp").arg("-a").args([&data, &former]).status().unwrap().success());
    assert_serves_alone(&mut cluster, 3);
    assert_salvaged(&data);

    // Core 0 is in place, core 1 is half deleted, and core 2 is still staged.
    fs::create_dir(data.join("cores.new")).unwrap();
    for core in ["core-001", "core-002"] {
        fs::rename(data.join(core), data.join("cores.new").join(core)).unwrap();
    }
    fs::rename(former.join("core-001"), data.join("core-001")).unwrap();
    fs::remove_dir_all(data.join("core-001/snapshots")).unwrap();
    fs::create_dir(data.join("core-001/wal/quarantine")).unwrap();
    let identity = fs::read_to_string(data.join("NODE")).unwrap();
    assert_eq!(identity.lines().count(), 5, "the release can read a finished change");
    fs::write(data.join("NODE"), identity + "staged 1\n").unwrap();

    assert_salvaged(&data);
    assert_serves_alone(&mut cluster, 1);
    run(&["inspect", "wal", "verify", data.join("core-000/wal").to_str().unwrap()]);
    let mut entries = fs::read_dir(&data).unwrap();
    assert!(entries.any(|entry| entry.unwrap().path().join("wal/quarantine").exists()));
}

#[test]
fn a_change_that_could_lose_data_is_refused() {
    let mut cluster = Cluster::prepare_small("refused").with_disks();
    filled_and_stopped(&mut cluster);
    let wal = cluster.data(1).join("core-001/wal");

    // Corrupt the first batch of the oldest segment.
    let files = fs::read_dir(&wal).unwrap().map(|entry| entry.unwrap().path());
    let segment = files.filter(|path| path.metadata().unwrap().len() > 1 << 20).min().unwrap();
    flip_bit(&segment, 4096 + 100);
    assert_refused(&mut cluster, 3, "failed to change from 2 to 3 cores: core 1");
    flip_bit(&segment, 4096 + 100);

    fs::rename(&wal, wal.with_extension("away")).unwrap();
    assert_refused(&mut cluster, 1, "while a core has no data");
    fs::rename(wal.with_extension("away"), &wal).unwrap();

    if let Some(disks) = &cluster.disks {
        disks.of(1).fill();
        assert_refused(&mut cluster, 3, "space");
        // Enough for the directories and the first segments, but not for all.
        let ballast = cluster.disks.as_ref().unwrap().of(1).path().join("ballast");
        let ballast = fs::File::options().write(true).open(ballast).unwrap();
        ballast.set_len(ballast.metadata().unwrap().len() - (14 << 20)).unwrap();
        drop(ballast);
        assert_refused(&mut cluster, 4, "no space for a second copy");
        cluster.disks.as_ref().unwrap().of(1).empty();
    }

    // A second process must not rewrite the WALs of a running node.
    start(&mut cluster, 1, 2, &[]);
    wait_until_up(cluster.client(1));
    let own = (cluster.layout.peers[0], cluster.layout.clients[0]);
    let other = ports::addresses(2);
    (cluster.layout.peers[0], cluster.layout.clients[0], cluster.layout.cores) =
        (other[0], other[1], 3);
    let refusal = || tools::text(&tools::run(&mut cluster.command(1), "", TIMEOUT));
    let output = refusal();
    assert!(output.contains("node 1 is still running"), "{output}");
    // Without that record, as beside an earlier release, the locks of the WALs must stop it.
    fs::remove_file(cluster.data(1).join("ADDRESS")).unwrap();
    let output = refusal();
    assert!(output.contains("failed to change from 2 to 3 cores"), "{output}");
    (cluster.layout.peers[0], cluster.layout.clients[0]) = own;
    assert_filled(&[cluster.client(1)]);

    // An entry that exceeds the new segment size is copied too.
    let large = "x".repeat(300_000);
    let mut client = ClusterClient::new(&[cluster.client(1)]);
    client.run(&["SET", "large", &large]);
    cluster.kill(1);
    cluster.layout.segment_bytes = Some(256 << 10);
    start(&mut cluster, 1, 3, &[]);
    assert_eq!(ClusterClient::new(&[cluster.client(1)]).retry(&["GET", "large"]).text(), large);
    assert_filled(&[cluster.client(1)]);
}
