//! However the log becomes durable, a node serves and comes back with all it has answered.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use engine::{Engine, EngineConfig, GroupId, LogSync};
use test_support::temp_dir;
use test_support::wait::TIMEOUT;

use crate::support::{Count, single};

fn start(data: &Path, log_sync: LogSync) -> Engine {
    let config = EngineConfig { log_sync, ..single(data, 1) };
    let engine = Engine::builder(config).state_machine(|_| Box::<Count>::default()).start();
    let engine = engine.unwrap();
    assert!(engine.wait_for_leaders(TIMEOUT));
    engine
}

/// Runs a node for ten commands, which come after `before` others; how its log becomes durable.
fn ten_more(data: &Path, log_sync: LogSync, before: u64) -> &'static str {
    let engine = start(data, log_sync);
    let client = engine.client();
    for count in before + 1..=before + 10 {
        let reply = client.write(GroupId(1), vec![7; 3000]).wait().unwrap();
        assert_eq!(*reply, count.to_be_bytes());
    }
    let view = engine.view();
    let metrics = &view.shards()[0];
    let (by, flushes) = (LogSync::name_of(metrics.wal_sync.read()), metrics.wal_flushes.read());
    assert_eq!(flushes > 0, by == "flush", "{by}: {flushes} flushes");
    engine.shutdown();
    by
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
        assert_eq!(ten_more(dir.path(), sync, before), expected);
        before += 10;
    }
}

#[test]
fn the_measured_method_is_remembered() {
    let dir = temp_dir();
    let first = ten_more(dir.path(), LogSync::Auto, 0);
    assert!(["dsync", "flush"].contains(&first), "{first}");
    let remembered = std::fs::read_to_string(dir.path().join("SYNC")).unwrap();
    assert_eq!(remembered.lines().next(), Some(first));
    for method in ["flush", "dsync"] {
        std::fs::write(dir.path().join("SYNC"), method).unwrap();
        let before = if method == "flush" { 10 } else { 20 };
        assert_eq!(ten_more(dir.path(), LogSync::Auto, before), method);
    }
}

/// A mounted file system without direct I/O; unmounted at the end.
struct Plain(PathBuf);

impl Plain {
    fn mounted(point: &Path) -> Option<Self> {
        let mut mount = Command::new("mount");
        let mount = mount.args(["-t", "ramfs", "none"]).arg(point).stderr(Stdio::null());
        let mounted = mount.status().is_ok_and(|status| status.success());
        mounted.then(|| Self(point.to_owned()))
    }
}

impl Drop for Plain {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

#[test]
fn without_direct_io_a_node_writes_through_the_page_cache() {
    let dir = temp_dir();
    let Some(plain) = Plain::mounted(dir.path()) else {
        test_support::skip("cannot mount a file system");
        return;
    };
    let data = plain.0.join("data");
    let all = [LogSync::Auto, LogSync::Dsync, LogSync::Flush, LogSync::Auto];
    for (sync, before) in all.into_iter().zip((0..).step_by(10)) {
        assert_eq!(ten_more(&data, sync, before), "blocking", "{sync:?}");
    }
}
