//! The WAL directory: locking it, and opening and reading its files.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use memmap2::{Advice, Mmap};
use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock, fstatvfs};
use rustix::io::Errno;

use crate::arena::Blocks;
use crate::error::OpenError;
use crate::file_system::{open_direct, open_uncached};
use crate::isolate::{LostEntry, OnCorruption, recover_isolating};
use crate::newest;
use crate::op::{SegmentId, SyncMethod};
use crate::private;
use crate::record::{BLOCK_BYTES, whole_blocks};
use crate::recover::{Medium, Survey, recover};
use crate::salvage::{self, BadBlock};
use crate::uring::{HEADROOM_BYTES, ReadAhead};

/// How long to wait for a killed process to release the lock. The kernel tears down its ring, which
/// holds the files, after the process exits, and that can be slow on a busy machine.
const LOCK_WAIT: Duration = Duration::from_secs(2);

/// The maximum size of one read during recovery, in bytes.
const READ_BYTES: usize = 8 << 20;

/// The maximum number of files held open to be flushed together.
const FLUSH_FILES_MAX: usize = 64;

pub(crate) fn io_error(action: &'static str, path: &Path, source: io::Error) -> OpenError {
    OpenError::Io { action, path: path.to_owned(), source }
}

/// Makes the name of a file or directory durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync_dir(parent.unwrap_or(Path::new(".")))
}

/// Creates the directory and locks it until the returned file is closed.
pub(crate) fn lock(dir: &Path) -> Result<File, OpenError> {
    private::create_dir(dir).map_err(|error| io_error("create", dir, error))?;
    // An earlier process may have died between creating the directory and flushing its name.
    sync_parent(dir).map_err(|error| io_error("flush the parent of", dir, error))?;
    let path = dir.join("LOCK");
    let file = private::file_options().open(&path);
    lock_file(file.map_err(|error| io_error("create", &path, error))?, dir)
}

/// Locks the directory through its open `LOCK` file, until that file is closed.
pub(crate) fn lock_file(file: File, dir: &Path) -> Result<File, OpenError> {
    let until = Instant::now() + LOCK_WAIT;
    loop {
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(file),
            Err(Errno::INTR) => {}
            Err(Errno::WOULDBLOCK) if Instant::now() < until => {
                thread::sleep(Duration::from_millis(5));
            }
            Err(Errno::WOULDBLOCK) => return Err(OpenError::Locked { dir: dir.to_owned() }),
            Err(error) => return Err(io_error("lock", dir, error.into())),
        }
    }
}

/// Returns the available bytes on the file system of an open file or directory.
///
/// # Errors
/// The OS error from `fstatvfs`.
pub fn free_bytes(file: &File) -> io::Result<u64> {
    let found = fstatvfs(file)?;
    Ok(found.f_bavail.saturating_mul(found.f_frsize))
}

pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

pub(crate) fn path_of(dir: &Path, segment: SegmentId) -> PathBuf {
    dir.join(segment.to_string())
}

/// The I/O mode of segment files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Direct I/O; each write is durable on completion.
    Direct,
    /// Direct I/O; writes are durable once flushed.
    Flushed,
    /// Buffered I/O; writes are durable once flushed.
    Buffered,
}

impl Access {
    /// Returns the `open` flag for zero-filling or reading a file.
    pub(crate) const fn flag(self) -> libc::c_int {
        match self {
            Self::Direct | Self::Flushed => libc::O_DIRECT,
            Self::Buffered => 0,
        }
    }

    /// Opens a file for WAL writes.
    pub(crate) fn open(self, path: &Path) -> io::Result<File> {
        let sync = if self == Self::Direct { libc::O_DSYNC } else { 0 };
        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(self.flag() | sync).open(path)
    }

    /// Returns the direct I/O mode for a sync method.
    pub(crate) const fn direct(sync: SyncMethod) -> Self {
        match sync {
            SyncMethod::Dsync => Self::Direct,
            SyncMethod::Flush => Self::Flushed,
        }
    }

