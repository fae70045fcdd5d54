//! Runs the WAL tests on io_uring with `SyncMethod::Flush`.

#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::duplicate_mod, reason = "each of these is a program of its own too")]

#[path = "damage.rs"]
mod damage;
#[path = "full.rs"]
mod full;
#[path = "kill.rs"]
mod kill;
#[path = "log.rs"]
mod log;
#[path = "recycle.rs"]
mod recycle;
#[path = "space.rs"]
mod space;

mod common;

use common::{Driver, config, fill, test_dir};
use wal::SyncMethod;

#[test]
fn this_binary_uses_the_flush_method() {
    let dir = test_dir();
    assert_eq!(config(dir.path()).sync, SyncMethod::Flush);
    let (mut log, _) = Driver::open(config(dir.path())).unwrap();
    fill(&mut log, 1, 1, 1..11, 100);
    assert!(log.wal().stats().flushes >= 10, "{:?}", log.wal().stats());
}
