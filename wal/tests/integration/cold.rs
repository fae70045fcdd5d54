//! Uncached entries: a non-blocking read reports a miss, and succeeds after a fetch.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use raft_core::{Entry, GroupId, Index, StorageError};
use wal::{Wal, WalConfig};

use crate::common;
use crate::common::{Driver, config, entry, fill, open, temp_dir, used};

const TURN: Duration = Duration::from_millis(5);

/// Reads a group's entries from `from` on, without blocking.
fn try_read(log: &Driver, group: u64, from: u64) -> Result<Vec<Entry>, StorageError> {
    let reader = log.wal().reader();
    let (id, to, mut out) = (GroupId(group), reader.last_index(GroupId(group)).next(), Vec::new());
    reader.try_entries(id, Index(from), to, usize::MAX, &mut out).map(|()| out)
}

/// Runs until a fetch completes, and returns its group.
fn wait_for_fetch(log: &mut Driver) -> GroupId {
    loop {
        if let Some(group) = log.wal_mut().take_fetched() {
            return group;
        }
        log.turn(TURN).unwrap();
    }
}

/// Returns a reopened WAL with `entries` entries of `len` bytes in each group.
fn reopened(dir: &std::path::Path, groups: u64, entries: u64, len: usize) -> Driver {
    let (mut log, _) = open(dir);
    for index in 1..=entries {
        for group in 1..=groups {
            let entries = [entry(group, 1, index, len)];
            log.wal_mut().append(GroupId(group), None, &entries).unwrap();
        }
        if index % 16 == 0 || index == entries {
            log.append_durably(GroupId(99), None, &[]);
        }
    }
    log.close().unwrap();
    open(dir).0
}

#[test]
fn an_entry_is_pending_and_not_corrupt_while_no_file_can_be_opened() {
    if test_support::ran_in_own_process() {
        return;
    }
    let dir = temp_dir();
    let mut log = reopened(dir.path(), 1, 20, 1500);
    let exhausted = test_support::descriptors::Exhausted::in_process(std::process::id());
    log.wal_mut().fetch(GroupId(1), Index(1), Index(20), u64::MAX);
    for _ in 0..3 {
        log.turn(TURN).unwrap();
        assert_eq!(try_read(&log, 1, 1), Err(StorageError::Pending));
        assert_eq!(log.wal_mut().take_fetched(), None);
        assert!(log.wal().next_deadline().is_some());
    }
    let blocking = log.wal().reader().entries(GroupId(1), Index(1), Index(2), 1, &mut Vec::new());
    assert_eq!(blocking, Err(StorageError::Pending));
    drop(exhausted);
    assert_eq!(wait_for_fetch(&mut log), GroupId(1));
    assert_eq!(try_read(&log, 1, 1).unwrap()[0], entry(1, 1, 1, 1500));
}

#[test]
fn cold_entries_are_pending_until_they_were_fetched() {
    let dir = temp_dir();
    let mut log = reopened(dir.path(), 3, 700, 1500);
    let (mut next, mut rounds) = (1, 0);
    while next <= 700 {
        let found = match try_read(&log, 2, next) {
            Err(StorageError::Pending) => {
                log.wal_mut().fetch(GroupId(2), Index(next), Index(700), u64::MAX);
                assert_eq!(wait_for_fetch(&mut log), GroupId(2));
                rounds += 1;
                try_read(&log, 2, next).unwrap()
            }
            found => found.unwrap(),
        };
        assert!(!found.is_empty());
        for read in found {
            assert_eq!(read, entry(2, 1, next, 1500));
            next += 1;
        }
    }
    assert!((2..50).contains(&rounds), "{rounds} fetches for 700 entries");
    // A new entry is cached immediately.
    fill(&mut log, 2, 1, 701..702, 1500);
    assert_eq!(try_read(&log, 2, 701).unwrap(), [entry(2, 1, 701, 1500)]);
    // A fetch with nothing to read still completes.
    log.wal_mut().fetch(GroupId(2), Index(701), Index(900), u64::MAX);
    assert_eq!(wait_for_fetch(&mut log), GroupId(2));
    log.wal_mut().fetch(GroupId(77), Index(1), Index(2), u64::MAX);
    assert_eq!(wait_for_fetch(&mut log), GroupId(77));
}

#[test]
fn a_fetch_respects_its_limit_but_reads_at_least_one_entry() {
    let dir = temp_dir();
    let mut log = reopened(dir.path(), 1, 100, 4000);
    for (bytes_max, read) in [(1, 1..=2), (100_000, 20..=30)] {
        log.wal_mut().fetch(GroupId(1), Index(1), Index(100), bytes_max);
        assert_eq!(wait_for_fetch(&mut log), GroupId(1));
        let found = try_read(&log, 1, 1).unwrap();
        assert!(read.contains(&found.len()), "{} entries for {bytes_max} bytes", found.len());
    }
}

