//! The work that a cut-over does before its pause, and sources without `PSYNC`.

use std::time::Instant;

use test_support::resp::{Redis, Reply, ask, connect};
use test_support::settings::scaled;
use test_support::wait::wait_for;

use super::omissions::cut_over_until_users;
use crate::support::import::workload::{fill, start_writer};
use crate::support::import::{CHECKPOINT, Target, expect_exit, has_field_ttls, start_source};

const PAUSED: &str = "--cut-over --pause-source 60m";

/// Creates strings, of which those with an even number have a TTL.
fn fill_strings(source: &Redis, keys: usize) {
    let set = |n: &usize| format!("SET k{n} value-{n}{},", [" EX 90000", ""][n % 2]);
    for numbers in Vec::from_iter(0..keys).chunks(10_000) {
        source.run(&String::from_iter(numbers.iter().map(set)));
    }
}

#[test]
fn the_pause_does_not_grow_with_the_keys() {
    let Some(source) = start_source("--repl-backlog-size 256mb") else { return };
    let mut target = Target::start("import-size", &source);
    fill_strings(&source, scaled(10_000));
    let (writer, started) = (start_writer(source.address(), fill(&source, 800)), Instant::now());
    let output = target.command(PAUSED).output().unwrap();
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    println!("{text}the import took {:?}", started.elapsed());
    assert!(output.status.success() && !text.contains("copying"));
    let restored = text.lines().find_map(|it| it.strip_prefix("restored ")?.split(' ').next());
    // An election can lose a reply, which calls for a second comparison.
    assert!(restored.unwrap().parse::<usize>().unwrap() < 1000 || text.contains("repeating it"));
    target.assert_equal(&[&source]);
    source.run("CLIENT UNPAUSE");
    writer.stop();
}

#[test]
fn distant_times_are_restored_before_the_pause_and_postponed_after_a_kill() {
    let Some(source) = start_source("--slowlog-max-len 100000") else { return };
    let mut target = Target::start_single("import-early", &source);
    let count_postponed = |target: &Target| {
        let lines = Vec::from_iter((0..100).map(|n| format!("TTL k{n}")));
        let ttls = connect(target.cluster.standalone_addr(1)).pipeline(&lines);
        ttls.iter().filter(|ttl| matches!(ttl, Reply::Integer(90_001..))).count()
    };
    fill_strings(&source, 100);
    source.run("ACL SETUSER deleted on >old,CONFIG SET slowlog-log-slower-than 0");
    let (mut import, _output) = cut_over_until_users(&source, &target, PAUSED);
    let postponed = count_postponed(&target);
    import.kill().and_then(|()| import.wait()).unwrap();
    let log = source.run("SLOWLOG GET -1").to_string();
    let (after, before) = log.rsplit_once("PAUSE").unwrap();
    let snapshots = [before, after].map(|part| part.matches("PSYNC").count());
    assert_eq!((snapshots, postponed), ([2, 0], 0));

    source.run("CLIENT UNPAUSE");
    let mut import = target.import("--skip-users");
    target.catch_up(&source, "marker", &mut import);
    assert_eq!(count_postponed(&target), 50);
}

#[test]
fn writes_after_the_comparison_keep_their_times_or_are_compared() {
    let Some(source) = start_source("") else { return };
    let mut target = Target::start_single("import-late", &source);
    let fields = if has_field_ttls(&source) { "HEXPIRE h 9000 FIELDS 1 f," } else { "" };
    let writes = format!("PERSIST k0,EXPIRE k1 9000,RENAME k1 new,HSET h f 1,{fields}COPY h copy");
    for (writes, rules, comparisons) in [
        (&*writes, "+@all", 1),
        (&*writes, "+@all -pexpiretime", 1),
        ("RPUSH alpha 2 1,SORT alpha STORE sorted", "+@all", 1),
        ("RPUSH list b a,SORT list ALPHA STORE sorted", "+@all", 2),
        ("SELECT 1,SET swapped 1 EX 9000,SWAPDB 0 1,FLUSHDB", "+@all", 3),
    ] {
        fill_strings(&source, 4);
        // The import waits for this permission after the comparison.
        target.ask("ACL SETUSER default -pexpireat");
        let import = target.import(PAUSED);
        wait_for("the restoration begins", || {
            format!("{:?}", target.ask(&format!("GET {CHECKPOINT}"))).contains("first_expiry")
        });
        source.run(writes);
        target.ask(&format!("ACL SETUSER default {rules}"));
        let output = expect_exit(import, 0, "cut-over complete");
        assert_eq!(output.matches("keys are equal").count(), comparisons, "{output}");
        target.ask("ACL SETUSER default +@all");
        target.assert_equal(&[&source]);
        source.run("CLIENT UNPAUSE,FLUSHALL");
        target.ask("FLUSHALL");
    }
}

