//! A file that reaches the disk while it grows, so that no flush has much to do.
//!
//! A flush of hundreds of megabytes at once would fill the queue of the disk, and every write of
//! the log would wait behind it.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;

/// So much is in memory only at most, in bytes.
pub(crate) const UNWRITTEN_MAX: u64 = 256 << 10;

/// A new file, written from its beginning to its end.
#[derive(Debug)]
pub(crate) struct WritebackFile {
    file: File,
    bytes: u64,
    /// Up to where it was handed to the disk.
    written: u64,
}

impl WritebackFile {
    pub(crate) const fn new(file: File) -> Self {
        Self { file, bytes: 0, written: 0 }
    }

    /// The file itself, to be flushed: what is not on its way yet, and what the system knows of it.
    pub(crate) const fn file(&self) -> &File {
        &self.file
    }

    /// How long it is.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Has the disk take what it has not, and waits for it.
    fn write_out(&mut self) -> io::Result<()> {
        let whole = libc::SYNC_FILE_RANGE_WAIT_BEFORE
            | libc::SYNC_FILE_RANGE_WRITE
            | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        let (from, bytes) = (self.written as i64, (self.bytes - self.written) as i64);
        // SAFETY: the descriptor is open as long as the file is borrowed; no memory is involved.
        if unsafe { libc::sync_file_range(self.file.as_raw_fd(), from, bytes, whole) } != 0 {
            // A write that failed may not be told of again by the flush at the end.
            return Err(io::Error::last_os_error());
        }
        self.written = self.bytes;
        Ok(())
    }
}

impl Write for WritebackFile {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let written = self.file.write(data)?;
        self.bytes += written as u64;
        if self.bytes - self.written >= UNWRITTEN_MAX {
            self.write_out()?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn never_is_much_of_it_in_memory_only() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("x");
        let mut writeback = WritebackFile::new(File::create(&path).unwrap());
        let mut expected = Vec::new();
        for (number, bytes) in [1, 100_000, 300_000, 0, 250_000, 600_000].into_iter().enumerate() {
            let part = vec![number as u8; bytes];
            writeback.write_all(&part).unwrap();
            expected.extend_from_slice(&part);
            assert_eq!(writeback.bytes(), expected.len() as u64);
            assert!(writeback.bytes() - writeback.written < UNWRITTEN_MAX);
        }
        assert!(std::fs::read(path).unwrap() == expected);
    }
}
