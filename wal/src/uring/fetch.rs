//! Reads uncached entries through the WAL's ring.

use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use io_uring::{SubmissionQueue, opcode, types};
use raft_core::{GroupId, Index, StorageError};

use super::Wal;
use crate::disk::Access;
use crate::fetch::Read;
use crate::reader::LogReader;

/// The bit of `user_data`, below the tag, that marks a read.
const READ: u64 = 1 << 55;

impl Wal {
    /// Requests an asynchronous read of entries that [`LogReader::try_entries`] did not find in
    /// memory. Reads from `from` towards `to`: at least one entry, limited by `bytes_max` and an
    /// internal cap. It starts on the next [`Wal::submit`]; [`Wal::take_fetched`] reports
    /// completion.
    pub fn fetch(&mut self, group: GroupId, from: Index, to: Index, bytes_max: u64) {
        self.fetching.request(group, from, to, bytes_max);
    }

    /// Returns a group whose [`Wal::fetch`] has finished. The entries stay cached at least until
    /// the next [`Wal::submit`], and after that until the space is needed.
    pub fn take_fetched(&mut self) -> Option<GroupId> {
        self.fetching.take_ready()
    }

    /// Pushes the reads that can start now, and returns their number.
    pub(super) fn start_reads(&mut self, sq: &mut SubmissionQueue<'_>) -> usize {
        if !self.fetching.has_work() {
            return 0;
        }
        let tag = u64::from(self.tag) << 56;
        let (log, mut cache) = (self.shared.log.borrow(), self.shared.fetched.borrow_mut());
        self.fetching.admit(&log, &mut cache);
        self.fetching.start(&mut cache, &mut |read: Read<'_>| {
            let fd = types::Fd(read.file.as_raw_fd());
            let entry = opcode::Read::new(fd, read.bytes.as_mut_ptr(), read.bytes.len() as u32);
            let entry = entry.offset(read.offset).build().user_data(tag | READ | read.id);
            // SAFETY: the in-flight read owns the heap buffer and the file until it completes. A
            // WAL dropped earlier leaks both.
            unsafe { sq.push(&entry) }.is_ok()
        })
    }

    /// Executes the pending reads on the calling thread, for the blocking backend.
    pub(super) fn read_now(&mut self) {
        let (log, mut cache) = (self.shared.log.borrow(), self.shared.fetched.borrow_mut());
        let mut done = Vec::new();
        self.fetching.admit(&log, &mut cache);
        loop {
            let started = self.fetching.start(&mut cache, &mut |read: Read<'_>| {
                let result = read.file.read_exact_at(read.bytes, read.offset);
                done.push((read.id, result.map_or(-libc::EIO, |()| read.bytes.len() as i32)));
                true
            });
            for (id, result) in done.drain(..) {
                self.fetching.complete(id, result, &mut cache);
            }
            if started == 0 {
                return;
            }
        }
    }

    /// Processes the completion of a read. Returns false for any other completion.
    pub(super) fn complete_read(&mut self, user_data: u64, result: i32) -> bool {
        if user_data & READ == 0 {
            return false;
        }
        let mut cache = self.shared.fetched.borrow_mut();
        self.fetching.complete(user_data & (READ - 1), result, &mut cache);
        true
    }

    /// Advances compaction by copying some live entries. Uncached entries wait until they have been
    /// fetched.
    pub(super) fn relocate(&mut self) {
        let shared = std::rc::Rc::clone(&self.shared);
        let mut log = shared.log.borrow_mut();
        if self.fetching.is_fetching_places() {
            return;
        }
        if !log.is_relocating() {
            self.relocations.clear();
            return self.fetching.drop_places(&mut shared.fetched.borrow_mut());
        }
        // After a fetch, the first entry is copied even if that blocks, which guarantees progress.
        let mut at_once = !self.relocations.is_empty();
        if !at_once {
            log.relocations(&mut self.relocations);
        }
        let reader = LogReader::new(std::rc::Rc::clone(&self.shared));
        let buffered = self.access == Access::Buffered;
        self.relocations.retain(|what| {
            let wait = !buffered && !std::mem::take(&mut at_once);
            let read = if wait { LogReader::try_read } else { LogReader::read };
            match read(&reader, &log, what.group, what.id, what.place) {
                Ok(entry) => log.relocate(what, &entry),
                Err(StorageError::Pending) => return true,
                // A corrupt entry stays in place and pins its segment. Its readers get the error.
                Err(_) => {}
            }
            false
        });
        self.fetching.drop_places(&mut shared.fetched.borrow_mut());
        if !self.relocations.is_empty() {
            let places: Vec<_> = self.relocations.iter().map(|what| what.place).collect();
            self.fetching.places(&log, &shared.fetched.borrow(), &places);
        }
    }
}
