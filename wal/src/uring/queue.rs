//! Where the writes of a log go: into a ring here, elsewhere in [`crate::blocking`].

use std::fs::File;
use std::os::fd::AsRawFd;

use io_uring::{SubmissionQueue, opcode, types};

/// A durable write that is to start. Its bytes lie in the header block or in a slab of the arena.
/// Neither is moved, freed or written to before the write completes: a slab with unfinished batches
/// is never reused, the header block is used again only when nothing is in flight, and dropping
/// the log with operations in flight leaks both. The file stays open: the segment in use is dropped
/// only when all writes to it are durable. The file `NEWEST` and its block are kept the same way.
pub(crate) struct Write<'a> {
    /// What its completion carries.
    pub(crate) user_data: u64,
    pub(crate) file: &'a File,
    pub(crate) bytes: &'a [u8],
    /// Where in the file, in bytes.
    pub(crate) offset: u64,
    /// Where the ring knows the file and the memory, if it does.
    pub(crate) place: Option<u32>,
    pub(crate) buffer: Option<u16>,
}

/// What takes the writes of a log; it completes each of them, at any time.
pub(crate) trait Queue {
    /// Whether it takes one more.
    fn has_room(&mut self) -> bool;

    /// Takes a write; `false` when it does not, which is a failure if it had room.
    fn push(&mut self, write: &Write<'_>) -> bool;

    /// Takes a flush of a file: what was written before is durable when it completes. As
    /// [`Queue::push`].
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
        // SAFETY: bytes and file stay where they are until this write completes, see [`Write`].
        unsafe { SubmissionQueue::push(self, &entry) }.is_ok()
    }

    fn flush(&mut self, user_data: u64, file: &File) -> bool {
        // Not by its place in the ring's table: a thread of the kernel does this, and would look
        // there only when the thread of this ring is not in the kernel itself.
        let fsync = opcode::Fsync::new(types::Fd(file.as_raw_fd()));
        let entry = fsync.flags(types::FsyncFlags::DATASYNC).build().user_data(user_data);
        // SAFETY: the operation touches no memory of ours. The file stays open until it completes:
        // the segment in use is dropped only when nothing of it is in flight.
        unsafe { SubmissionQueue::push(self, &entry) }.is_ok()
    }
}
