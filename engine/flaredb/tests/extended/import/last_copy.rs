//! The import deletes nothing that may be the last copy.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use test_support::resp::{Redis, Reply};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::files::{files_of_type, offset_of, paths_below};
use crate::support::import::{CHECKPOINT, Target, expect_exit, start_source, start_source_cluster};
use crate::support::tools::flaredb;

/// Increments `n`, and waits until those writes are in the spool.
fn spool_increments(source: &Redis, target: &Target, count: usize) {
    source.run(&format!("{}PUBLISH last increment", "INCR n,".repeat(count)));
    wait_for("the writes are spooled", || {
        paths_below(target.dir.path()).iter().any(|file| offset_of(file, "increment").is_some())
    });
}

#[test]
fn detach_applies_the_spool() {
    let Some(mut source) = start_source("") else { return };
    let mut target = Target::start_single("import-detach", &source);
    let mut import = target.import("");
    target.catch_up(&source, "marker", &mut import);
    target.signal(libc::SIGSTOP);
    source.run("SET timed 1 EX 9000");
    spool_increments(&source, &target, 5000);
    source.kill();
    import.kill();
    target.signal(libc::SIGCONT);
    target.expect("--detach", 0, "can serve applications");
    assert_eq!(target.ask("GET n").text(), "5000");
    assert!((1..=9000).contains(&target.ask("TTL timed").integer()));
    assert!(paths_below(target.dir.path()).is_empty());
}

/// Leaves an unapplied spool: a snapshot after `commands`, and five increments.
fn spool_snapshot(name: &str, commands: &str) -> Option<(Redis, Target)> {
    let source = start_source("--databases 17")?;
    let mut target = Target::start_single(name, &source);
    source.run(&format!("CONFIG SET repl-diskless-sync-delay 9000,{commands}"));
    let mut import = target.import("--skip-unsupported");
    source.wait_for_reply("INFO", "connected_slaves:1");
    target.signal(libc::SIGSTOP);
    source.run("CONFIG SET repl-diskless-sync-delay 0");
    import.wait_for_output("received a snapshot");
    spool_increments(&source, &target, 5);
    import.kill();
    target.signal(libc::SIGCONT);
    Some((source, target))
}

#[test]
fn a_restart_keeps_a_spooled_snapshot() {
    let Some((mut source, mut target)) = spool_snapshot("import-kept", "SET n 100") else { return };
    source.run("ACL SETUSER default -psync");
    target.expect("", 1, "NOPERM");
    source.restart();
    target.expect("", 1, "the source may lack writes");
    target.expect("--detach", 0, "can serve applications");
    assert_eq!(target.ask("GET n").text(), "105");
}

#[test]
fn a_refused_snapshot_stays_until_it_is_replaced() {
    let started = spool_snapshot("import-refused", "SET n 100,COPY n jobs DB 16");
    let Some((source, mut target)) = started else { return };
    source.run("SELECT 16,DEL jobs,ACL SETUSER default -psync");
    target.expect("", 1, "NOPERM");
    assert!(!files_of_type(target.dir.path(), "rdb").is_empty());
    source.run("ACL SETUSER default +psync");
    target.expect("--cut-over", 0, "1 keys are equal, 0 differ");
}

#[test]
fn the_spool_is_applied_before_the_shards_change() {
    let Some((_source, mut target)) = spool_snapshot("import-moved", "SET n 100") else { return };
    let nodes = start_source_cluster(&["0 9", "10 16383"]);
    nodes.iter().for_each(|node| _ = node.run("ACL SETUSER default -psync"));
    target.url = format!("redis://{}", nodes[0].address());
    target.expect("--resync", 1, "NOPERM");
    assert_eq!(target.ask("GET n"), Reply::Text("105".into()));
}

#[test]
fn resync_outlasts_a_transient_error() {
    let Some(mut source) = start_source("--replica-serve-stale-data no") else { return };
    let mut target = Target::start_single("import-transient", &source);
    let mut import = target.import("");
    target.catch_up(&source, "old", &mut import);
    import.kill();
    source.restart();
    // As a replica of itself, it refuses PING.
    source.run(&format!("REPLICAOF 127.0.0.1 {}", source.address().port()));
    import = target.import("--resync");
    import.wait_for_output("retrying");
    source.run("REPLICAOF NO ONE");
    target.catch_up(&source, "new", &mut import);
}

#[test]
fn detach_loads_a_spooled_snapshot_from_its_own_directory_only() {
    let Some((mut source, mut target)) = spool_snapshot("import-own", "SET n 100") else { return };
    source.kill();
    let own = std::mem::replace(&mut target.dir, temp_dir());
    target.expect("--detach", 1, "pass the --state-dir of the import");
    target.dir = own;
    let runs = target.dir.path().join("flaredb-import.spool/runs");
    let own = fs::read(&runs).unwrap();
    fs::write(&runs, "1\n").unwrap();
    target.expect("--detach", 1, "used another directory");
    fs::write(&runs, own).unwrap();
    target.expect("--detach", 0, "can serve applications");
    assert_eq!(target.ask("GET n").text(), "105");
}

