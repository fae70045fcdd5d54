//! Updates the file `NEWEST` after each segment switch.

use std::io;
use std::path::Path;

use super::{Queue, Wal, Write, is_full};
use crate::disk::{Access, io_error};
use crate::error::{OpenError, WalError};
use crate::log::Log;
use crate::newest::NewestFile;
use crate::op::SegmentId;
use crate::record::BLOCK_BYTES;

/// The bit of `user_data` that marks the write of the file.
const NEWEST: u64 = 1 << 53;

/// The file of an open WAL, and the segment whose record is in flight.
pub(super) struct Newest {
    file: NewestFile,
    writing: Option<SegmentId>,
}

impl Newest {
    /// Records the recovered tail of `log`, which from then on waits for the record of each new
    /// segment. Returns `None` if the disk has no room for the file: a full disk must still open.
    pub(super) fn open(
        dir: &Path,
        access: Access,
        log: &mut Log,
    ) -> Result<Option<Self>, OpenError> {
        let segment = log.writer().tail().segment;
        match NewestFile::create(dir, segment, access) {
            Ok(file) => {
                log.newest_recorded(segment);
                Ok(Some(Self { file, writing: None }))
            }
            Err(error) if is_full(&error) => Ok(None),
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                Err(OpenError::NoDirectIo { dir: dir.to_owned() })
            }
            Err(error) => Err(io_error("write the file NEWEST in", dir, error)),
        }
    }

    pub(super) const fn is_writing(&self) -> bool {
        self.writing.is_some()
    }
}

impl Wal {
    /// Whether the next [`Wal::submit`] starts a write of the file.
    pub(super) fn is_newest_due(&self) -> bool {
        self.newest.as_ref().is_some_and(|newest| !newest.is_writing())
            && self.shared.log.borrow().writer().unrecorded_segment().is_some()
    }

    /// Pushes the write of the file if it is due, and returns the number of writes pushed.
    pub(super) fn start_newest(&mut self, queue: &mut dyn Queue) -> usize {
        let Some(newest) = self.newest.as_mut().filter(|n| !n.is_writing()) else { return 0 };
        let due = self.shared.log.borrow().writer().unrecorded_segment();
        let Some(segment) = due.filter(|_| queue.has_room()) else { return 0 };
        let (file, bytes) = newest.file.prepare(segment);
        let user_data = u64::from(self.tag) << 56 | NEWEST;
        if !queue.push(&Write { user_data, file, bytes, offset: 0, place: None, buffer: None }) {
            return 0;
        }
        newest.writing = Some(segment);
        1
    }

    /// Processes the completion of that write. Returns false for any other completion.
    pub(super) fn complete_newest(&mut self, user_data: u64, result: i32) -> bool {
        if user_data & NEWEST == 0 {
            return false;
        }
        if let Some(segment) = self.newest.as_mut().and_then(|newest| newest.writing.take()) {
            let os_error = if result < 0 { -result } else { libc::EIO };
            self.end_newest(segment, (result != BLOCK_BYTES as i32).then_some(os_error));
        }
        true
    }

    /// Writes the file on the calling thread if it is due, for the blocking backend.
    pub(super) fn write_newest(&mut self) {
        let due = self.shared.log.borrow().writer().unrecorded_segment();
        if let Some((segment, newest)) = due.zip(self.newest.as_mut()) {
            let error = newest.file.record(segment).err();
            self.end_newest(segment, error.map(|error| error.raw_os_error().unwrap_or(libc::EIO)));
        }
    }

    fn end_newest(&self, segment: SegmentId, os_error: Option<i32>) {
        let mut log = self.shared.log.borrow_mut();
        // As in `Newest::open`, a full disk must not stop the WAL. The next segment tries again.
        match os_error.filter(|number| !is_full(&io::Error::from_raw_os_error(*number))) {
            None => log.newest_recorded(segment),
            Some(os_error) => log.writer_mut().poison(WalError::Newest { segment, os_error }),
        }
    }
}
