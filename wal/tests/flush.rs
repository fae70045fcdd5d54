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

use common::{Driver, config, fill, folder};
use wal::SyncMethod;

#[test]
fn the_tests_of_the_log_run_with_a_flush_here() {
    let dir = folder();
    assert_eq!(config(dir.path()).sync, SyncMethod::Flush);
    let (mut log, _) = Driver::open(config(dir.path())).unwrap();
    fill(&mut log, 1, 1, 1..11, 100);
    assert!(log.wal().stats().flushes >= 10, "{:?}", log.wal().stats());
}
