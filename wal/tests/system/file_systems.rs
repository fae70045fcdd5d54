//! The blocking backend on tmpfs, without direct I/O and with large sectors; the WAL on btrfs.

use std::process::Command;
use std::time::Duration;

use raft_core::{GroupId, Index};
use tempfile::TempDir;
use test_support::disks::{Disk, FileSystem};
use wal::{OpenError, blocking};

use crate::common::{config, fill, open, open_error, scrub, segments, temp_dir, write_and_read};

#[test]
fn a_wal_on_tmpfs_is_written_and_read_back() {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    if !mounts.lines().any(|line| line.contains(" /dev/shm tmpfs ")) {
        test_support::skip("/dev/shm is not a tmpfs");
        return;
    }
    write_and_read(&TempDir::new_in("/dev/shm").unwrap().path().join("wal"));
}

#[test]
fn a_file_system_without_direct_io_will_do() {
    let dir = temp_dir();
    let Some(ramfs) = Disk::ramfs(dir.path()) else { return };
    let wal_dir = ramfs.path().join("wal");
    let refused = open_error(config(&wal_dir));
    assert!(matches!(refused, OpenError::NoDirectIo { .. }), "{refused}");
    write_and_read(&wal_dir);
}

#[test]
fn a_wal_on_large_sectors_is_recovered_and_scrubbed() {
    let dir = temp_dir();
    let Some(disk) = Disk::create(FileSystem::LargeSectors, dir.path(), 320 << 20) else { return };
    let wal_dir = disk.path().join("wal");
    write_and_read(&wal_dir);
    let refused = wal::Wal::open(config(&wal_dir)).err().unwrap();
    assert!(matches!(refused, OpenError::NoDirectIo { .. }), "{refused}");

    let (log, _) = blocking::Driver::open(config(&wal_dir)).unwrap();
    let (bytes, corrupt) = scrub(log.wal(), &wal_dir, 1 << 30);
    assert!(bytes > 300 * 2000 && corrupt.is_empty(), "{bytes} {corrupt:?}");
}

#[test]
fn copy_on_write_files_of_an_earlier_release_are_not_written_again() {
    let dir = temp_dir();
    let Some(disk) = Disk::create(FileSystem::Btrfs, dir.path(), 1 << 30) else { return };
    let (original, wal_dir) = (dir.path().join("wal"), disk.path().join("wal"));
    let (mut log, _) = open(&original);
    fill(&mut log, 1, 1, 1..11, 60_000);
    log.close().unwrap();
    // Like an earlier release, `cp` creates copy-on-write files.
    test_support::process::run(Command::new("cp").arg("-r").args([&original, &wal_dir]));
    let copies = segments(&wal_dir);

    let (mut log, _) = open(&wal_dir);
    let mut next = 11;
    // The copies are freed, and offered for recycling.
    while copies.iter().any(|copy| copy.exists()) {
        fill(&mut log, 1, 1, next..next + 1, 60_000);
        log.turn(Duration::from_millis(1)).unwrap();
        log.turn_until(|log| log.wal().stats().spares > 1);
        log.wal_mut().purge(GroupId(1), Index(next - 1)).unwrap();
        next += 1;
    }
    for file in segments(&wal_dir).into_iter().chain([wal_dir.join("NEWEST")]) {
        // The newest file may still be in preparation, and an old one may just have been removed.
        let is_written = file.metadata().is_ok_and(|about| about.len() > 0);
        let flags = std::fs::File::open(&file).map(rustix::fs::ioctl_getflags);
        if let (true, Ok(flags)) = (is_written, flags) {
            assert!(flags.unwrap().contains(rustix::fs::IFlags::NOCOW), "{}", file.display());
        }
    }
}

/// `prepare` runs just before the disk is filled.
fn replace_on_a_full_disk(format: FileSystem, prepare: fn(&Disk)) {
    let dir = temp_dir();
    let Some(disk) = Disk::create(format, dir.path(), 1 << 30) else { return };
    let data = disk.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let replace = |length| {
        let bytes = vec![length as u8; length];
        wal::small_file::replace(&data, "STATE", &bytes).unwrap();
        assert_eq!(std::fs::read(data.join("STATE")).unwrap(), bytes);
    };
    [120, 100, 140].into_iter().for_each(replace);
    prepare(&disk);
    disk.fill();
    [110, 150, 90, 90, 90].into_iter().for_each(replace);
}

#[test]
fn a_small_file_is_replaced_on_a_full_btrfs_disk() {
    replace_on_a_full_disk(FileSystem::Btrfs, |_| ());
}

#[test]
fn a_small_file_with_a_reflink_copy_is_replaced_on_a_full_xfs_disk() {
    replace_on_a_full_disk(FileSystem::Xfs, |disk| disk.share("data"));
}
