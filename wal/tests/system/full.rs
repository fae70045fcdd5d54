//! A real full disk, on a small loop-mounted file system. Skipped if mounting is not permitted.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use raft_core::{GroupId, Index};
use wal::{AppendError, Mark, Recovered, SyncMethod, WalConfig, blocking};

use crate::common::{Driver, check, config, entry, temp_dir};

/// A mounted file system of 64 MiB, unmounted on drop.
struct Small(PathBuf);

impl Small {
    fn mounted(dir: &Path) -> Option<Self> {
        let (image, point) = (dir.join("image"), dir.join("mounted"));
        std::fs::File::create(&image).unwrap().set_len(64 << 20).unwrap();
        std::fs::create_dir(&point).unwrap();
        let ran = |command: &mut Command| {
            let quiet = command.stdout(Stdio::null()).stderr(Stdio::null());
            quiet.status().is_ok_and(|status| status.success())
        };
        let made = ran(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&image))
            && ran(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&point));
        made.then_some(Self(point))
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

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
    let Some(small) = Small::mounted(dir.path()) else {
        test_support::skip("cannot mount a file system");
        return;
    };
    let (ballast, home) = (small.0.join("ballast"), small.0.join("wal"));
    std::fs::write(&ballast, vec![1; 24 << 20]).unwrap();
    let settings = WalConfig { segment_bytes: 4 << 20, ..config(&home).synced_by(sync) };
    let (mut log, _) = open(settings.clone());
    let (next, last) = until_full(&mut log, 1);
    // Every accepted append can be written.
    log.run_until(last).unwrap();
    assert!(next > 100 && log.wal().poisoned().is_none());
    check(&log.wal().reader(), 1, &vec![1; next as usize - 1], 60_000);
    // Appends resume automatically once space is free.
    std::fs::remove_file(&ballast).unwrap();
    let next = resumed(&mut log, next);
    // A WAL opens and is readable on a full disk, and closing does not wait for space.
    let (end, last) = until_full(&mut log, next);
    log.run_until(last).unwrap();
    log.close().unwrap();
    let (mut log, found) = open(settings);
    assert!(found.torn_tail.is_none() && end > next);
    check(&log.wal().reader(), 1, &vec![1; end as usize - 1], 60_000);
    // Purging frees space.
    let mark = log.wal_mut().purge(GroupId(1), Index(end - 2)).unwrap();
    log.run_until(mark).unwrap();
    let start = Instant::now();
    while log.wal().stats().freed < 5 {
        assert!(start.elapsed() < Duration::from_secs(60), "{:?}", log.wal().stats());
        log.turn(Duration::from_millis(1)).unwrap();
    }
    resumed(&mut log, end);
}

/// Appends entry `next` as soon as the WAL accepts it, and returns the following index.
fn resumed(log: &mut Driver, next: u64) -> u64 {
    let start = Instant::now();
    loop {
        match log.wal_mut().append(GroupId(1), None, &[entry(1, 1, next, 60_000)]) {
            Ok(mark) => {
                log.run_until(mark).unwrap();
                return next + 1;
            }
            Err(refused) => assert!(start.elapsed() < Duration::from_secs(60), "{refused}"),
        }
        log.turn(Duration::from_millis(1)).unwrap();
    }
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