#[test]
fn detach_reports_and_keeps_a_half_received_snapshot() {
    let options = "--rdb-key-save-delay 100000 --rdbcompression no";
    let Some(mut source) = start_source(options) else { return };
    let mut target = Target::start_single("import-partial", &source);
    source.run(&String::from_iter((0..1000).map(|n| format!("SETRANGE {n} 20000 v,"))));
    let mut import = target.import("");
    let partial = target.dir.path().join("flaredb-import.spool/slot-0/partial");
    wait_for("a part arrives", || partial.exists());
    source.kill();
    import.kill();
    target.expect("--detach", 1, "no complete snapshot");
    target.expect("--detach --allow-incomplete", 0, "may lack keys and writes");
    assert!(partial.exists());
}

#[test]
fn a_repeated_detach_keeps_a_corrupt_spool() {
    let started = spool_snapshot("import-corrupt", "SET timed 1 EX 9000");
    let Some((mut source, mut target)) = started else { return };
    source.kill();
    let segment = files_of_type(target.dir.path(), "stream").remove(0);
    fs::write(&segment, [fs::read(&segment).unwrap(), b"*corrupt\r\n".into()].concat()).unwrap();
    target.expect("--detach", 1, "--allow-incomplete");
    // The import waits for this permission, so it is killed before it ends.
    target.ask("ACL SETUSER default -pexpireat");
    let mut import = target.import("--detach --allow-incomplete");
    import.wait_for_output("restoring expiry times");
    import.kill();
    target.ask("ACL SETUSER default +pexpireat");
    target.expect("--detach --allow-incomplete", 0, "may lack keys and writes");
    assert!(segment.exists());
}

#[test]
fn a_source_that_restarts_empty_deletes_nothing() {
    let Some(mut source) = start_source("--repl-backlog-size 16kb") else { return };
    let mut target = Target::start_single("import-empty", &source);
    let mut import = target.import("");
    target.catch_up(&source, "marker", &mut import);

    // A later snapshot of the same history needs no consent.
    import.kill();
    source.run(&format!("SET filler {},", "v".repeat(20_000)).repeat(20));
    import = target.import("");
    import.wait_for_output("loaded the snapshot");

    target.signal(libc::SIGSTOP);
    spool_increments(&source, &target, 5);
    source.restart();
    source.wait_for_reply("INFO", "sync_full:1");
    target.signal(libc::SIGCONT);
    wait_for("the import stops", || {
        assert_eq!(target.ask("EXISTS marker"), Reply::Integer(1));
        !import.is_running()
    });
    let output = expect_exit(import, 1, "pass --detach to keep the imported data");
    assert!(output.contains("repl-backlog-ttl") && output.contains("intact, pass --resync"));
    target.expect("--cut-over --repair", 1, "the source may lack writes");

    // A cluster has other shards, and none of the writes either.
    let nodes = start_source_cluster(&["0 9", "10 16383"]);
    target.url = format!("redis://{}", nodes[0].address());
    target.expect("", 1, "the source may lack writes");
    target.expect("--detach", 0, "can serve applications");
    assert_eq!(target.ask("GET n").text(), "5");
}

#[test]
fn flush_target_waits_for_a_snapshot_saves_the_keys_and_runs_once() {
    let Some(source) = start_source("") else { return };
    let mut target = Target::start_single("import-flush", &source);
    target.ask("SET old 1");
    source.run("ACL SETUSER default -psync");
    target.expect("--flush-target", 1, "NOPERM");
    assert_eq!(target.ask(&format!("EXISTS {CHECKPOINT}")), Reply::Integer(0));
    source.run("ACL SETUSER default +@all");
    target.expect("", 1, "not empty (1 keys)");

    // The second run resumes the first.
    for _ in 0..2 {
        let mut import = target.import("--flush-target");
        target.catch_up(&source, "marker", &mut import);
    }
    target.expect("--cut-over", 0, "1 keys are equal, 0 differ");
    target.ask("SET new 1");
    target.expect("--flush-target", 1, "--flush-target has been used before");
    let saved = target.dir.path().join("flaredb-import.flushed.rdb");
    let at = target.cluster.client(1).to_string();
    flaredb(&["restore", saved.to_str().unwrap(), "--replace", "--at", &at]).unwrap();
    assert_eq!(target.ask("EXISTS old new"), Reply::Integer(2));
}

#[test]
fn only_the_owner_can_read_the_files() {
    let Some(source) = start_source("") else { return };
    let mut target = Target::start_single("import-modes", &source);
    let mut import = target.import("--flush-target");
    target.catch_up(&source, "marker", &mut import);
    import.kill();
    target.ask("SET extra 1");
    target.expect("--cut-over", 1, ", 1 differ");
    let paths = paths_below(target.dir.path());
    assert!(paths.iter().any(|path| path.ends_with("target.rdb")));
    for path in paths {
        let mode = path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!(format!("{mode:o}"), if path.is_dir() { "700" } else { "600" }, "{path:?}");
    }
}
