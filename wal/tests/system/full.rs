//! A real full disk, on a small loop-mounted file system. Skipped if mounting is not permitted.

use std::time::{Duration, Instant};

use raft_core::{GroupId, Index};
use test_support::disks::{Disk, Format};
use wal::{AppendError, Mark, ProbeError, Recovered, SyncMethod, WalConfig, blocking};

use crate::common::{Driver, check, config, entry, temp_dir};

/// Appends from `next` on until the disk is full. Returns the next index and the last mark.
fn until_full(log: &mut Driver, mut next: u64) -> (u64, Mark) {
    let (start, mut last) = (Instant::now(), Mark(0));
    loop {
        assert!(start.elapsed() < Duration::from_secs(60), "the disk does not fill up");
        match log.wal_mut().append(GroupId(1), None, &[entry(1, 1, next, 60_000)]) {
            Ok(mark) => (next, last) = (next + 1, mark),
            Err(AppendError::StorageFull { .. }) => return (next, last),
            // The spare thread has not run out of space yet.
            Err(AppendError::NoSegment { os_error: libc::EAGAIN, .. }) => {}
            Err(other) => panic!("{other}"),
        }
        log.turn(Duration::from_millis(1)).unwrap();
    }
}

fn refuses_and_resumes(sync: SyncMethod, open: fn(WalConfig) -> (Driver, Recovered)) {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 64 << 20) else { return };
    let (ballast, wal_dir) = (disk.path().join("ballast"), disk.path().join("wal"));
    std::fs::write(&ballast, vec![1; 24 << 20]).unwrap();
    let settings = WalConfig { segment_bytes: 4 << 20, ..config(&wal_dir).synced_by(sync) };
    let (mut log, _) = open(settings.clone());
    let (next, last) = until_full(&mut log, 1);
    // Every accepted append can be written.
    log.run_until(last).unwrap();
    assert!(next > 100 && log.wal().poisoned().is_none());
    check(&log.wal().reader(), 1, &vec![1; next as usize - 1], 60_000);
    // Appends resume automatically once space is free.
    std::fs::remove_file(&ballast).unwrap();
    let next = append_when_accepted(&mut log, next);
    // A WAL opens and is readable on a full disk, and closing does not wait for space.
    let (end, last) = until_full(&mut log, next);
    log.run_until(last).unwrap();
    log.close().unwrap();
    let (mut log, found) = open(settings);
    assert!(found.torn_tail.is_none() && end > next);
    check(&log.wal().reader(), 1, &vec![1; end as usize - 1], 60_000);
    // Purging frees space.
    log.purge_durably(GroupId(1), Index(end - 2));
    log.turn_until(|log| log.wal().stats().freed >= 5);
    append_when_accepted(&mut log, end);
}

/// Appends entry `next` as soon as the WAL accepts it, and returns the following index.
fn append_when_accepted(log: &mut Driver, next: u64) -> u64 {
    log.turn_until(|log| {
        let appended = log.wal_mut().append(GroupId(1), None, &[entry(1, 1, next, 60_000)]);
        appended.map(|mark| log.run_until(mark).unwrap()).is_ok()
    });
    next + 1
}

#[test]
fn a_full_disk_refuses_and_resumes_with_dsync() {
    refuses_and_resumes(SyncMethod::Dsync, |config| Driver::open(config).unwrap());
}

#[test]
fn a_full_disk_refuses_and_resumes_with_flushes() {
    refuses_and_resumes(SyncMethod::Flush, |config| Driver::open(config).unwrap());
}

#[test]
fn a_full_disk_refuses_and_resumes_with_blocking_io() {
    refuses_and_resumes(SyncMethod::Dsync, |config| {
        let (log, found) = blocking::Driver::open(config).unwrap();
        (Driver::Blocking(log), found)
    });
}

#[test]
fn a_lean_wal_lends_a_spare_on_a_full_disk_until_it_needs_it() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 64 << 20) else { return };
    let (ballast, wal_dir) = (disk.path().join("ballast"), disk.path().join("wal"));
    let settings = WalConfig { segment_bytes: 4 << 20, ..config(&wal_dir) };
    let (mut log, _) = Driver::open(settings).unwrap();
    log.wal_mut().set_space_low(true);
    let mut next = append_when_accepted(&mut log, 1);
    log.turn_until(|log| log.wal().stats().spares == 2);
    std::fs::write(&ballast, vec![1; 64 << 20]).unwrap_err();

    log.wal_mut().lend_spare();
    log.turn_until(|_| std::fs::write(disk.path().join("checkpoint"), vec![1; 3 << 20]).is_ok());
    assert_eq!(log.wal().stats().spares, 1);
    std::fs::remove_file(&ballast).unwrap();
    while next < 200 {
        next = append_when_accepted(&mut log, next);
    }
    log.turn_until(|log| log.wal().stats().spares == 2);
}

#[test]
fn the_sync_probe_reports_a_full_disk_and_leaves_no_files() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Ext4, dir.path(), 64 << 20) else { return };
    let (room, probed) = (disk.path().join("room"), disk.path().join("probed"));
    std::fs::create_dir(&probed).unwrap();
    // The space runs out at the probe's directory, at its small files, and within its segment.
    for free_kib in [0, 4, 8, 16, 64, 1024, 3072] {
        std::fs::write(&room, vec![1; free_kib << 10]).unwrap();
        std::fs::File::open(&room).unwrap().sync_all().unwrap();
        disk.fill();
        std::fs::remove_file(&room).unwrap();
        let error = wal::choose_sync(&probed).unwrap_err();
        assert!(matches!(error, ProbeError::Full { .. }), "with {free_kib} KiB free: {error}");
        assert_eq!(std::fs::read_dir(&probed).unwrap().count(), 0, "with {free_kib} KiB free");
        disk.empty();
    }
    assert!(wal::choose_sync(&probed).unwrap().measured.is_some());
}
