//! Reads of cold entries on the ring of the log.

use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use io_uring::{SubmissionQueue, opcode, types};
use raft_core::{GroupId, Index, StorageError};

use super::Wal;
use crate::disk::Access;
use crate::fetch::Read;
use crate::reader::LogReader;

/// The bit of `user_data` below the tag that tells a read from a write.
const READ: u64 = 1 << 55;

impl Wal {
    /// Requests an asynchronous read of entries that [`LogReader::try_entries`] did not find in
    /// memory. Reads from `from` towards `to`: at least one entry, limited by `bytes_max` and an
    /// internal cap. It starts on the next [`Wal::submit`]; [`Wal::take_fetched`] reports
    /// completion.
    pub fn fetch(&mut self, group: GroupId, from: Index, to: Index, bytes_max: u64) {
        self.fetching.wish(group, from, to, bytes_max);
    }

    /// Returns a group whose [`Wal::fetch`] has finished. The entries stay cached at least until
    /// the next [`Wal::submit`], and after that until the space is needed.
    pub fn take_fetched(&mut self) -> Option<GroupId> {
        self.fetching.take_ready()
    }

    /// Pushes the reads that may start now; returns how many.
    pub(super) fn start_reads(&mut self, sq: &mut SubmissionQueue<'_>) -> usize {
        let tag = u64::from(self.tag) << 56;
        let (log, mut held) = (self.shared.log.borrow(), self.shared.fetched.borrow_mut());
        self.fetching.admit(&log, &mut held);
        self.fetching.start(&mut held, &mut |read: Read<'_>| {
            let fd = types::Fd(read.file.as_raw_fd());
            let entry = opcode::Read::new(fd, read.bytes.as_mut_ptr(), read.bytes.len() as u32);
            let entry = entry.offset(read.offset).build().user_data(tag | READ | read.id);
            // SAFETY: the heap memory and the file stay with the flight of this read until it
            // completes; a log dropped before that leaks both.
            unsafe { sq.push(&entry) }.is_ok()
        })
    }

    /// Where there is no ring the thread reads by itself, as it writes.
    pub(super) fn read_now(&mut self) {
        let (log, mut held) = (self.shared.log.borrow(), self.shared.fetched.borrow_mut());
        let mut done = Vec::new();
        self.fetching.admit(&log, &mut held);
        loop {
            let started = self.fetching.start(&mut held, &mut |read: Read<'_>| {
                let result = read.file.read_exact_at(read.bytes, read.offset);
                done.push((read.id, result.map_or(-libc::EIO, |()| read.bytes.len() as i32)));
                true
            });
            for (id, result) in done.drain(..) {
                self.fetching.complete(id, result, &mut held);
            }
            if started == 0 {
                return;
            }
        }
    }

    /// Takes the end of a read; whether it was one.
    pub(super) fn complete_read(&mut self, user_data: u64, result: i32) -> bool {
        if user_data & READ == 0 {
            return false;
        }
        let mut held = self.shared.fetched.borrow_mut();
        self.fetching.complete(user_data & (READ - 1), result, &mut held);
        true
    }

    /// Copies living entries out of mostly dead segments, some at a time. Those that are cold wait
    /// until they are read.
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
        // The first of those that were waited for is copied in any case: so this ends.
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
                // A damaged one stays where it is, and with it the segment: who reads it is told.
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
