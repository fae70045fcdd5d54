//! A file system whose writes can be made to hang or to be slow.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

const SCRIPT: &str = include_str!("hanging_disk.sh");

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
        shell.args(["-c", SCRIPT, "disk"]).arg(directory);
        shell.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut disk = Self(shell.spawn().unwrap_or_else(|error| panic!("sh: {error}")));
        if !disk.finish_step() {
            crate::skip("cannot mount and freeze a file system");
            return None;
        }
        Some(disk)
    }

    /// Makes every write wait until the disk recovers or is dropped.
    ///
    /// # Panics
    /// If the file system cannot be frozen.
    pub fn hang(&mut self) {
        self.inject("hang");
    }

    /// Makes every write wait for up to 200 ms, until the disk recovers or is dropped.
    ///
    /// # Panics
    /// If the file system cannot be frozen.
    pub fn slow_down(&mut self) {
        self.inject("slow");
    }

    /// Ends the current fault.
    ///
    /// # Panics
    /// If the shell has ended.
    pub fn recover(&mut self) {
        self.inject("");
    }

    fn inject(&mut self, fault: &str) {
        let is_sent = self.0.stdin.as_mut().is_some_and(|input| writeln!(input, "{fault}").is_ok());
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
