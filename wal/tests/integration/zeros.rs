//! How many zeros a WAL with the default segment size writes besides its batches.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use raft_core::GroupId;
use wal::WalConfig;

use crate::common::{Driver, check, config, entry, fill, hard, temp_dir};

fn open(dir: &Path) -> Driver {
    let segment_bytes = WalConfig::new(dir).segment_bytes;
    Driver::open(WalConfig { segment_bytes, ..config(dir) }).unwrap().0
}

/// Waits for all spares, and returns the MiB that their thread has written.
fn zeros_mib(log: &mut Driver) -> u64 {
    log.run_until_idle().unwrap();
    log.turn_until(|log| log.wal().stats().spares >= 3);
    let name = |task: &Path| std::fs::read_to_string(task.join("comm")).unwrap_or_default();
    let mut tasks = std::fs::read_dir("/proc/self/task").unwrap().map(|task| task.unwrap().path());
    written_mib(&tasks.find(|task| name(task) == "wal-spare\n").unwrap())
}

/// Returns the MiB written by the process or thread with the directory `task` in `/proc`.
fn written_mib(task: &Path) -> u64 {
    let io = std::fs::read_to_string(task.join("io")).unwrap();
    // `wchar` omits io_uring, and `write_bytes` omits tmpfs.
    let counters = io.lines().filter(|line| line.starts_with('w'));
    let bytes = counters.map(|line| line.split_once(' ').unwrap().1.parse::<u64>().unwrap());
    bytes.max().unwrap() >> 20
}

#[test]
fn idle_groups_and_large_batches_cause_no_zero_filling() {
    if test_support::ran_in_own_process() {
        return;
    }
    let dir = temp_dir();
    let mut log = open(dir.path());
    for group in 2..3002 {
        let first = [entry(group, 1, 1, 100)];
        log.wal_mut().append(GroupId(group), Some(hard(1, 1, 1)), &first).unwrap();
    }
    assert_eq!(zeros_mib(&mut log), 24);
    let files = std::fs::read_dir(dir.path()).unwrap();
    let blocks: u64 = files.map(|file| file.unwrap().metadata().unwrap().blocks()).sum();
    assert!(blocks * 512 >= 4 * (64 << 20), "the reserve is not allocated: {blocks} blocks");
    fill(&mut log, 1, 1, 1..1101, 64 << 10);
    assert_eq!((zeros_mib(&mut log), log.wal().stats().segments), (24, 2));
    drop(log);
    let mut log = open(dir.path());
    check(&log.wal().reader(), 1, &[1; 1100], 64 << 10);
    fill(&mut log, 1, 1, 1101..1102, 100);
    assert!(zeros_mib(&mut log) <= 24);
}

#[test]
fn small_batches_get_each_spare_zero_filled_once() {
    if test_support::ran_in_own_process() {
        return;
    }
    let dir = temp_dir();
    let mut log = open(dir.path());
    fill(&mut log, 1, 1, 1..251, 28_000);
    assert_eq!(zeros_mib(&mut log), 24);
    fill(&mut log, 1, 1, 251..401, 28_000);
    let zeros = zeros_mib(&mut log);
    assert!((3 * 64..4 * 64).contains(&zeros), "{zeros} MiB");
    fill(&mut log, 1, 1, 401..501, 28_000);
    assert_eq!(log.wal().stats().segments, 2, "appends leave the segment that lacks zeros");
    drop(log);
    check(&open(dir.path()).wal().reader(), 1, &[1; 500], 28_000);
}

#[test]
fn choosing_the_sync_method_writes_less_than_32_mib() {
    if test_support::ran_in_own_process() {
        return;
    }
    wal::choose_sync(temp_dir().path()).unwrap();
    let written = written_mib(Path::new("/proc/self"));
    assert!(written < 32, "{written} MiB");
}
