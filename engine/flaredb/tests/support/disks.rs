//! Small disks of their own: a file system in a file for each node, which can be filled up.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// How large the disk of a node is, in bytes: a few times what the nodes of a test need.
const BYTES: u64 = 192 << 20;

/// The disks of three nodes, numbered from 1.
#[derive(Debug)]
pub(crate) struct Disks(Vec<Disk>);

impl Disks {
    /// Makes and mounts the disks; says why if that cannot be done here.
    pub(crate) fn mount(folder: &Path) -> Option<Self> {
        let disks = (1..=3).map(|node| Disk::mount(folder, &format!("disk-{node}"), BYTES));
        match disks.collect() {
            Ok(disks) => Some(Self(disks)),
            Err(why) => {
                test_support::skip(format!("cannot mount small disks: {why}"));
                None
            }
        }
    }

    /// Where a node keeps its data.
    pub(crate) fn data(&self, node: usize) -> PathBuf {
        self.of(node).path().join("data")
    }

    /// The disk of a node.
    pub(crate) fn of(&self, node: usize) -> &Disk {
        &self.0[node - 1]
    }
}

/// A file system in a file; unmounted at the end.
#[derive(Debug)]
pub(crate) struct Disk {
    point: PathBuf,
    bytes: u64,
}

impl Disk {
    /// Makes and mounts a disk of so many bytes; only root may.
    ///
    /// # Errors
    /// What could not be done.
    pub(crate) fn mount(folder: &Path, name: &str, bytes: u64) -> Result<Self, String> {
        let (image, point) = (folder.join(format!("{name}.image")), folder.join(name));
        File::create(&image).unwrap().set_len(bytes).unwrap();
        fs::create_dir(&point).unwrap();
        run(Command::new("/sbin/mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&point))?;
        Ok(Self { point, bytes })
    }

    /// Where it is mounted.
    pub(crate) fn path(&self) -> &Path {
        &self.point
    }

    /// Takes all the space that is left.
    pub(crate) fn fill(&self) {
        let ballast = File::create(self.ballast()).unwrap();
        let mut piece = self.bytes as libc::off_t;
        let mut end = 0;
        while piece >= 4096 {
            // SAFETY: a plain system call on a file that is open.
            let taken = unsafe { libc::fallocate(ballast.as_raw_fd(), 0, end, piece) } == 0;
            if taken {
                end += piece;
            } else {
                piece /= 2;
            }
        }
    }

    /// Gives the space back.
    pub(crate) fn empty(&self) {
        fs::remove_file(self.ballast()).unwrap();
    }

    fn ballast(&self) -> PathBuf {
        self.point.join("ballast")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Lazily, as a node may still be ending.
        let _ = Command::new("umount").arg("-l").arg(&self.point).status();
    }
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    let failed = || format!("{command:?}: {}", said.trim());
    output.status.success().then_some(()).ok_or_else(failed)
}
