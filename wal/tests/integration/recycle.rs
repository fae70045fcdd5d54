//! WALs that are written indefinitely in bounded space.

use std::path::Path;
use std::time::Duration;

use raft_core::{GroupId, Index};
use wal::{LogReader, OpenError, WalConfig};

use crate::common;
use crate::common::{
    Driver, check, check_from, config, entry, fill, hard, open_error, segments, temp_dir,
};

const HOT: u64 = 77;

/// Returns settings without a cache, so that reads see the files' contents.
fn uncached(dir: &Path) -> WalConfig {
    WalConfig { tail_cache_bytes_max: 0, ..config(dir) }
}

fn open(dir: &Path) -> (Driver, wal::Recovered) {
    Driver::open(uncached(dir)).unwrap()
}

/// Appends `n` entries of 4000 bytes to the hot group, five per sync, and keeps the last ten.
fn churn(log: &mut Driver, n: u64) {
    let last = log.wal().reader().last_index(GroupId(HOT)).0 + n;
    for next in last + 1 - n..=last {
        log.wal_mut().append(GroupId(HOT), None, &[entry(HOT, 1, next, 4000)]).unwrap();
        let mark = log.wal_mut().purge(GroupId(HOT), Index(next.saturating_sub(10))).unwrap();
        if (last - next).is_multiple_of(5) {
            log.run_until(mark).unwrap();
        }
    }
}

/// Checks that the hot group has the last ten of `n` entries.
fn check_hot(reader: &LogReader, n: u64) {
    check_from(reader, HOT, n - 9, &[1; 10], 4000);
}

#[test]
fn a_log_that_is_purged_takes_bounded_space_and_time() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    churn(&mut log, 3000);
    log.run_until_idle().unwrap();
    let stats = log.wal().stats();
    assert!(stats.bytes > 12_000_000 && stats.segments > 45, "{stats:?}");
    assert!(stats.freed > stats.segments - 6 && stats.checkpoints > 20, "{stats:?}");
    check_hot(&log.wal().reader(), 3000);
    assert!(segments(dir.path()).len() <= 8, "{:?}", segments(dir.path()));
    log.close().unwrap();
    let (mut log, found) = open(dir.path());
    check_hot(&log.wal().reader(), 3000);
    assert!(found.bytes < 4 << 18, "recovery read dead segments: {found:?}");
    // Repeated opens with few writes do not accumulate segments either.
    for round in 1..20 {
        churn(&mut log, 1);
        log.close().unwrap();
        (log, _) = open(dir.path());
        check_hot(&log.wal().reader(), 3000 + round);
        assert!(segments(dir.path()).len() <= 16, "{:?}", segments(dir.path()));
    }
}

#[test]
fn a_reader_never_sees_a_byte_of_another_segment() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    let reader = log.wal().reader();
    // About every fifth segment gets a long-lived entry, which compaction then moves.
    for index in 1..30 {
        fill(&mut log, 5, index, index..index + 1, 2000);
        churn(&mut log, 250);
        check_hot(&reader, 250 * index);
        check(&reader, 5, &(1..=index).collect::<Vec<_>>(), 2000);
    }
    let stats = log.wal().stats();
    assert!(stats.freed > 100 && stats.relocated >= 25, "{stats:?}");
    assert!(segments(dir.path()).len() <= 9, "{:?}", segments(dir.path()));
    drop((log, reader));
    let (log, found) = open(dir.path());
    check(&log.wal().reader(), 5, &(1..30).collect::<Vec<_>>(), 2000);
    check_hot(&log.wal().reader(), 250 * 29);
    assert!(found.segments <= 6, "the live entries were not compacted: {found:?}");
}

#[test]
fn a_needed_segment_is_missed_and_a_freed_one_is_not() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    fill(&mut log, 5, 1, 1..50, 3900);
    churn(&mut log, 600);
    log.close().unwrap();
    let (log, found) = open(dir.path());
    drop(log);
    let files = segments(dir.path());
    assert!(found.segments >= 2 && files[0].ends_with("0000000000000001.seg"));
    assert!(!files[1].ends_with("0000000000000002.seg"), "there is a gap: {files:?}");
    // A freed segment restored from a backup is not part of the WAL.
    let freed = dir.path().join("0000000000000002.seg");
    std::fs::copy(&files[0], &freed).unwrap();
    common::patch(&freed, 0, |block| block.fill(0), 4096);
    let (log, again) = open(dir.path());
    assert_eq!(again.groups, found.groups);
    drop(log);
    assert!(!freed.exists());
    common::flip(&files[0], 4096 + 64 + 40 + 7);
    assert!(matches!(open_error(uncached(dir.path())), OpenError::Corrupt(_)));
    common::flip(&files[0], 20);
    assert!(matches!(open_error(uncached(dir.path())), OpenError::DamagedHeader { .. }));
    std::fs::remove_file(&files[0]).unwrap();
    assert!(matches!(open_error(uncached(dir.path())), OpenError::MissingSegment { .. }));
}

