//! The scrub of an open WAL and of snapshot files, and the retirement of corrupt segments.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use raft_core::{ConfState, GroupId, Index, LogId, NodeId, SnapshotMeta, Term};
use wal::SegmentId;
use wal::scrub::ScrubEvent;
use wal::snapshot::FileWriter;

use crate::common;
use crate::common::{
    BLOCK, Driver, check, fill, flip, open, scrub, segments, start_scrub, temp_dir,
};

fn write_snapshot(path: &Path) {
    let conf = ConfState::of_voters([NodeId(1)]);
    let meta = SnapshotMeta { last: LogId::new(Term(1), Index(9)), conf };
    let mut writer = FileWriter::new(Vec::new(), GroupId(7), &meta).unwrap();
    (0..5).for_each(|_| writer.piece(&[7; 60_001]).unwrap());
    let temporary = path.with_extension("taking");
    fs::write(&temporary, writer.finish().unwrap()).unwrap();
    fs::rename(temporary, path).unwrap();
}

/// Runs until the WAL is idle, has told the scrubber so, and has spares to switch to.
fn settle(log: &mut Driver) {
    log.run_until_idle().unwrap();
    log.turn(Duration::ZERO).unwrap();
    log.turn_until(|log| log.wal().stats().spares > 1);
}

#[test]
fn each_corrupt_file_is_found_at_the_configured_rate() {
    let dir = temp_dir();
    let (dir, snapshot) = (dir.path(), dir.path().join("1.snap"));
    let (mut log, _) = open(dir);
    fill(&mut log, 7, 1, 1..7, 60_000);
    settle(&mut log);
    write_snapshot(&snapshot);
    let started = Instant::now();
    let (bytes, corrupt) = scrub(log.wal(), dir, 4 << 20);
    assert!(bytes > 11 * 60_000 && corrupt.is_empty(), "{bytes} {corrupt:?}");
    assert!(bytes as f64 / started.elapsed().as_secs_f64() <= f64::from(4 << 20));
    let [sealed, active] = [1, 2].map(|id| dir.join(SegmentId(id).to_string()));
    let places =
        [(&sealed, 30), (&sealed, 200_000), (&active, BLOCK), (&snapshot, 9), (&snapshot, 299_000)];
    for (file, offset) in places {
        flip(file, offset);
        assert_eq!(scrub(log.wal(), dir, u64::MAX).1, [file.as_path()], "offset {offset}");
        flip(file, offset);
    }
    fs::remove_file(&sealed).unwrap();
    fs::write(&active, b"").unwrap();
    assert_eq!(scrub(log.wal(), dir, u64::MAX).1, [sealed, active]);
}

#[test]
fn recycled_segments_and_replaced_snapshots_are_not_reported() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    let (snapshot, gone) = (dir.path().join("1.snap"), dir.path().join("1.gone"));
    let (_scrubber, events) = start_scrub(log.wal(), dir.path(), 8 << 20);
    let (mut index, mut passes) = (0, 0);
    while passes < 10 || log.wal().stats().freed < 15 {
        index += 1;
        write_snapshot(&snapshot);
        fill(&mut log, 7, 1, index..index + 1, 100_000);
        log.wal_mut().purge(GroupId(7), Index(index.saturating_sub(3))).unwrap();
        fs::rename(&snapshot, &gone).unwrap();
        fs::write(&gone, b"").unwrap();
        for event in events.try_iter() {
            match event {
                ScrubEvent::PassCompleted => passes += 1,
                ScrubEvent::Checked { .. } => {}
                finding => panic!("{finding:?}"),
            }
        }
    }
}

#[test]
fn a_retired_segment_is_not_needed_by_the_next_open() {
    // The active segment, a sealed one, and the last one of a WAL not written since it was opened.
    for (entries, reopen) in [(5, false), (70, false), (5, true)] {
        let dir = temp_dir();
        let (mut log, _) = open(dir.path());
        fill(&mut log, 8, 1, 1..3, 2000);
        fill(&mut log, 7, 1, 1..entries, 2000);
        settle(&mut log);
        if reopen {
            drop(log);
            log = open(dir.path()).0;
        }
        let file = segments(dir.path())[0].clone();
        flip(&file, BLOCK + 500);
        log.wal_mut().retire_segment(SegmentId(1));
        let mut stranded = Vec::new();
        log.turn_until(|log| {
            if let Some((group, through)) = log.wal_mut().take_stranded() {
                stranded.push((group, through));
                log.wal_mut().purge(group, through).unwrap();
            }
            !file.exists()
        });
        // Before the restart, the corrupt entry may be copied from memory.
        assert!(stranded == [(GroupId(8), Index(1))] || !reopen && stranded.is_empty());
        assert_eq!(scrub(log.wal(), dir.path(), u64::MAX).1, [""; 0].map(PathBuf::from));
        drop(log);
        let (log, found) = open(dir.path());
        assert_eq!(found.groups[&GroupId(8)].last.index, Index(2));
        check(&log.wal().reader(), 7, &vec![1; entries as usize - 1], 2000);
    }
}

#[test]
fn segments_grow_on_demand_and_open_with_the_smaller_size() {
    let dir = temp_dir();
    let mut expected = Vec::new();
    for round in 0..2 {
        let (mut log, _) = open(dir.path());
        log.wal_mut().grow_segments_on_demand();
        // After the restart, the first append is the large one.
        for bytes in [100, 900_000, 100, 1_100_000, 100].into_iter().skip(round) {
            let entries = [common::entry(7, 1, expected.len() as u64 + 1, bytes)];
            log.turn_until(|log| match log.wal_mut().append(GroupId(7), None, &entries) {
                Err(wal::AppendError::NoSegment { .. }) => false,
                appended => log.run_until(appended.unwrap()).is_ok(),
            });
            expected.extend(entries);
        }
        settle(&mut log);
        assert!(scrub(log.wal(), dir.path(), u64::MAX).1.is_empty());
    }
    let (reader, mut found) = (open(dir.path()).0.wal().reader(), Vec::new());
    reader.entries(GroupId(7), Index(1), Index(10), usize::MAX, &mut found).unwrap();
    assert!(found == expected);
}
