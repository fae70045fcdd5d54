//! The segment files that are open for fetches.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{Advice, fadvise};

use crate::disk::{Access, path_of};
use crate::op::SegmentId;

const FILES_MAX: usize = 16;

/// The most recently opened files. A segment has one for each of buffered and direct reads.
pub(super) struct SegmentFiles {
    dir: PathBuf,
    access: Access,
    /// Each with its `open` flag, oldest first.
    open: VecDeque<((SegmentId, libc::c_int), Rc<File>)>,
}

impl SegmentFiles {
    pub(super) fn new(dir: &Path, access: Access) -> Self {
        Self { dir: dir.to_owned(), access, open: VecDeque::new() }
    }

    /// Returns the file of a segment. `direct` has no effect if the WAL uses buffered I/O.
    pub(super) fn open(&mut self, segment: SegmentId, direct: bool) -> io::Result<Rc<File>> {
        let flag = if direct { self.access.flag() } else { 0 };
        if let Some((_, file)) = self.open.iter().find(|(key, _)| *key == (segment, flag)) {
            return Ok(Rc::clone(file));
        }
        let path = path_of(&self.dir, segment);
        let file = Rc::new(OpenOptions::new().read(true).custom_flags(flag).open(path)?);
        // Disable read-ahead: a direct write to the following blocks may be in flight.
        let _ = fadvise(&*file, 0, None, Advice::Random);
        if self.open.len() >= FILES_MAX {
            self.open.pop_front();
        }
        self.open.push_back(((segment, flag), Rc::clone(&file)));
        Ok(file)
    }

    pub(super) fn close(&mut self, segment: SegmentId) {
        self.open.retain(|((open, _), _)| *open != segment);
    }
}