    /// Returns the sync method for the I/O-free writer. The blocking backend flushes before it
    /// reports a completion, so its writes count as `Dsync`.
    pub(crate) const fn sync(self) -> SyncMethod {
        match self {
            Self::Direct | Self::Buffered => SyncMethod::Dsync,
            Self::Flushed => SyncMethod::Flush,
        }
    }
}

/// Waits until no direct write to the file is in flight. The writes of a killed process can outlive
/// it. They must finish before anything is read, or they could change verified data, and they must
/// be flushed before their data is trusted.
///
/// Returns false if the file system cannot wait, in which case the file may still change.
fn drain_writes(file: &File) -> bool {
    // Allocates a block that already exists. File systems with direct I/O (ext4, xfs, f2fs) first
    // wait for writes in flight. That is the only purpose, so a full disk is fine.
    let result = fallocate(file, FallocateFlags::KEEP_SIZE, 0, BLOCK_BYTES as u64);
    matches!(result, Ok(()) | Err(Errno::NOSPC | Errno::DQUOT))
}

/// The segment files of a directory, as read by recovery. Reads use direct I/O, which is optional
/// only for the blocking backend. Files are first drained of in-flight writes and flushed, so that
/// recovery never sees data of a killed process that could still be lost.
pub(crate) struct SegmentDir {
    dir: PathBuf,
    open: Option<(SegmentId, Rc<File>)>,
    drained: bool,
    access: Access,
    /// The unreadable blocks found so far.
    bad: Vec<BadBlock>,
    /// `None` if io_uring is unavailable.
    ahead: Option<ReadAhead>,
    /// The segments not yet passed to `ahead`, with the number of bytes to read.
    queued: VecDeque<(SegmentId, u64)>,
}

impl SegmentDir {
    pub(crate) fn new(dir: &Path, access: Access) -> Self {
        let (open, ahead, queued, bad) = (None, None, VecDeque::new(), Vec::new());
        Self { dir: dir.to_owned(), open, drained: true, access, bad, ahead, queued }
    }

    /// Recovers the WAL. Also returns the entries lost to corruption.
    pub(crate) fn recover(
        &mut self,
        store: u128,
        core: u32,
        on_corruption: OnCorruption,
    ) -> Result<(Survey, Vec<LostEntry>), OpenError> {
        let found = match on_corruption {
            OnCorruption::Fail => recover(self, store, core).map(|survey| (survey, Vec::new())),
            OnCorruption::Isolate => recover_isolating(self, store, core),
        };
        let (found, lost) = match found {
            Ok((survey, lost)) => (Ok(survey), lost),
            Err(error) => (Err(error), Vec::new()),
        };
        let mut bad = std::mem::take(&mut self.bad);
        bad.sort_unstable();
        bad.dedup();
        let dir = self.dir.clone();
        salvage::check_bad_blocks(self, &dir, &bad, found).map(|survey| (survey, lost))
    }

    /// Returns whether all writes of earlier processes are known to have finished.
    pub(crate) const fn is_drained(&self) -> bool {
        self.drained
    }

    /// Waits for in-flight writes and flushes the files, several at a time. Waiting updates a
    /// file's timestamps, and the first flush then commits those of all.
    fn flush(&mut self, segments: &[(SegmentId, u64)]) -> Result<(), OpenError> {
        for some in segments.chunks(FLUSH_FILES_MAX) {
            let mut files = Vec::with_capacity(some.len());
            for &(segment, _) in some {
                let path = path_of(&self.dir, segment);
                let file = OpenOptions::new().read(true).write(true).open(&path);
                let file = file.map_err(|error| io_error("flush", &path, error))?;
                self.drained &= drain_writes(&file);
                files.push((path, file));
            }
            for (path, file) in &files {
                file.sync_all().map_err(|error| io_error("flush", path, error))?;
            }
        }
        Ok(())
    }

