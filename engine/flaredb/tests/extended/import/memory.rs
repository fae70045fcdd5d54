//! An import that would exceed the memory limit of a node stops before it writes or deletes keys.

use std::fs;

use test_support::resp::Reply;

use crate::support::import::{Target, start_source, start_source_cluster};

const REFUSAL: &str = "node 1 needs at least";

fn limit_memory(target: &Target) {
    target.ask("CONFIG SET maxmemory 1000000");
}

#[test]
fn a_snapshot_above_the_memory_limit_deletes_no_keys() {
    let Some(source) = start_source("--enable-debug-command yes") else { return };
    let mut target = Target::start_single("import-memory", &source);
    limit_memory(&target);
    source.run("SETRANGE a 700000 x,SETRANGE b 700000 x,SETRANGE c 700000 x,SET kept 1");
    target.ask("SET old 1");
    target.expect("--flush-target", 1, REFUSAL);
    assert_eq!(target.ask("DBSIZE"), Reply::Integer(1));

    // The keys that the import deletes do not count.
    target.ask("SETRANGE old 700000 x");
    source.run("DEL b c");
    let mut import = target.import("--flush-target");
    target.catch_up(&source, "marker", &mut import);
    import.kill();

    // A later snapshot is checked before the imported keys are deleted for it.
    source.run("SETRANGE b 700000 x,DEBUG CHANGE-REPL-ID");
    target.expect("--resync", 1, REFUSAL);
    assert_eq!(target.ask("EXISTS a kept"), Reply::Integer(2));
    source.run("DEL a");
    target.expect("--resync --cut-over", 0, "cut-over complete");
    fs::remove_file(target.dir.path().join("flaredb-import.flushed.rdb")).unwrap();
    target.assert_equal(&[&source]);
}

#[test]
fn the_snapshots_of_a_cluster_must_fit_together() {
    let [first, second] = &start_source_cluster(&["0 8191", "8192 16383"])[..] else { return };
    let mut target = Target::start_single("import-memory-shards", first);
    limit_memory(&target);
    first.run("SETRANGE b 700000 x");
    second.run("SETRANGE a 700000 x");
    target.expect("--cut-over", 1, REFUSAL);
    assert_eq!(target.ask("DBSIZE"), Reply::Integer(0));

    // The old keys of the second shard are still there when the first is loaded.
    second.run("SET a 1");
    target.ask("SETRANGE a 700000 x");
    target.expect("--flush-target", 1, REFUSAL);
    assert_eq!(target.ask("DBSIZE"), Reply::Integer(1));
    target.ask("DEL a");
    target.expect("--cut-over", 0, "cut-over complete");
    target.assert_equal(&[first, second]);
}
