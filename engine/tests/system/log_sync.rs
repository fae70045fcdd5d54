//! With each WAL sync method, acknowledged writes survive a restart.

use std::path::Path;

use engine::{EngineConfig, GroupId, LogSync};
use test_support::disks::Disk;
use test_support::temp_dir;
use test_support::wait::TIMEOUT;

use crate::cluster::start_counting;
use crate::support::single;

/// Starts a node that has `before` commands, writes ten more, and returns its sync method.
fn write_ten(data: &Path, log_sync: LogSync, before: u64) -> &'static str {
    let engine = start_counting(EngineConfig { log_sync, ..single(data, 1) }).unwrap();
    assert!(engine.wait_for_leaders(TIMEOUT));
    let client = engine.client();
    for count in before + 1..=before + 10 {
        let reply = client.write(GroupId(1), vec![7; 3000]).wait().unwrap();
        assert_eq!(*reply, count.to_be_bytes());
    }
    let view = engine.view();
    let metrics = &view.shards()[0];
    let method = LogSync::name_of(metrics.wal_sync.read());
    let flushes = metrics.wal_flushes.read();
    assert_eq!(flushes > 0, method == "flush", "{method}: {flushes} flushes");
    engine.shutdown();
    method
}

#[test]
fn each_method_goes_on_where_another_ended() {
    let dir = temp_dir();
    let mut before = 0;
    for (sync, expected) in [
        (LogSync::Blocking, "blocking"),
        (LogSync::Flush, "flush"),
        (LogSync::Dsync, "dsync"),
        (LogSync::Blocking, "blocking"),
        (LogSync::Flush, "flush"),
    ] {
        assert_eq!(write_ten(dir.path(), sync, before), expected);
        before += 10;
    }
}

#[test]
fn the_measured_method_is_remembered() {
    let dir = temp_dir();
    let first = write_ten(dir.path(), LogSync::Auto, 0);
    assert!(["dsync", "flush"].contains(&first), "{first}");
    let remembered = std::fs::read_to_string(dir.path().join("SYNC")).unwrap();
    assert_eq!(remembered.lines().next(), Some(first));
    for method in ["flush", "dsync"] {
        std::fs::write(dir.path().join("SYNC"), method).unwrap();
        let before = if method == "flush" { 10 } else { 20 };
        assert_eq!(write_ten(dir.path(), LogSync::Auto, before), method);
    }
}

#[test]
fn without_direct_io_a_node_writes_through_the_page_cache() {
    let dir = temp_dir();
    let Some(ramfs) = Disk::ramfs(dir.path()) else { return };
    let data = ramfs.path().join("data");
    let all = [LogSync::Auto, LogSync::Dsync, LogSync::Flush, LogSync::Auto];
    for (sync, before) in all.into_iter().zip((0..).step_by(10)) {
        assert_eq!(write_ten(&data, sync, before), "blocking", "{sync:?}");
    }
}