    fn file(&mut self, segment: SegmentId) -> Result<Rc<File>, OpenError> {
        if self.open.as_ref().is_none_or(|(open, _)| *open != segment) {
            let path = path_of(&self.dir, segment);
            let file = match open_direct(&path).transpose() {
                Some(file) => file,
                None if self.access == Access::Buffered => open_uncached(&path),
                None => return Err(OpenError::NoDirectIo { dir: self.dir.clone() }),
            };
            let file = file.map_err(|error| io_error("open", &path, error))?;
            self.open = Some((segment, Rc::new(file)));
        }
        match &self.open {
            Some((_, file)) => Ok(Rc::clone(file)),
            None => Err(OpenError::Config("no file is open")),
        }
    }
}

impl SegmentDir {
    /// Passes the buffer of this range to `consume` if it was read ahead. Returns whether it was.
    fn consume_ahead(
        &mut self,
        segment: SegmentId,
        offset: u64,
        len: usize,
        consume: impl FnOnce(&mut Blocks),
    ) -> bool {
        let Some(ahead) = &mut self.ahead else { return false };
        let is_read = ahead.read(segment, offset, len, consume).unwrap_or(false);
        if is_read {
            self.read_ahead();
        }
        is_read
    }

    /// Queues read-ahead for the expected segments. A failure to open is reported by the later
    /// read.
    fn read_ahead(&mut self) {
        while self.ahead.as_ref().is_some_and(ReadAhead::wants_more) {
            let Some((segment, bytes)) = self.queued.pop_front() else { return };
            let Ok(file) = self.file(segment) else { return self.queued.clear() };
            if let Some(ahead) = &mut self.ahead
                && ahead.expect(segment, file, bytes).is_err()
            {
                self.ahead = None;
            }
        }
    }
}

impl Medium for SegmentDir {
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, OpenError> {
        let failed = |error| io_error("list", &self.dir, error);
        sync_dir(&self.dir).map_err(failed)?;
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name();
            if let Some(segment) = name.to_str().and_then(SegmentId::from_file_name) {
                found.push((segment, entry.metadata().map_err(failed)?.len()));
            }
        }
        self.flush(&found)?;
        Ok(found)
    }

    fn read(&mut self, segment: SegmentId, offset: u64, out: &mut [u8]) -> Result<(), OpenError> {
        let len = out.len();
        let copy = |slot: &mut Blocks| out.copy_from_slice(&slot.bytes()[HEADROOM_BYTES..][..len]);
        // A failed read-ahead is repeated below, which reports the error.
        if self.consume_ahead(segment, offset, len, copy) {
            return Ok(());
        }
        let path = path_of(&self.dir, segment);
        let (file, mut bad) = (self.file(segment)?, Vec::new());
        for (i, chunk) in out.chunks_mut(READ_BYTES).enumerate() {
            let at = offset + (i * READ_BYTES) as u64;
            let mut read_at = |out: &mut [u8], at| file.read_exact_at(out, at);
            salvage::read(&mut read_at, at, chunk, &mut bad)
                .map_err(|error| io_error("read", &path, error))?;
        }
        self.bad.extend(bad.into_iter().map(|at| (segment, at)));
        Ok(())
    }

    fn swap_read(
        &mut self,
        segment: SegmentId,
        offset: u64,
        len: usize,
        buffer: &mut Blocks,
    ) -> bool {
        self.consume_ahead(segment, offset, len, |slot| std::mem::swap(slot, buffer))
    }

    fn read_ahead(&mut self, segments: &[(SegmentId, u64)]) {
        self.queued = segments.iter().copied().collect();
        if self.ahead.as_mut().is_none_or(|ahead| ahead.forget().is_err()) {
            // Without io_uring, there is no read-ahead.
            self.ahead = ReadAhead::new().ok();
        }
        self.read_ahead();
    }

    fn newest_segment(&mut self) -> SegmentId {
        newest::read(&self.dir)
    }
}

