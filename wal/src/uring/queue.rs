//! The submission interface for WAL writes, implemented here for io_uring and in
//! [`crate::blocking`] for blocking I/O.

use std::fs::File;
use std::os::fd::AsRawFd;

use io_uring::{SubmissionQueue, opcode, types};

/// A write to submit. Its bytes are in the header block or an arena slab. Neither is moved, freed
/// or modified before the write completes: a slab with unfinished batches is never reused, the
/// header block is reused only when nothing is in flight, and dropping the WAL with operations in
/// flight leaks both. The file stays open, because the active segment is closed only once all
/// writes to it are durable. The file `NEWEST` and its block are kept the same way.
pub(crate) struct Write<'a> {
    /// Identifies the write in its completion.
    pub(crate) user_data: u64,
    pub(crate) file: &'a File,
    pub(crate) bytes: &'a [u8],
    /// The file offset, in bytes.
    pub(crate) offset: u64,
    /// The index of the registered file, if any. `buffer` is that of the registered buffer.
    pub(crate) place: Option<u32>,
    pub(crate) buffer: Option<u16>,
}

/// Accepts the writes of a WAL. Each one must eventually be completed.
pub(crate) trait Queue {
    /// Returns whether one more operation fits.
    fn has_room(&mut self) -> bool;

    /// Queues a write. Returns false if it is rejected, which is fatal if there was room.
    fn push(&mut self, write: &Write<'_>) -> bool;

    /// Queues a flush, which makes earlier completed writes to `file` durable. Returns as
    /// [`Queue::push`] does.
    fn flush(&mut self, user_data: u64, file: &File) -> bool;
}

impl Queue for SubmissionQueue<'_> {
    fn has_room(&mut self) -> bool {
        !self.is_full()
    }

    fn push(&mut self, write: &Write<'_>) -> bool {
        // A batch is never larger than a segment.
        let (bytes, len) = (write.bytes.as_ptr(), write.bytes.len() as u32);
        let (fd, place) = (types::Fd(write.file.as_raw_fd()), write.place.map(types::Fixed));
        let entry = match (place, write.buffer) {
            (None, None) => opcode::Write::new(fd, bytes, len).offset(write.offset).build(),
            (Some(file), None) => opcode::Write::new(file, bytes, len).offset(write.offset).build(),
            (None, Some(buffer)) => {
                opcode::WriteFixed::new(fd, bytes, len, buffer).offset(write.offset).build()
            }
            (Some(file), Some(buffer)) => {
                opcode::WriteFixed::new(file, bytes, len, buffer).offset(write.offset).build()
            }
        };
        let entry = entry.user_data(write.user_data);
        // SAFETY: the bytes and the file stay valid until this write completes; see [`Write`].
        unsafe { SubmissionQueue::push(self, &entry) }.is_ok()
    }

    fn flush(&mut self, user_data: u64, file: &File) -> bool {
        // Do not use the registered file. A kernel worker runs the flush, and could look it up only
        // while the ring's own thread is outside the kernel.
        let fsync = opcode::Fsync::new(types::Fd(file.as_raw_fd()));
        let entry = fsync.flags(types::FsyncFlags::DATASYNC).build().user_data(user_data);
        // SAFETY: the operation accesses no user memory. The file stays open until it completes,
        // because the active segment is closed only when nothing is in flight on it.
        unsafe { SubmissionQueue::push(self, &entry) }.is_ok()
    }
}
