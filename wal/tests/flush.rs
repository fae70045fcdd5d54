//! Runs the WAL tests on io_uring with `SyncMethod::Flush`.

#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

#[path = "integration/damage.rs"]
mod damage;
#[path = "integration/kill.rs"]
mod kill;
#[path = "integration/log.rs"]
mod log;
#[path = "integration/recycle.rs"]
mod recycle;
#[path = "integration/space.rs"]
mod space;
#[path = "integration/steady.rs"]
mod steady;

mod common;

use wal::SyncMethod;

use common::{Driver, config, fill, temp_dir};

#[test]
fn this_binary_uses_the_flush_method() {
    let dir = temp_dir();
    assert_eq!(config(dir.path()).sync, SyncMethod::Flush);
    let (mut log, _) = Driver::open(config(dir.path())).unwrap();
    fill(&mut log, 1, 1, 1..11, 100);
    assert!(log.wal().stats().flushes >= 10, "{:?}", log.wal().stats());
}
