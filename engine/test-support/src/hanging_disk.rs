//! A file system whose writes can be made to hang.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Prints a line after each step. It cleans up when its input closes, even if the test is killed.
const SCRIPT: &str = r#"
    trap '' INT TERM PIPE
    PATH=$PATH:/sbin:/usr/sbin
    command -v fsfreeze >/dev/null && mkdir "$0" && truncate -s 1G "$0.image" &&
        mkfs.ext4 -qF "$0.image" >/dev/null && mount -o loop "$0.image" "$0" || exit
    rmdir "$0/lost+found"
    echo
    read -r _ && fsfreeze -f "$0" && { echo; read -r _; fsfreeze -u "$0"; }
    umount -l "$0"
"#;

/// Drop it before killing a process that uses it: a hanging write cannot be interrupted.
#[derive(Debug)]
pub struct HangingDisk(Child);

impl HangingDisk {
    /// Creates the directory and mounts an empty file system on it, or [skips](crate::skip).
    ///
    /// # Panics
    /// If there is no shell.
    #[must_use]
    pub fn mount(directory: &Path) -> Option<Self> {
        let mut shell = Command::new("sh");
        shell.args(["-c", SCRIPT]).arg(directory).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut disk = Self(shell.spawn().unwrap_or_else(|error| panic!("sh: {error}")));
        if !disk.finish_step() {
            crate::skip("cannot mount and freeze a file system");
            return None;
        }
        Some(disk)
    }

    /// Makes every write wait until the disk is dropped.
    ///
    /// # Panics
    /// If the file system cannot be frozen.
    pub fn hang(&mut self) {
        let is_sent = self.0.stdin.as_mut().is_some_and(|input| input.write_all(b"\n").is_ok());
        assert!(is_sent && self.finish_step(), "fsfreeze failed");
    }

    fn finish_step(&mut self) -> bool {
        self.0.stdout.as_mut().is_some_and(|output| output.read_exact(&mut [0]).is_ok())
    }
}

impl Drop for HangingDisk {
    fn drop(&mut self) {
        // This closes the input first.
        let _ = self.0.wait();
    }
}
