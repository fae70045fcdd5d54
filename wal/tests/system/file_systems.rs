//! The blocking backend on tmpfs, and on a file system without direct I/O.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;
use wal::{OpenError, uring};

use crate::common::{config, temp_dir, write_and_read};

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
