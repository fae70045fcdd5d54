//! The mapping of a segment reflects writes immediately.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft_core::EntryKind;

use super::*;
use crate::uring::Driver;
use crate::{SegmentId, WalConfig};

/// Repeatedly touches every page of all segments, so that the page cache holds old data during a
/// write, or is loading it.
fn touch(dir: &std::path::Path, stop: &AtomicBool) -> u64 {
    let (mut segments, mut sum) = (Segments::new(dir), 0_u64);
    while !stop.load(Ordering::Relaxed) {
        for slot in 0..64 {
            let map = segments.map(slot, SegmentId(u64::from(slot) + 1), false);
            sum += map.map_or(0, |map| map.iter().step_by(4096).map(|&b| u64::from(b)).sum());
        }
    }
    sum
}

fn entry(index: u64) -> Entry {
    let data = index.to_le_bytes().repeat(1 + index as usize % 900);
    let id = LogId::new(Term(index / 100), Index(index));
    Entry { id, kind: EntryKind::Normal, data: data.into() }
}

#[test]
fn the_map_of_the_segment_in_use_is_never_stale() {
    let dir = test_support::temp_dir();
    let config = WalConfig {
        segment_bytes: 1 << 20,
        batch_bytes_max: 4096,
        tail_cache_bytes_max: 0,
        ..WalConfig::new(dir.path())
    };
    let (mut log, _) = Driver::open(config).unwrap();
    let (group, stop) = (GroupId(1), AtomicBool::new(false));
    let reader = log.wal().reader();
    std::thread::scope(|scope| {
        let toucher = scope.spawn(|| touch(dir.path(), &stop));
        for index in 1..3000 {
            let mark = log.wal_mut().append(group, None, &[entry(index)]).unwrap();
            if index % 3 == 0 {
                log.run_until(mark).unwrap();
            } else {
                log.turn(Duration::ZERO).unwrap();
            }
            // Read the mapping directly, bypassing the cache of recent batches.
            let inner = reader.shared.log.borrow();
            let Some(found) = inner.index().group(group) else { continue };
            let last = found.last();
            for index in (last.0.saturating_sub(3).max(1)..=last.0).map(Index) {
                let (place, id) = (found.place(index).unwrap(), entry(index.0).id);
                let segment = inner.segment(place.slot()).unwrap();
                let mut segments = reader.shared.segments.borrow_mut();
                let map = segments.map(place.slot(), segment, false).unwrap();
                let read = parse(&map[place.offset() as usize..], place, group, id);
                assert_eq!(read, Some(entry(index.0)), "the map is stale");
                drop(segments);
                assert_eq!(reader.read(&inner, group, id, place), Ok(entry(index.0)));
            }
        }
        stop.store(true, Ordering::Relaxed);
        assert!(toucher.join().unwrap() > 0);
    });
}

/// Each segment is read often and then freed, and its file is recycled while others are read.
#[test]
fn huge_page_mappings_are_not_stale_after_recycling() {
    let dir = test_support::temp_dir();
    let config = WalConfig {
        segment_bytes: 256 << 10,
        tail_cache_bytes_max: 0,
        ..WalConfig::new(dir.path())
    };
    let (mut log, _) = Driver::open(config).unwrap();
    let (group, reader) = (GroupId(1), log.wal().reader());
    let (mut huge, kept) = (0, 200);
    for last in (0..3000).step_by(20) {
        for index in last + 1..=last + 20 {
            log.wal_mut().append(group, None, &[entry(index)]).unwrap();
        }
        let (first, end) = ((last + 20_u64).saturating_sub(kept) + 1, last + 21);
        let mark = log.wal_mut().purge(group, Index(first - 1)).unwrap();
        log.run_until(mark).unwrap();
        let mut found = Vec::new();
        reader.entries(group, Index(first), Index(end), usize::MAX, &mut found).unwrap();
        assert_eq!(found, (first..end).map(entry).collect::<Vec<_>>());
        huge = huge.max(reader.shared.segments.borrow().huge());
    }
    let stats = log.wal().stats();
    assert!(huge > 0 && stats.freed > 10, "{huge} in huge pages, {stats:?}");
}

#[test]
fn rest_counts_the_payload_bytes_after_any_index() {
    let dir = test_support::temp_dir();
    let (mut log, _) = Driver::open(WalConfig::new(dir.path())).unwrap();
    let (group, reader) = (GroupId(1), log.wal().reader());
    assert_eq!(reader.rest(group, Index(0)), (LogId::default(), 0));
    let entries: Vec<Entry> = (1..=300).map(entry).collect();
    log.wal_mut().append(group, None, &entries).unwrap();
    let mark = log.wal_mut().purge(group, Index(20)).unwrap();
    log.run_until(mark).unwrap();
    for (behind, first) in [(0, 21), (20, 21), (299, 300), (300, 301), (400, 301)] {
        let bytes: u64 = entries[first - 1..].iter().map(|entry| entry.data.len() as u64).sum();
        assert_eq!(reader.rest(group, Index(behind)), (entries[299].id, bytes), "{behind}");
    }
}

#[test]
fn only_a_long_series_of_failed_reads_is_corruption() {
    let (failed, start) = (FailedReads::default(), Instant::now());
    let results = [0, 2, 9, 11, 60, 62].map(|it| failed.may_pass(start + Duration::from_secs(it)));
    assert_eq!(results, [true, true, true, false, true, true]);
}
