//! Registered files and buffers, which save each write a descriptor lookup and page pinning.
//!
//! This is only an optimization: files and buffers that are not registered, or not yet, use
//! ordinary writes.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use io_uring::{SubmissionQueue, Submitter, opcode};

use super::Wal;
use crate::op::SegmentId;

/// The bit of `user_data`, below the tag, that marks an update of the file table.
const UPDATE: u64 = 1 << 54;

/// The slots in the file table: for the active segment, the spares and files about to be removed.
const PLACES: usize = 8;

/// The state of a slot in the file table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Vacant,
    /// An update is in flight.
    Changing,
    Holds(SegmentId),
}

/// The ring's registered file table.
pub(super) struct Fixed {
    places: [Place; PLACES],
    /// The slot and new segment of the update in flight. The kernel may read `fd` until it
    /// completes.
    update: Option<(usize, Option<SegmentId>)>,
    fd: Box<i32>,
    /// Whether the files have changed since the table was last compared with them.
    pub(super) stale: bool,
}

/// The result of [`Wal::register`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registered {
    /// Whether a file table was registered.
    pub files: bool,
    /// Bytes of write buffers registered.
    pub buffer_bytes: usize,
    /// The errno if registration was incomplete; `ENOMEM` means the locked memory limit was hit.
    pub os_error: Option<i32>,
}

impl Fixed {
    fn new() -> Self {
        let (places, fd) = ([Place::Vacant; PLACES], Box::new(-1));
        Self { places, update: None, fd, stale: true }
    }

    /// Returns the slot in which a segment's file is registered.
    pub(super) fn place_of(&self, segment: SegmentId) -> Option<u32> {
        let at = self.places.iter().position(|place| *place == Place::Holds(segment))?;
        u32::try_from(at).ok()
    }

    /// Returns whether an update is in flight.
    pub(super) const fn is_changing(&self) -> bool {
        self.update.is_some()
    }

    /// Prepares the next update and returns its slot. Unregisters closed files before registering
    /// new ones.
    pub(super) fn next(&mut self, files: &VecDeque<(SegmentId, File)>) -> Option<usize> {
        let known = |segment| files.iter().find(|(id, _)| *id == segment);
        let gone = |place: &Place| matches!(place, Place::Holds(id) if known(*id).is_none());
        let (at, segment, fd) = if let Some(at) = self.places.iter().position(gone) {
            // A registered file would keep its disk space after removal.
            (at, None, -1)
        } else {
            let new = files.iter().find(|(id, _)| self.place_of(*id).is_none());
            let vacant = self.places.iter().position(|place| *place == Place::Vacant);
            let ((segment, file), at) = new.zip(vacant)?;
            (at, Some(*segment), file.as_raw_fd())
        };
        *self.fd = fd;
        self.places[at] = Place::Changing;
        self.update = Some((at, segment));
        Some(at)
    }

    fn ended(&mut self, result: i32) -> bool {
        let Some((at, segment)) = self.update.take() else { return true };
        self.places[at] = match segment {
            Some(segment) if result == 1 => Place::Holds(segment),
            _ => Place::Vacant,
        };
        result == 1
    }
}

impl Wal {
    /// Registers the WAL's files and up to `bytes_max` of write buffers with `ring`, within the
    /// locked memory limit. Call it once, before the first append, on a ring with no other
    /// registered files or buffers.
    ///
    /// Writes still work if registration fails.
    pub fn register(&mut self, ring: &Submitter<'_>, bytes_max: usize) -> Registered {
        let mut took = Registered::default();
        match ring.register_files_sparse(PLACES as u32) {
            Ok(()) => (took.files, self.fixed) = (true, Some(Fixed::new())),
            Err(error) => took.os_error = error.raw_os_error(),
        }
        let mut log = self.shared.log.borrow_mut();
        let mut slabs = log.writer_mut().arena_mut().slabs_within(bytes_max);
        while slabs > 0 {
            let memory = log.writer_mut().arena_mut().set_fixed(slabs);
            let bytes = |(at, len): &(*const u8, usize)| libc::iovec {
                iov_base: at.cast_mut().cast(),
                iov_len: *len,
            };
            let vectors: Vec<libc::iovec> = memory.iter().map(bytes).collect();
            // SAFETY: the arena keeps these slabs until it is dropped, and writes only to ranges
            // that no operation reads. No operation refers to them after that.
            match unsafe { ring.register_buffers(&vectors) } {
                Ok(()) => {
                    took.buffer_bytes = vectors.iter().map(|vector| vector.iov_len).sum();
                    break;
                }
                Err(error) => {
                    took.os_error = Some(error.raw_os_error().unwrap_or(libc::EIO));
                    log.writer_mut().arena_mut().set_fixed(0);
                    slabs = if error.kind() == io::ErrorKind::OutOfMemory { slabs / 2 } else { 0 };
                }
            }
        }
        took
    }

    /// Pushes the next file table update if one is due, and returns the number pushed.
    pub(super) fn start_update(&mut self, sq: &mut SubmissionQueue<'_>) -> usize {
        let tag = u64::from(self.tag) << 56;
        let Some(fixed) = self.fixed.as_mut().filter(|fixed| fixed.stale) else { return 0 };
        if fixed.is_changing() || sq.is_full() {
            return 0;
        }
        let Some(at) = fixed.next(&self.files) else {
            fixed.stale = false;
            return 0;
        };
        let entry = opcode::FilesUpdate::new(std::ptr::from_ref(&*fixed.fd), 1).offset(at as i32);
        let entry = entry.build().user_data(tag | UPDATE);
        // SAFETY: the descriptor is in a box that is not written until the update completes; a WAL
        // dropped earlier leaks it. Either the file stays open until then or the kernel reports an
        // error. Its table entry is closed only by a later update.
        if unsafe { sq.push(&entry) }.is_err() {
            fixed.ended(-libc::ENOBUFS);
            return 0;
        }
        1
    }

    /// Processes the completion of an update. Returns false for any other completion.
    pub(super) fn complete_update(&mut self, user_data: u64, result: i32) -> bool {
        if user_data & UPDATE == 0 {
            return false;
        }
        let worked = self.fixed.as_mut().is_none_or(|fixed| fixed.ended(result));
        if !worked {
            // Registration is only an optimization, so continue without it.
            self.fixed = None;
        }
        true
    }
}