#[test]
fn a_source_without_psync_is_scanned() {
    let Some(mut source) = start_source("--rename-command PSYNC hidden") else { return };
    let mut target = Target::start_single("import-scan", &source);
    fill(&source, 600);
    target.expect("", 1, "stop its writes and pass --scan");
    source.run("SET brief 1 PX 500,SELECT 2,SET other 1");
    target.expect("--scan", 0, "its writes must be stopped");
    wait_for("the TTL ends", || source.run("EXISTS brief").integer() == 0);
    source.run("INCR n1,DEL n2,SAVE");
    target.expect("--scan --cut-over", 1, " 2 keys differ; stop the source's writes");
    source.restart();
    target.expect("--scan --cut-over --repair", 1, "the source may lack writes");
    target.expect("--scan --resync", 0, "the keys are copied");
    source.run("RPUSH l1 more");
    target.expect("--scan --cut-over --repair", 0, "600 keys are equal, 0 differ");
    target.assert_equal(&[&source]);
}

#[test]
fn a_skipped_key_makes_the_pause_compare() {
    let Some(source) = start_source("") else { return };
    let mut target = Target::start_single("import-fragment", &source);
    target.cluster.kill(1);
    target.run_single(&["--value-bytes-max", "1024"]);
    source.run("SETRANGE skipped 2000 x");
    let flags = format!("{PAUSED} --skip-unsupported");
    target.expect(&flags, 0, "repeating it during the pause");
}

#[test]
fn expired_keys_are_deleted_before_the_pause() {
    let Some(source) = start_source("--enable-debug-command local") else { return };
    let mut target = Target::start_single("import-expired", &source);
    source.run("DEBUG SET-ACTIVE-EXPIRE 0,SET a 1 PX 1,SET kept 1,SELECT 2,SET b 1 PX 1");
    let output = target.expect(PAUSED, 0, "restored 0 expiry times");
    assert!(output.contains("3 keys are equal"), "{output}");
    target.assert_equal(&[&source]);
}

#[test]
fn no_time_is_restored_early_if_the_clock_is_unknown() {
    let Some(source) = start_source("") else { return };
    let mut target = Target::start_single("import-clock", &source);
    fill_strings(&source, 4);
    target.ask("ACL SETUSER default -time");
    target.expect(PAUSED, 0, "restored 2 expiry times");
}

#[test]
fn large_values_are_imported_from_a_snapshot_a_stream_and_a_scan() {
    let Some(source) = start_source("") else { return };
    let mut target = Target::start_single("import-large", &source);
    source.run(&format!("SETRANGE old {} x", (16 << 20) - 1));
    let mut import = target.import("");
    target.catch_up(&source, "marker", &mut import);
    let element = "e".repeat(2_000_000);
    source.run(&format!("SETBIT seen 50000000 1,RPUSH jobs {element} {element} last,LPOP jobs"));
    target.catch_up(&source, "marker", &mut import);
    import.kill();
    target.expect("--cut-over", 0, "4 keys are equal, 0 differ");
    target.ask("FLUSHALL");
    source.run("CONFIG SET rdbcompression no");
    let limit = |bytes| {
        let set = ["CONFIG", "SET", "client-output-buffer-limit", &format!("normal {bytes} 0 0")];
        assert_eq!(ask(source.address(), &set).unwrap().text(), "OK");
    };
    limit("12mb");
    target.expect("--scan --cut-over", 1, "cannot scan the source");
    // This holds one batch, but not all the keys.
    limit("26mb");
    source.run("COPY seen copy");
    target.expect("--scan --cut-over", 0, "5 keys are equal, 0 differ");
}
