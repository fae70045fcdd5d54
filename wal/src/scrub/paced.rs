//! Reads files from the device at a bounded rate.

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use crate::arena::Blocks;
use crate::file_system::open_from_device;
use crate::record::BLOCK_BYTES;

/// The size of one read. It is small enough not to delay a WAL write noticeably.
const READ_BYTES: u64 = 256 << 10;

/// Limits the read rate. Its sleeps end early when the scrubber is dropped.
pub(super) struct Pacer {
    bytes_per_second: u64,
    stop: Receiver<()>,
    stopped: bool,
    bytes: u64,
}

impl Pacer {
    pub(super) const fn new(bytes_per_second: u64, stop: Receiver<()>) -> Self {
        Self { bytes_per_second, stop, stopped: false, bytes: 0 }
    }

    /// Sleeps for `duration`. Returns false as soon as the scrubber is dropped.
    pub(super) fn sleep(&mut self, duration: Duration) -> bool {
        self.stopped = self.stop.recv_timeout(duration) != Err(RecvTimeoutError::Timeout);
        !self.stopped
    }

    pub(super) const fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Returns the bytes read since the last call.
    pub(super) fn take_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.bytes)
    }

    /// Sleeps for as long as a read of `bytes` takes at the configured rate.
    fn pay(&mut self, bytes: usize) -> io::Result<()> {
        self.bytes += bytes as u64;
        let nanos = bytes.max(BLOCK_BYTES) as u64 * 1_000_000_000 / self.bytes_per_second;
        let running = self.sleep(Duration::from_nanos(nanos));
        if running { Ok(()) } else { Err(io::Error::other("the scrub has stopped")) }
    }
}

/// A file that is read sequentially, bypassing the page cache.
pub(super) struct PacedFile<'a> {
    file: File,
    pacer: &'a mut Pacer,
    buffer: Blocks,
    /// The part of `buffer` that has not been returned yet.
    unread: Range<usize>,
    /// The part of the file that has not been read yet.
    rest: Range<u64>,
}

impl<'a> PacedFile<'a> {
    /// Opens a file to read at most `bytes_max` bytes, which must be whole blocks or `u64::MAX`.
    pub(super) fn open(path: &Path, bytes_max: u64, pacer: &'a mut Pacer) -> io::Result<Self> {
        let file = open_from_device(path)?;
        let bytes = file.metadata()?.len().min(bytes_max);
        let buffer = Blocks::zeroed((bytes.min(READ_BYTES) as usize).next_multiple_of(BLOCK_BYTES));
        Ok(Self { file, pacer, buffer, unread: 0..0, rest: 0..bytes })
    }

    pub(super) fn inode(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.ino())
    }
}

impl Read for PacedFile<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() && !self.rest.is_empty() {
            let wanted = (self.rest.end - self.rest.start).min(READ_BYTES) as usize;
            let blocks = &mut self.buffer.bytes_mut()[..wanted.next_multiple_of(BLOCK_BYTES)];
            let read = self.file.read_at(blocks, self.rest.start)?;
            self.pacer.pay(read)?;
            self.unread = 0..read;
            self.rest.start += read as u64;
        }
        let read = (&self.buffer.bytes()[self.unread.clone()]).read(out)?;
        self.unread.start += read;
        Ok(read)
    }
}
