//! The blocking backend on tmpfs, without direct I/O and with large sectors; the WAL on btrfs.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use raft_core::{GroupId, Index};
use tempfile::TempDir;
use test_support::disks::{Disk, Format};
use test_support::wait::{TIMEOUT, wait_for};
use wal::scrub::{ScrubConfig, ScrubEvent, Scrubber};
use wal::{OpenError, blocking, uring};

use crate::common::{Driver, config, fill, open, segments, temp_dir, write_and_read};

#[test]
fn a_wal_on_tmpfs_is_written_and_read_back() {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    if !mounts.lines().any(|line| line.contains(" /dev/shm tmpfs ")) {
        test_support::skip("/dev/shm is not a tmpfs");
        return;
    }
    write_and_read(&TempDir::new_in("/dev/shm").unwrap().path().join("wal"));
}

/// A mounted file system without direct I/O, unmounted on drop.
struct Ramfs(PathBuf);

impl Ramfs {
    fn mounted(point: &Path) -> Option<Self> {
        let mut mount = Command::new("mount");
        let mount = mount.args(["-t", "ramfs", "none"]).arg(point).stderr(Stdio::null());
        let mounted = mount.status().is_ok_and(|status| status.success());
        mounted.then(|| Self(point.to_owned()))
    }
}

impl Drop for Ramfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

#[test]
fn a_file_system_without_direct_io_will_do() {
    let dir = temp_dir();
    let Some(ramfs) = Ramfs::mounted(dir.path()) else {
        test_support::skip("cannot mount a file system");
        return;
    };
    let home = ramfs.0.join("wal");
    let Err(uring::DriverError::Open(refused)) = uring::Driver::open(config(&home)) else {
        panic!("the ring needs direct I/O")
    };
    assert!(matches!(refused, OpenError::NoDirectIo { .. }), "{refused}");
    write_and_read(&home);
}

#[test]
fn a_wal_on_large_sectors_is_recovered_and_scrubbed() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::LargeSectors, dir.path(), 320 << 20) else { return };
    let home = disk.path().join("wal");
    write_and_read(&home);
    let refused = wal::Wal::open(config(&home)).err().unwrap();
    assert!(matches!(refused, OpenError::NoDirectIo { .. }), "{refused}");

    let (log, _) = blocking::Driver::open(config(&home)).unwrap();
    let (sender, events) = std::sync::mpsc::channel();
    let settings = ScrubConfig::new(1 << 30, Duration::from_millis(1));
    let report = move |event| drop(sender.send(event));
    let _scrubber = Scrubber::start(log.wal(), home, settings, report).unwrap();
    let mut checked = 0;
    loop {
        match events.recv_timeout(TIMEOUT).unwrap() {
            ScrubEvent::Checked { bytes } => checked += bytes,
            ScrubEvent::CorruptSegment { cause, .. } => panic!("{cause}"),
            _ => break assert!(checked > 300 * 2000, "{checked}"),
        }
    }
}

#[test]
fn copy_on_write_files_of_an_earlier_release_are_not_written_again() {
    let dir = temp_dir();
    let Some(disk) = Disk::formatted(Format::Btrfs, dir.path(), 1 << 30) else { return };
    let (original, home) = (dir.path().join("wal"), disk.path().join("wal"));
    let (mut log, _) = open(&original);
    fill(&mut log, 1, 1, 1..11, 60_000);
    log.close().unwrap();
    // Like an earlier release, `cp` creates copy-on-write files.
    test_support::process::run(Command::new("cp").arg("-r").args([&original, &home]));
    let copies = segments(&home);

    let (mut log, _) = open(&home);
    let await_spares = |log: &mut Driver| {
        wait_for("there are spares", || {
            log.turn(Duration::from_millis(1)).unwrap();
            log.wal().stats().spares > 1
        });
    };
    let mut next = 11;
    // The copies are freed, and offered for recycling.
    while copies.iter().any(|copy| copy.exists()) {
        fill(&mut log, 1, 1, next..next + 1, 60_000);
        await_spares(&mut log);
        log.wal_mut().purge(GroupId(1), Index(next - 1)).unwrap();
        next += 1;
    }
    for file in segments(&home).into_iter().chain([home.join("NEWEST")]) {
        // The newest file may still be in preparation, and an old one may just have been removed.
        let is_written = file.metadata().is_ok_and(|about| about.len() > 0);
        let flags = std::fs::File::open(&file).map(rustix::fs::ioctl_getflags);
        if let (true, Ok(flags)) = (is_written, flags) {
            assert!(flags.unwrap().contains(rustix::fs::IFlags::NOCOW), "{}", file.display());
        }
    }
}