/// The number of reads after which a segment is mapped in pages of [`crate::HUGE_BYTES`]. One huge
/// page loads as fast as a dozen small ones, so little is lost if no more reads follow.
const HUGE_AFTER_READS: u32 = 64;

/// A memory-mapped segment.
struct View {
    map: Mmap,
    /// Reads so far, saturating at [`HUGE_AFTER_READS`].
    reads: u32,
    /// Whether huge pages were requested.
    huge: bool,
}

impl View {
    /// A `huge` mapping first drops the file's cached pages, because a small page prevents a huge
    /// one in its range. It also loads the data around an entry, so the segment must be sealed.
    fn new(path: &Path, bytes_min: u64, huge: bool) -> Option<Self> {
        let file = if huge { open_uncached(path) } else { File::open(path) }.ok()?;
        if file.metadata().ok()?.len() < bytes_min {
            return None;
        }
        // SAFETY: a segment file never changes its length. A reader accesses only the durable
        // prefix, which the WAL does not write again until the segment is freed and its map
        // dropped, and no reader keeps a reference to a map. The directory is locked against other
        // writers. External corruption is caught by the checksums, which are computed on a copy.
        let map = unsafe { Mmap::map(&file) }.ok()?;
        if huge {
            // Without huge page support, the kernel uses small pages and reads ahead.
            let _ = map.advise(Advice::HugePage);
        } else {
            // Disable read-ahead: a direct write to the neighbouring pages may be in flight.
            map.advise(Advice::Random).ok()?;
        }
        Some(Self { map, reads: 0, huge })
    }
}

/// The segments of an open WAL, each mapped on its first read.
pub(crate) struct Segments {
    dir: PathBuf,
    views: Vec<Option<View>>,
    segment_bytes_min: u64,
}

impl Segments {
    pub(crate) fn new(dir: &Path) -> Self {
        let segment_bytes_min = crate::segment::SEGMENT_BYTES_MIN;
        Self { dir: dir.to_owned(), views: Vec::new(), segment_bytes_min }
    }

    /// Returns the bytes of a segment for one read, or `None` if it cannot be mapped. `sealed`
    /// means that the segment will not be written again.
    pub(crate) fn map(&mut self, slot: u16, segment: SegmentId, sealed: bool) -> Option<&[u8]> {
        let slot = usize::from(slot);
        if self.views.len() <= slot {
            self.views.resize_with(slot + 1, || None);
        }
        let view = &mut self.views[slot];
        let few = view.take_if(|view| sealed && !view.huge && view.reads == HUGE_AFTER_READS);
        if view.is_none() {
            let huge = few.is_some();
            // Unmap first: the page cache does not drop mapped pages.
            drop(few);
            *view = View::new(&path_of(&self.dir, segment), self.segment_bytes_min, huge);
        }
        let view = view.as_mut()?;
        view.reads = HUGE_AFTER_READS.min(view.reads + 1);
        Some(&view.map)
    }

    /// Unmaps a freed segment, whose slot and file will be reused.
    pub(crate) fn forget(&mut self, slot: u16) {
        if let Some(view) = self.views.get_mut(usize::from(slot)) {
            *view = None;
        }
    }

    /// Returns the number of segments mapped with huge pages.
    #[cfg(test)]
    pub(crate) fn huge(&self) -> usize {
        self.views.iter().flatten().filter(|view| view.huge).count()
    }

    /// Reads `len` bytes at `offset`, with direct I/O if the file system supports it.
    pub(crate) fn read(&self, segment: SegmentId, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let path = path_of(&self.dir, segment);
        let file = open_direct(&path)?.map_or_else(|| File::open(&path), Ok)?;
        let skip = offset as usize % BLOCK_BYTES;
        let mut blocks = Blocks::zeroed(whole_blocks(skip + len));
        file.read_exact_at(blocks.bytes_mut(), offset - skip as u64)?;
        Ok(blocks.bytes()[skip..skip + len].to_vec())
    }
}

#[cfg(test)]
mod tests;