#[test]
fn what_was_deleted_stays_away_when_nobody_remembers_the_deletion() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    let id = GroupId(5);
    // One segment holds both long-lived entries and entries of the group to be deleted.
    fill(&mut log, 6, 1, 1..40, 3900);
    log.append_durably(id, Some(hard(9, 3, 0)), &[]);
    fill(&mut log, 5, 9, 1..20, 100);
    churn(&mut log, 100);
    let mark = log.wal_mut().delete(id).unwrap();
    log.run_until(mark).unwrap();
    churn(&mut log, 600);
    drop(log);
    let (mut log, found) = open(dir.path());
    assert!(!found.groups.contains_key(&id) && found.groups.contains_key(&GroupId(6)));
    fill(&mut log, 5, 2, 1..4, 50);
    churn(&mut log, 600);
    drop(log);
    let (log, found) = open(dir.path());
    check(&log.wal().reader(), 5, &[2, 2, 2], 50);
    assert_eq!(found.groups[&id].hard_state, hard(0, 0, 0));
    check(&log.wal().reader(), 6, &[1; 39], 3900);
}

#[test]
fn a_wal_with_many_idle_groups_stops_checkpointing() {
    let dir = temp_dir();
    let small = WalConfig { segment_bytes: 64 << 10, ..config(dir.path()) };
    let (mut log, _) = Driver::open(small.clone()).unwrap();
    for round in 1..4 {
        let mut mark = None;
        for group in 1..3000 {
            let state = Some(hard(round, 1, 0));
            mark = Some(log.wal_mut().append(GroupId(group), state, &[]).unwrap());
        }
        log.run_until(mark.unwrap()).unwrap();
        log.run_until_idle().unwrap();
    }
    let stats = log.wal().stats();
    assert!(stats.checkpoints > 0 && stats.bytes < 8_000_000, "{stats:?}");
    churn(&mut log, 100);
    drop(log);
    let (_, found) = Driver::open(small).unwrap();
    assert!((1..3000).all(|group| found.groups[&GroupId(group)].hard_state == hard(3, 1, 0)));
}

/// An idle group next to a continuously busy one.
#[test]
fn an_idle_entry_pins_no_space_and_stays_readable() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    fill(&mut log, 5, 1, 1..2, 2000);
    for round in 1..40 {
        churn(&mut log, 100);
        check(&log.wal().reader(), 5, &[1], 2000);
        if round % 8 == 0 {
            drop(log);
            log = open(dir.path()).0;
        }
    }
    log.run_until_idle().unwrap();
    let stats = log.wal().stats();
    assert!(stats.relocated > 0 && stats.relocated < 300, "{stats:?}");
    assert!(segments(dir.path()).len() <= 8, "{:?}", segments(dir.path()));
    check(&log.wal().reader(), 5, &[1], 2000);
    drop(log);
    check(&open(dir.path()).0.wal().reader(), 5, &[1], 2000);
}

#[test]
fn restarts_with_few_writes_do_not_pin_a_segment_each() {
    let dir = temp_dir();
    for round in 1..=40 {
        let (mut log, _) = Driver::open(config(dir.path())).unwrap();
        fill(&mut log, 5, 1, round..round + 1, 20);
        log.run_until_idle().unwrap();
    }
    let held = segments(dir.path()).len();
    assert!(held <= 10, "{held} segments for 40 entries");
}

#[test]
fn a_deletion_frees_space_without_many_more_writes() {
    let dir = temp_dir();
    let (mut log, _) = Driver::open(config(dir.path())).unwrap();
    fill(&mut log, 5, 1, 1..500, 10_000);
    let before = segments(dir.path()).len();
    let mark = log.wal_mut().delete(GroupId(5)).unwrap();
    log.run_until(mark).unwrap();
    fill(&mut log, 6, 1, 1..4, 20);
    // Another thread removes the files.
    let held = |log: &mut Driver| {
        log.turn(Duration::from_millis(100)).unwrap();
        segments(dir.path()).len()
    };
    let least = (0..100).map(|_| held(&mut log)).find(|after| *after <= 10);
    assert!(before > 15 && least.is_some(), "{before} segments before, {}", held(&mut log));
}

/// Continuing from the ID of a stray file would exhaust the ID space, and recovery would ignore the
/// segments written after that.
#[test]
fn a_file_with_a_stray_number_hides_nothing() {
    let dir = temp_dir();
    let (mut log, _) = Driver::open(config(dir.path())).unwrap();
    fill(&mut log, 5, 1, 1..20, 10_000);
    log.close().unwrap();
    std::fs::write(dir.path().join("3fffffffffffffff.seg"), b"").unwrap();
    let (mut log, _) = Driver::open(config(dir.path())).unwrap();
    fill(&mut log, 5, 1, 20..200, 10_000);
    log.close().unwrap();
    let (log, _) = Driver::open(config(dir.path())).unwrap();
    assert_eq!(log.wal().reader().last_index(GroupId(5)), Index(199));
}