#[test]
fn fetches_that_exceed_the_cache_are_served_in_turn() {
    let dir = temp_dir();
    // Sixty requests of 320 kB each exceed the 8 MiB fetch cache.
    let mut log = reopened(dir.path(), 60, 80, 4000);
    assert!((1..=60).all(|group| try_read(&log, group, 1) == Err(StorageError::Pending)));
    for group in 1..=60 {
        log.wal_mut().fetch(GroupId(group), Index(1), Index(80), u64::MAX);
    }
    let mut left: BTreeSet<GroupId> = (1..=60).map(GroupId).collect();
    while !left.is_empty() {
        let group = wait_for_fetch(&mut log);
        assert!(left.remove(&group), "group {group} was reported twice");
        // All fetched entries stay cached until the next turn.
        let found = try_read(&log, group.0, 1).unwrap();
        assert_eq!(found.len(), 80);
        assert!(found.iter().zip(1..).all(|(e, index)| *e == entry(group.0, 1, index, 4000)));
    }
}

#[test]
fn a_file_that_was_cut_short_is_a_damaged_entry_and_no_signal() {
    let dir = temp_dir();
    let mut log = reopened(dir.path(), 1, 40, 2000);
    let file = std::fs::OpenOptions::new().write(true).open(&used(dir.path())[0]).unwrap();
    file.set_len(16 << 10).unwrap();
    let mut next = 1;
    let error = loop {
        match try_read(&log, 1, next) {
            Ok(found) => next += found.len() as u64,
            Err(StorageError::Pending) => {
                log.wal_mut().fetch(GroupId(1), Index(next), Index(40), u64::MAX);
                wait_for_fetch(&mut log);
            }
            Err(error) => break error,
        }
    };
    assert_eq!(error, StorageError::Corrupt);
    assert!((2..=6).contains(&next), "the first unreadable entry is {next}");
}

#[test]
fn corruption_in_fetched_entries_is_detected() {
    let dir = temp_dir();
    let mut log = reopened(dir.path(), 1, 5, 3900);
    common::flip(&used(dir.path())[0], 3 * common::BLOCK + 100);
    log.wal_mut().fetch(GroupId(1), Index(1), Index(5), u64::MAX);
    wait_for_fetch(&mut log);
    let reader = log.wal().reader();
    let one = |index: u64| {
        let (from, to) = (Index(index), Index(index + 1));
        reader.try_entries(GroupId(1), from, to, usize::MAX, &mut Vec::new())
    };
    let found: Vec<_> = (1..=5).map(one).collect();
    assert_eq!(found.iter().filter(|read| read.is_ok()).count(), 4, "{found:?}");
    assert!(found.contains(&Err(StorageError::Corrupt)));
}

#[test]
fn dropping_a_wal_leaks_the_buffers_of_reads_in_flight() {
    let dir = temp_dir();
    drop(reopened(dir.path(), 1, 100, 3000));
    for _ in 0..20 {
        let mut ring = io_uring::IoUring::new(64).unwrap();
        let (mut log, _) = Wal::open(config(dir.path())).unwrap();
        log.fetch(GroupId(1), Index(1), Index(99), u64::MAX);
        let reads = log.submit(Instant::now(), &mut ring.submission());
        ring.submit().unwrap();
        assert!(reads > 0 && log.in_flight() == reads);
        drop(log);
        ring.submit_and_wait(reads).unwrap();
        assert!(ring.completion().all(|read| read.result() > 0));
    }
}

#[test]
fn freeing_a_segment_during_a_fetch_returns_no_wrong_data() {
    let dir = temp_dir();
    let uncached = WalConfig { tail_cache_bytes_max: 0, ..config(dir.path()) };
    let (mut log, _) = Driver::open(uncached).unwrap();
    for round in 0..40 {
        let next = log.wal().reader().last_index(GroupId(1)).next().0;
        for first in (next..next + 120).step_by(10) {
            let entries = Vec::from_iter((first..first + 10).map(|index| entry(1, 1, index, 4000)));
            log.append_durably(GroupId(1), None, &entries);
        }
        // Purge the entries before their fetch completes.
        log.wal_mut().fetch(GroupId(1), Index(next), Index(next + 119), u64::MAX);
        let mark = log.wal_mut().purge(GroupId(1), Index(next + 100 - round)).unwrap();
        log.turn(Duration::ZERO).unwrap();
        log.run_until(mark).unwrap();
        wait_for_fetch(&mut log);
        let first = log.wal().reader().first_index(GroupId(1)).0;
        match try_read(&log, 1, first) {
            Ok(found) => assert_eq!(found[0], entry(1, 1, first, 4000)),
            Err(error) => assert_eq!(error, StorageError::Pending),
        }
    }
    assert!(log.wal().stats().freed > 10);
}
