//! Corrupt, incomplete and outdated data directories never lose an acknowledged write.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;
use test_support::process::run;
use test_support::wait::wait_for;
use wal::snapshot::{FileReader, FileWriter};

use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, salvage};

const REPAIR: &str = "on_wal_corruption = 'repair'";

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).collect();
    paths.sort();
    paths
}

/// Flips a bit in the first occurrence of `text` in a file of `dir`, and returns that file.
fn corrupt(dir: &Path, text: &str) -> PathBuf {
    for path in files(dir).into_iter().rev() {
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let mut bytes = Vec::new();
        (&file).take(1 << 20).read_to_end(&mut bytes).unwrap();
        if let Some(at) = bytes.windows(text.len()).position(|found| found == text.as_bytes()) {
            std::os::unix::fs::FileExt::write_all_at(&file, &[bytes[at] ^ 1], at as u64).unwrap();
            file.sync_all().unwrap();
            return path;
        }
    }
    panic!("{text} is not in {}", dir.display());
}

/// Writes a value, then more until every member has it on disk before a later write.
fn write_everywhere(cluster: &Cluster, value: &str) {
    cluster.put(0, "key", value);
    for later in ["1", "2", "3"] {
        cluster.put(0, "later", later);
        (0..cluster.clients.len()).for_each(|member| cluster.assert_value(member, "later", later));
    }
}

/// Checks that these members elect nobody: the first one logs a lost quorum after several timeouts.
fn assert_no_election(cluster: &Cluster, members: &[usize]) {
    cluster.wait_log(members[0], "quorum is lost");
    for member in members {
        assert_eq!(cluster.metric(*member, "etcd_server_leader_changes_seen_total"), Some(0));
    }
}

#[test]
fn corrupt_wal_is_quarantined_and_rebuilt_without_voting() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    write_everywhere(&cluster, "needle");
    cluster.kill(1);
    cluster.put(0, "acknowledged", "by 0 and 2");
    cluster.kill(0);
    cluster.kill(2);
    let damaged = corrupt(&cluster.data(2).join("wal"), "needle");
    cluster.fails_to_start(2);
    assert!(damaged.exists() && !cluster.data(2).join("quarantine").exists());

    cluster.settings = REPAIR.to_owned();
    cluster.boot(2);
    cluster.wait_log(2, "was quarantined");
    // The restriction survives a restart.
    cluster.kill(2);
    cluster.boot(2);
    cluster.boot(1);
    assert_no_election(&cluster, &[2, 1]);
    let quarantine = files(&cluster.data(2).join("quarantine"));
    assert!(quarantine[0].join("wal").join(damaged.file_name().unwrap()).exists());

    cluster.boot(0);
    cluster.wait_healthy(2);
    cluster.kill(0);
    cluster.assert_value(2, "acknowledged", "by 0 and 2");
    cluster.assert_value(2, "key", "needle");
}

#[test]
fn damage_on_a_majority_elects_nobody_and_can_be_salvaged() {
    let mut cluster = Cluster::start(ChainFire, 3, REPAIR);
    write_everywhere(&cluster, "needle");
    (0..3).for_each(|member| cluster.kill(member));
    corrupt(&cluster.data(1).join("wal"), "needle");
    fs::remove_dir_all(cluster.data(2).join("wal")).unwrap();
    cluster.boot(1);
    cluster.boot(2);
    cluster.wait_log(2, "is missing");
    assert_no_election(&cluster, &[1, 2]);

    let backup = cluster.dir.path().join("salvaged.db");
    let quarantine = files(&cluster.data(1).join("quarantine")).remove(0);
    run(&mut salvage(&backup, &[cluster.data(0), quarantine]));
    assert!(fs::read(backup).unwrap().windows(6).any(|bytes| bytes == b"needle"));
}

#[test]
fn two_wiped_members_do_not_elect_each_other_beside_one_with_data() {
    let mut cluster = Cluster::start(ChainFire, 3, REPAIR);
    write_everywhere(&cluster, "needle");
    (0..3).for_each(|member| cluster.kill(member));
    cluster.boot(2);
    wait_for("the member with data is up", || cluster.page(2, "/livez").0 == 200);
    for member in [0, 1] {
        fs::remove_dir_all(cluster.data(member)).unwrap();
        cluster.boot(member);
        cluster.wait_log(2, &format!("node {} is catching up", member + 1));
    }
    assert_no_election(&cluster, &[1, 0, 2]);
}

#[test]
fn sole_member_with_a_corrupt_wal_is_left_unchanged() {
    let mut cluster = Cluster::start(ChainFire, 1, REPAIR);
    write_everywhere(&cluster, "needle");
    cluster.kill(0);
    let damaged = corrupt(&cluster.data(0).join("wal"), "needle");
    cluster.fails_to_start(0);
    cluster.wait_log(0, "cannot repair the log from peers");
    assert!(damaged.exists() && !cluster.data(0).join("quarantine").exists());
}

#[test]
fn corrupt_snapshot_on_the_leader_is_replaced() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    let [leader, other, behind] = cluster.roles();
    cluster.kill(behind);
    // The second snapshot purges the log that the stopped member needs.
    for value in ["first", "needle"] {
        cluster.put(leader, "key", value);
        for member in [leader, other] {
            cluster.assert_value(member, "key", value);
            cluster.snapshot(member);
        }
    }
    for member in [leader, other] {
        corrupt(&cluster.data(member).join("snapshots"), "needle");
    }
    cluster.boot(behind);
    cluster.assert_value(behind, "key", "needle");
    cluster.wait_log(cluster.roles()[0], "the newest snapshot is unreadable; taking a new one");
}

