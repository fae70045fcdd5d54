//! Detects kernels and file systems on which synced writes may be lost, or a full disk may
//! stop the WAL.

use std::fmt;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::file_system::{BTRFS_MAGIC, magic, oversized_alignment};

/// File system types from `statfs(2)`.
const TMPFS_MAGIC: u32 = 0x0102_1994;
const RAMFS_MAGIC: u32 = 0x8584_58f6;
/// The file systems that never overwrite a block in place.
const COPY_ON_WRITE: [(u32, &str); 3] =
    [(0x2fc1_2fc1, "ZFS"), (0xca45_1a4e, "bcachefs"), (0x3434, "NILFS")];
/// The inode number of the root of every btrfs subvolume.
const SUBVOLUME_INODE: u64 = 256;

/// A reason why synced writes may be lost, or why a full disk may block the WAL. Its text includes
/// the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Hazard {
    /// The directory is on tmpfs or ramfs.
    InMemory,
    /// The directory is on ext4 with the `fast_commit` feature.
    FastCommit,
    /// This kernel version writes direct I/O on ext4 at the wrong offset.
    Kernel(String),
    /// The device has sectors of this many bytes, more than a WAL block.
    LargeSectors(u32),
    /// The named file system needs free space even to overwrite a block.
    CopyOnWrite(&'static str),
    /// The directory is a part of a btrfs subvolume, whose snapshots would make it copy-on-write.
    SharedSubvolume,
}

impl fmt::Display for Hazard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InMemory => f.write_str(
                "the data directory is on an in-memory file system (tmpfs or ramfs) and is not \
                 durable; put it on a local ext4 or XFS disk",
            ),
            Self::FastCommit => f.write_str(
                "ext4 fast_commit is enabled and is known to lose synced data; disable it with \
                 `tune2fs -O ^fast_commit`",
            ),
            Self::Kernel(version) => write!(
                f,
                "this kernel ({version}) is known to corrupt direct writes on ext4; upgrade it"
            ),
            Self::LargeSectors(bytes) => write!(
                f,
                "the disk has sectors of {bytes} bytes, so each WAL write is slow and rewrites a \
                 sector with synced data, which is lost if a power failure tears that sector; use \
                 a disk with sectors of at most 4096 bytes"
            ),
            Self::CopyOnWrite(name) => write!(
                f,
                "{name} cannot reserve space for the WAL, so a node may not restart on a full \
                 disk; put the data directory on ext4 or XFS, or keep other files from filling its \
                 disk"
            ),
            Self::SharedSubvolume => f.write_str(
                "after a btrfs snapshot of the data directory, a node may not restart on a full \
                 disk; create the directory with `btrfs subvolume create`, and take no snapshots \
                 of it",
            ),
        }
    }
}

/// Returns the known hazards for a WAL in `dir`. Call it after syncing a new file there: only its
/// commits reveal `fast_commit` to an unprivileged process.
#[must_use]
pub fn hazards(dir: &Path) -> Vec<Hazard> {
    let kernel = |name| fs::read_to_string(format!("/proc/sys/kernel/{name}")).unwrap_or_default();
    let found = [
        File::open(dir).ok().and_then(|dir| of_type(magic(&dir)?, dir.metadata().ok()?.ino())),
        sector_bytes(dir).map(Hazard::LargeSectors),
        fast_commit_info(dir).filter(|info| counts_commits(info)).map(|_| Hazard::FastCommit),
        faulty_kernel(&kernel("osrelease"), &kernel("version")).map(Hazard::Kernel),
    ];
    found.into_iter().flatten().collect()
}

/// Returns the hazard of a directory with this inode number on a file system of this type.
fn of_type(magic: u32, inode: u64) -> Option<Hazard> {
    match magic {
        TMPFS_MAGIC | RAMFS_MAGIC => Some(Hazard::InMemory),
        BTRFS_MAGIC => (inode != SUBVOLUME_INODE).then_some(Hazard::SharedSubvolume),
        _ => COPY_ON_WRITE.iter().find(|it| it.0 == magic).map(|it| Hazard::CopyOnWrite(it.1)),
    }
}

/// Returns the sector size if it exceeds a WAL block. Only a regular file reports it.
fn sector_bytes(dir: &Path) -> Option<u32> {
    let is_file = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_file());
    let mut files = fs::read_dir(dir).ok()?.flatten().filter(is_file);
    oversized_alignment(&files.find_map(|entry| File::open(entry.path()).ok())?)
}

/// Returns the fast commit statistics of the file system of `dir`, if it is ext4. The feature is in
/// the superblock and does not appear among the mount options.
fn fast_commit_info(dir: &Path) -> Option<String> {
    let device = fs::metadata(dir).ok()?.dev();
    let (major, minor) = (libc::major(device), libc::minor(device));
    let device = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    fs::read_to_string(Path::new("/proc/fs/ext4").join(device.file_name()?).join("fc_info")).ok()
}

/// Without the feature, both counts stay zero.
fn counts_commits(info: &str) -> bool {
    let mut counts = info.lines().filter_map(|line| line.split_once(' '));
    counts.any(|(count, name)| matches!(name, "commits" | "ineligible") && count != "0")
}

/// Returns the upstream version if it is 6.1.64 or 6.1.65. Debian's release is `6.1.0-NN`, and the
/// upstream version is in the build text.
fn faulty_kernel(release: &str, build: &str) -> Option<String> {
    let upstream = build.split_once(" Debian ").map_or(release, |(_, package)| package);
    let number = upstream.split(|c: char| !c.is_ascii_digit() && c != '.').next()?;
    let number = Vec::from_iter(number.split('.').take(3)).join(".");
    matches!(&*number, "6.1.64" | "6.1.65").then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faulty_kernels_are_known_under_their_distribution_names() {
        let debian = |package| format!("#1 SMP PREEMPT_DYNAMIC Debian {package} (2023-11-30)\n");
        assert_eq!(faulty_kernel("6.1.0-14-amd64\n", &debian("6.1.64-1")).unwrap(), "6.1.64");
        assert_eq!(faulty_kernel("6.1.0-15-amd64\n", &debian("6.1.66-1")), None);
        for release in ["6.1.64\n", "6.1.65-1-lts", "6.1.64+", "6.1.65_1", "6.1.64.1"] {
            assert!(faulty_kernel(release, "#1 SMP").is_some(), "{release}");
        }
        for release in ["6.1.66", "6.1.6", "6.1.640", "6.6.64", ""] {
            assert_eq!(faulty_kernel(release, "#1 SMP"), None, "{release}");
        }
    }

    #[test]
    fn file_systems_that_cannot_reserve_space_are_named() {
        assert_eq!(of_type(0x2fc1_2fc1, 2), Some(Hazard::CopyOnWrite("ZFS")));
        assert_eq!(of_type(BTRFS_MAGIC, 257), Some(Hazard::SharedSubvolume));
        assert_eq!(of_type(BTRFS_MAGIC, SUBVOLUME_INODE), None);
        assert_eq!(of_type(libc::EXT4_SUPER_MAGIC as u32, 257), None);
    }

    #[test]
    fn any_attempt_at_a_fast_commit_reveals_the_feature() {
        let info =
            |fast, full| format!("fc stats:\n{fast} commits\n{full} ineligible\n0 numblks\n");
        assert!(counts_commits(&info(3, 0)) && counts_commits(&info(0, 10)));
        assert!(!counts_commits(&info(0, 0)));
    }
}
