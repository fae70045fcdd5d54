//! A file that is written back to disk as it grows, which keeps the final sync short.
//!
//! Syncing hundreds of megabytes at once would fill the disk's queue and delay WAL writes.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;

use super::pace::Urgency;

/// Dirty bytes that trigger a writeback.
pub(crate) const UNWRITTEN_MAX: u64 = 256 << 10;
/// The same for an urgent snapshot. Each writeback waits behind the WAL's writes, so small ones get
/// little of a busy disk.
const URGENT_UNWRITTEN_MAX: u64 = 4 << 20;

/// A new file that is written sequentially.
#[derive(Debug)]
pub(crate) struct WritebackFile {
    file: File,
    bytes: u64,
    /// The offset up to which data was written back.
    written: u64,
    urgency: Urgency,
}

impl WritebackFile {
    pub(super) const fn new(file: File, urgency: Urgency) -> Self {
        Self { file, bytes: 0, written: 0, urgency }
    }

    /// Returns the file, for the final sync of its remaining data and metadata.
    pub(crate) const fn file(&self) -> &File {
        &self.file
    }

    /// Returns the file's length.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Writes back the dirty range and waits for it.
    fn write_out(&mut self) -> io::Result<()> {
        let whole = libc::SYNC_FILE_RANGE_WAIT_BEFORE
            | libc::SYNC_FILE_RANGE_WRITE
            | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        let (from, bytes) = (self.written as i64, (self.bytes - self.written) as i64);
        // SAFETY: the descriptor is open as long as the file is borrowed; no memory is involved.
        if unsafe { libc::sync_file_range(self.file.as_raw_fd(), from, bytes, whole) } != 0 {
            // The final sync may not report this error again.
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
        let limit = if self.urgency.is_urgent() { URGENT_UNWRITTEN_MAX } else { UNWRITTEN_MAX };
        if self.bytes - self.written >= limit {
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
        let mut writeback = WritebackFile::new(File::create(&path).unwrap(), Urgency::default());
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

    #[test]
    fn an_urgent_file_is_written_back_in_larger_parts() {
        let urgency = Urgency::default();
        let mut writeback = WritebackFile::new(tempfile::tempfile().unwrap(), urgency.clone());
        let written_mib = [true, true, true, true, true, false].map(|is_urgent| {
            urgency.set(is_urgent);
            writeback.write_all(&vec![0; 1 << 20]).unwrap();
            writeback.written >> 20
        });
        assert_eq!(written_mib, [0, 0, 0, 4, 4, 6]);
    }
}
