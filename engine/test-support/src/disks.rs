//! Small loop-mounted file systems that a test can fill.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::try_run;

/// The size of each of [`Disks`]: a few times what a node under test needs.
const BYTES: u64 = 192 << 20;

/// The disks of three nodes, numbered from 1.
#[derive(Debug)]
pub struct Disks(Vec<Disk>);

impl Disks {
    /// Creates and mounts the disks, or [skips](crate::skip).
    pub fn mount(directory: &Path) -> Option<Self> {
        let disks = (1..=3).map(|node| Disk::mount(directory, &format!("disk-{node}"), BYTES));
        match disks.collect() {
            Ok(disks) => Some(Self(disks)),
            Err(error) => {
                crate::skip(format!("cannot mount small disks: {error}"));
                None
            }
        }
    }

    /// Returns the data directory of a node.
    pub fn data(&self, node: usize) -> PathBuf {
        self.of(node).path().join("data")
    }

    /// Returns the disk of a node.
    pub fn of(&self, node: usize) -> &Disk {
        &self.0[node - 1]
    }
}

/// An ext4 image, unmounted on drop.
#[derive(Debug)]
pub struct Disk {
    point: PathBuf,
    bytes: u64,
}

impl Disk {
    /// Creates and mounts a disk. Fails without root.
    pub fn mount(directory: &Path, name: &str, bytes: u64) -> Result<Self, String> {
        let (image, point) = (directory.join(format!("{name}.image")), directory.join(name));
        File::create(&image).unwrap().set_len(bytes).unwrap();
        fs::create_dir(&point).unwrap();
        try_run(Command::new("/sbin/mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image))?;
        try_run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&point))?;
        Ok(Self { point, bytes })
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.point
    }

    /// Allocates all free space.
    pub fn fill(&self) {
        let ballast = File::create(self.ballast()).unwrap();
        let mut chunk = self.bytes as libc::off_t;
        let mut end = 0;
        while chunk >= 4096 {
            // SAFETY: `fallocate` accesses no memory, and the file is open.
            let taken = unsafe { libc::fallocate(ballast.as_raw_fd(), 0, end, chunk) } == 0;
            if taken {
                end += chunk;
            } else {
                chunk /= 2;
            }
        }
    }

    /// Frees the space that [`Self::fill`] allocated.
    pub fn empty(&self) {
        fs::remove_file(self.ballast()).unwrap();
    }

    fn ballast(&self) -> PathBuf {
        self.point.join("ballast")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Lazily, because a node may still be exiting.
        let _ = Command::new("umount").arg("-l").arg(&self.point).status();
    }
}
