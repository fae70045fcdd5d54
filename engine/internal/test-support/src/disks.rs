//! File systems that a test mounts: small loop devices that it can fill, and ramfs.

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

/// The file system of a [`Disk`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum FileSystem {
    /// ext4 without reserved blocks.
    Ext4,
    /// btrfs. Use 1 GiB: a much smaller one runs out of space for metadata when it is filled.
    Btrfs,
    /// XFS with reflinks. Needs 300 MiB.
    Xfs,
    /// XFS on a device with sectors of 16 KiB. Needs 300 MiB and Linux 6.15.
    LargeSectors,
}

/// The released subset of [`FileSystem`].
#[derive(Clone, Copy, Debug)]
pub enum Format {
    /// [`FileSystem::Ext4`].
    Ext4,
    /// [`FileSystem::Btrfs`].
    Btrfs,
    /// [`FileSystem::LargeSectors`].
    LargeSectors,
}

/// A mounted file system, unmounted on drop.
#[derive(Debug)]
pub struct Disk {
    point: PathBuf,
    bytes: u64,
}

impl Disk {
    /// Creates and mounts an ext4 disk. Fails without root.
    pub fn mount(directory: &Path, name: &str, bytes: u64) -> Result<Self, String> {
        Self::mount_as(FileSystem::Ext4, directory, name, bytes)
    }

    /// Calls [`Disk::create`] with the file system of a [`Format`].
    pub fn formatted(format: Format, directory: &Path, bytes: u64) -> Option<Self> {
        let file_system = match format {
            Format::Ext4 => FileSystem::Ext4,
            Format::Btrfs => FileSystem::Btrfs,
            Format::LargeSectors => FileSystem::LargeSectors,
        };
        Self::create(file_system, directory, bytes)
    }

    /// Creates and mounts a disk with this file system, or [skips](crate::skip).
    pub fn create(format: FileSystem, directory: &Path, bytes: u64) -> Option<Self> {
        let skip = |error| crate::skip(format!("cannot mount a disk ({format:?}): {error}"));
        Self::mount_as(format, directory, "disk", bytes).map_err(skip).ok()
    }

    /// Mounts a ramfs, which has no direct I/O and cannot be filled, or [skips](crate::skip).
    pub fn ramfs(point: &Path) -> Option<Self> {
        let skip = |error| crate::skip(format!("cannot mount a ramfs: {error}"));
        try_run(Command::new("mount").args(["-t", "ramfs", "none"]).arg(point))
            .map_err(skip)
            .ok()?;
        Some(Self { point: point.to_owned(), bytes: 0 })
    }

    fn mount_as(
        format: FileSystem,
        directory: &Path,
        name: &str,
        bytes: u64,
    ) -> Result<Self, String> {
        let (image, point) = (directory.join(format!("{name}.image")), directory.join(name));
        File::create(&image).unwrap().set_len(bytes).unwrap();
        fs::create_dir(&point).unwrap();
        let (mkfs, options, sector_bytes) = match format {
            FileSystem::Ext4 => ("/sbin/mkfs.ext4", "-q -F -m 0", "512"),
            FileSystem::Btrfs => ("/sbin/mkfs.btrfs", "-q", "512"),
            FileSystem::Xfs => ("/sbin/mkfs.xfs", "-q -m reflink=1", "512"),
            FileSystem::LargeSectors => ("/sbin/mkfs.xfs", "-q -b size=16k -s size=16k", "16384"),
        };
        try_run(Command::new(mkfs).args(options.split(' ')).arg(&image))?;
        let attach = ["--find", "--show", "--sector-size", sector_bytes];
        let device = try_run(Command::new("/sbin/losetup").args(attach).arg(&image))?;
        let mounted = try_run(Command::new("mount").arg(device.trim()).arg(&point));
        // The kernel detaches a mounted device when it is unmounted.
        try_run(Command::new("/sbin/losetup").args(["--detach", device.trim()]))?;
        mounted?;
        Ok(Self { point, bytes })
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.point
    }

    /// Makes a reflink copy of a directory on this disk, with which its files share their blocks.
    pub fn share(&self, directory: &str) {
        let arguments = ["-r", "--reflink=always", directory, "copy"];
        // A running node may rename a file meanwhile.
        crate::wait::wait_for("a reflink copy is made", || {
            try_run(Command::new("cp").args(arguments).current_dir(&self.point)).is_ok()
        });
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