#[test]
fn old_copy_of_a_directory_is_detected_and_does_not_vote() {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    write_everywhere(&cluster, "old");
    cluster.kill(2);
    let copy = cluster.dir.path().join("copy");
    run(Command::new("cp").args(["-r", "--sparse=always"]).args([&cluster.data(2), &copy]));
    // As in a copy that was taken before the upgrade from the release.
    fs::remove_file(copy.join("PEERS")).unwrap();
    let before = cluster.seen_incarnation(1, 2);
    cluster.boot(2);
    wait_for("a peer has seen the later incarnation", || cluster.seen_incarnation(1, 2) != before);
    cluster.kill(1);
    cluster.put(0, "key", "acknowledged");
    cluster.kill(0);
    cluster.kill(2);
    fs::remove_dir_all(cluster.data(2)).unwrap();
    fs::rename(copy, cluster.data(2)).unwrap();

    // A start that meets no peer does not hide the copy.
    cluster.boot(2);
    wait_for("the copy is up", || cluster.page(2, "/livez").0 == 200);
    cluster.kill(2);
    cluster.boot(1);
    cluster.boot(2);
    cluster.wait_log(2, "the data directory is an old copy");
    assert_no_election(&cluster, &[2, 1]);
    cluster.boot(0);
    cluster.assert_value(2, "key", "acknowledged");
    cluster.wait_healthy(2);
}

#[test]
fn diverged_member_is_reported() {
    diverge(false);
}

#[test]
fn member_with_other_roles_is_reported() {
    diverge(true);
}

/// Changes a value or the name of a role on one member.
fn diverge(in_role: bool) {
    let mut cluster = Cluster::start(ChainFire, 3, "");
    if in_role {
        cluster.call(0, "auth/role/add", &json!({ "name": "needle" })).unwrap();
    }
    write_everywhere(&cluster, if in_role { "value" } else { "needle" });
    let [leader, _, diverged] = cluster.roles();
    cluster.snapshot(diverged);
    cluster.kill(diverged);
    // Keep the checksums of the file valid.
    let path = files(&cluster.data(diverged).join("snapshots")).pop().unwrap();
    let mut old = FileReader::new(File::open(&path).unwrap()).unwrap();
    let mut new = FileWriter::new(Vec::new(), old.group(), old.meta()).unwrap();
    let mut chunk = Vec::new();
    while old.next(&mut chunk).unwrap() {
        if let Some(at) = chunk.windows(6).position(|bytes| bytes == b"needle") {
            chunk[at] ^= 1;
        }
        new.piece(&chunk).unwrap();
    }
    fs::write(path, new.finish().unwrap()).unwrap();

    cluster.boot(diverged);
    cluster.wait_log(diverged, "replicas have diverged");
    cluster.wait_metric(diverged, "chainfire_voters_diverged", 2);
    let call = |member, path| cluster.call(member, path, &json!({})).unwrap();
    let hashes = [diverged, leader].map(|member| call(member, "maintenance/hashkv")["hash"].take());
    assert_eq!(hashes[0] == hashes[1], in_role);
    assert_eq!(call(diverged, "maintenance/alarm")["alarms"][0]["alarm"], "CORRUPT");
    assert_eq!([diverged, leader].map(|member| cluster.page(member, "/readyz").0), [503, 200]);
}

#[test]
fn deleted_newest_segment_is_detected_and_does_not_vote() {
    let mut cluster = Cluster::start(ChainFire, 3, REPAIR);
    write_everywhere(&cluster, "old");
    // A restart begins a new segment.
    cluster.kill(2);
    cluster.kill(1);
    cluster.boot(2);
    cluster.put(0, "key", "acknowledged");
    cluster.kill(0);
    cluster.kill(2);
    fs::remove_file(corrupt(&cluster.data(2).join("wal"), "acknowledged")).unwrap();
    cluster.boot(1);
    cluster.boot(2);
    cluster.wait_log(2, "the newest segment");
    assert_no_election(&cluster, &[2, 1]);
    cluster.boot(0);
    cluster.assert_value(2, "key", "acknowledged");
}

#[test]
fn scrub_replaces_corrupt_files_of_a_running_member() {
    let mut cluster = Cluster::start(ChainFire, 1, "scrub_interval_seconds = 1");
    write_everywhere(&cluster, "needle");
    // A restart from a snapshot does not cache the entry, so it must be purged instead of copied.
    cluster.snapshot(0);
    cluster.kill(0);
    cluster.boot_all();
    let segment = corrupt(&cluster.data(0).join("wal"), "needle");
    cluster.wait_log(0, "scrub found a corrupt WAL segment");
    wait_for("the segment is freed", || !segment.exists());
    let snapshot = corrupt(&cluster.data(0).join("snapshots"), "needle");
    cluster.put(0, "later", "4");
    cluster.wait_log(0, "scrub found a corrupt snapshot");
    let is_intact = |bytes: Vec<u8>| bytes.windows(6).any(|bytes| bytes == b"needle");
    wait_for("the snapshot is replaced", || fs::read(&snapshot).map_or(true, is_intact));
    assert!(cluster.metric(0, "chainfire_scrub_corruptions_total") >= Some(2));
    cluster.kill(0);
    cluster.boot(0);
    cluster.assert_value(0, "key", "needle");
}
