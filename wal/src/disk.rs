//! The folder of a log: its lock, its files, how they are opened and read.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use memmap2::{Advice, Mmap};
use rustix::fs::{FallocateFlags, FlockOperation, fadvise, fallocate, flock, fstatvfs};
use rustix::io::Errno;

use crate::arena::Blocks;
use crate::error::OpenError;
use crate::isolate::{LostEntry, OnDamage, recover_isolating};
use crate::newest;
use crate::op::{SegmentId, SyncMethod};
use crate::record::{BLOCK_BYTES, whole_blocks};
use crate::recover::{Medium, Survey, recover};
use crate::salvage::{self, BadBlock};
use crate::uring::Ahead;

/// How long to wait for a process that was killed to let go of its files: the kernel ends its ring,
/// which holds them, after the process itself, and on a busy machine that takes a while.
const LOCK_WAIT: Duration = Duration::from_secs(2);

/// How much of a segment is read at once in recovery, in bytes.
const READ_BYTES: usize = 8 << 20;

/// How many files are open at once to be flushed.
const FLUSHED_TOGETHER: usize = 64;

pub(crate) fn io_error(action: &'static str, path: &Path, source: io::Error) -> OpenError {
    OpenError::Io { action, path: path.to_owned(), source }
}

/// Makes the folder with all above it, durably: a name lives in the folder above.
fn make(dir: &Path) -> Result<(), OpenError> {
    let missing = dir.ancestors().take_while(|dir| !dir.exists()).count();
    fs::create_dir_all(dir).map_err(|error| io_error("create", dir, error))?;
    for parent in dir.ancestors().skip(1).take(missing.max(1)) {
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        sync_dir(parent).map_err(|error| io_error("flush", parent, error))?;
    }
    Ok(())
}

/// Makes the folder and locks it for as long as the file lives.
pub(crate) fn lock(dir: &Path) -> Result<File, OpenError> {
    make(dir)?;
    let path = dir.join("LOCK");
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
    hold(file.map_err(|error| io_error("create", &path, error))?, dir)
}

/// Locks the folder through its open `LOCK` for as long as the file lives.
pub(crate) fn hold(file: File, dir: &Path) -> Result<File, OpenError> {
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

/// What can still be written to the file system that a file or folder is on, in bytes.
///
/// # Errors
/// What the system says.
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

/// How the files of a log are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Past the page cache, each write durable by itself.
    Direct,
    /// Past the page cache, durable once flushed.
    Flushed,
    /// Through the page cache, durable once flushed.
    Buffered,
}

impl Access {
    /// The flag of the system with which a file is filled or read.
    pub(crate) const fn flag(self) -> libc::c_int {
        match self {
            Self::Direct | Self::Flushed => libc::O_DIRECT,
            Self::Buffered => 0,
        }
    }

    /// Opens a file for the writes of a log.
    pub(crate) fn open(self, path: &Path) -> io::Result<File> {
        let sync = if self == Self::Direct { libc::O_DSYNC } else { 0 };
        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(self.flag() | sync).open(path)
    }

    /// Past the page cache, with this method.
    pub(crate) const fn direct(sync: SyncMethod) -> Self {
        match sync {
            SyncMethod::Dsync => Self::Direct,
            SyncMethod::Flush => Self::Flushed,
        }
    }

    /// What the pure half is to do so that its writes are durable. Plain files are flushed by
    /// the adapter before it says that they are done.
    pub(crate) const fn sync(self) -> SyncMethod {
        match self {
            Self::Direct | Self::Buffered => SyncMethod::Dsync,
            Self::Flushed => SyncMethod::Flush,
        }
    }
}

/// Opens a file through the page cache, but without what the cache holds of it. The caller has
/// flushed the file, so that nothing is lost.
pub(crate) fn open_anew(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    // Where this does nothing, as in memory, there is no device that could differ.
    let _ = fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
    Ok(file)
}

/// Waits until no direct write to the file is under way. A killed process leaves writes behind that
/// the device still works on. They must end before anything is read, or they change what was
/// proven; and what they wrote must be flushed before it is believed.
///
/// Whether the file system could wait: without that a file may still change under its next user.
fn settle(file: &File) -> bool {
    // Asks for a block that is there already. The file systems with direct writes (ext4, xfs, f2fs)
    // first let those in flight come to their end; that is all it is for, so a full disk is fine.
    let result = fallocate(file, FallocateFlags::KEEP_SIZE, 0, BLOCK_BYTES as u64);
    matches!(result, Ok(()) | Err(Errno::NOSPC | Errno::DQUOT))
}

/// The segment files of a folder. They are read past the page cache, where the log needs that or
/// the file system can do it, and only after they were settled and flushed: what a killed process
/// left behind and the device does not have must not be seen (nor lost later).
pub(crate) struct Folder {
    dir: PathBuf,
    open: Option<(SegmentId, Rc<File>)>,
    settled: bool,
    access: Access,
    /// What the disk does not give.
    bad: Vec<BadBlock>,
    /// Nothing where there is no ring.
    ahead: Option<Ahead>,
    /// What it is to be told of later.
    coming: VecDeque<(SegmentId, u64)>,
}

impl Folder {
    pub(crate) fn new(dir: &Path, access: Access) -> Self {
        let (open, ahead, coming, bad) = (None, None, VecDeque::new(), Vec::new());
        Self { dir: dir.to_owned(), open, settled: true, access, bad, ahead, coming }
    }

    /// What the log in this folder holds, and what it has lost.
    pub(crate) fn recover(
        &mut self,
        store: u128,
        core: u32,
        on_damage: OnDamage,
    ) -> Result<(Survey, Vec<LostEntry>), OpenError> {
        let found = match on_damage {
            OnDamage::Fail => recover(self, store, core).map(|survey| (survey, Vec::new())),
            OnDamage::Isolate => recover_isolating(self, store, core),
        };
        let (found, lost) = match found {
            Ok((survey, lost)) => (Ok(survey), lost),
            Err(error) => (Err(error), Vec::new()),
        };
        let mut bad = std::mem::take(&mut self.bad);
        bad.sort_unstable();
        bad.dedup();
        let dir = self.dir.clone();
        salvage::judge(self, &dir, &bad, found).map(|survey| (survey, lost))
    }

    /// Whether nothing that an earlier process began can change a file any more.
    pub(crate) const fn is_settled(&self) -> bool {
        self.settled
    }

    /// Settles and flushes files, some at a time: to settle one changes its times, and the first
    /// flush then writes those of all.
    fn flush(&mut self, segments: &[(SegmentId, u64)]) -> Result<(), OpenError> {
        for some in segments.chunks(FLUSHED_TOGETHER) {
            let mut files = Vec::with_capacity(some.len());
            for &(segment, _) in some {
                let path = path_of(&self.dir, segment);
                let file = OpenOptions::new().read(true).write(true).open(&path);
                let file = file.map_err(|error| io_error("flush", &path, error))?;
                self.settled &= settle(&file);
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
            let flags = libc::O_DIRECT;
            let file = OpenOptions::new().read(true).custom_flags(flags).open(&path);
            let file = match file {
                Err(error) if error.raw_os_error() == Some(libc::EINVAL) => match self.access {
                    Access::Direct | Access::Flushed => {
                        return Err(OpenError::NoDirectIo { dir: self.dir.clone() });
                    }
                    Access::Buffered => open_anew(&path),
                },
                other => other,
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

impl Folder {
    /// Reads on what is expected. What cannot be opened says so when it is read.
    fn read_ahead(&mut self) {
        while self.ahead.as_ref().is_some_and(Ahead::wants_more) {
            let Some((segment, bytes)) = self.coming.pop_front() else { return };
            let Ok(file) = self.file(segment) else { return self.coming.clear() };
            if let Some(ahead) = &mut self.ahead {
                if ahead.expect(segment, file, bytes).is_err() {
                    self.ahead = None;
                }
            }
        }
    }
}

impl Medium for Folder {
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
        let ahead = self.ahead.as_mut();
        // One that failed is done again here, and says why.
        if ahead.is_some_and(|ahead| ahead.read(segment, offset, out).unwrap_or(false)) {
            self.read_ahead();
            return Ok(());
        }
        let path = path_of(&self.dir, segment);
        let (file, mut bad) = (self.file(segment)?, Vec::new());
        for (i, piece) in out.chunks_mut(READ_BYTES).enumerate() {
            let at = offset + (i * READ_BYTES) as u64;
            let mut read_at = |out: &mut [u8], at| file.read_exact_at(out, at);
            salvage::read(&mut read_at, at, piece, &mut bad)
                .map_err(|error| io_error("read", &path, error))?;
        }
        self.bad.extend(bad.into_iter().map(|at| (segment, at)));
        Ok(())
    }

    fn expect(&mut self, segments: &[(SegmentId, u64)]) {
        self.coming = segments.iter().copied().collect();
        if self.ahead.as_mut().is_none_or(|ahead| ahead.forget().is_err()) {
            // Where there is no ring it goes without.
            self.ahead = Ahead::new().ok();
        }
        self.read_ahead();
    }

    fn newest_segment(&mut self) -> SegmentId {
        newest::read(&self.dir)
    }
}

/// After so many reads a segment is worth reading in pieces of [`crate::HUGE_BYTES`]. One takes as
/// long from the disk as a dozen single pages, so this costs little when no more reads follow.
const READS_FEW: u32 = 64;

/// A segment as a reader sees it.
struct View {
    map: Mmap,
    /// Reads so far; not counted beyond [`READS_FEW`].
    reads: u32,
    /// Whether it consists of huge pages, as far as the system has them.
    huge: bool,
}

impl View {
    /// A `huge` view begins without what the page cache holds: there is no room for a huge page
    /// where a small one is. It reads what lies around an entry, too, so nothing may write there.
    fn new(path: &Path, bytes_min: u64, huge: bool) -> Option<Self> {
        let file = if huge { open_anew(path) } else { File::open(path) }.ok()?;
        if file.metadata().ok()?.len() < bytes_min {
            return None;
        }
        // SAFETY: a segment file keeps its length for ever, and a reader only looks at places of
        // the durable prefix, which no write of ours touches again before the segment is freed and
        // its map dropped; nobody holds on to a map. The folder is locked against other writers;
        // damage from outside shows in the checksums, which are taken of a copy.
        let map = unsafe { Mmap::map(&file) }.ok()?;
        if huge {
            // A system without huge pages has small ones, and reads ahead.
            let _ = map.advise(Advice::HugePage);
        } else {
            // Neighbours of a page may be under a direct write: do not read them ahead.
            map.advise(Advice::Random).ok()?;
        }
        Some(Self { map, reads: 0, huge })
    }
}

/// The segments of an open log, mapped when an entry of theirs is first read.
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

    /// The bytes of a segment, for one read; `None` when it cannot be mapped. A segment is `sealed`
    /// when nothing will be written to it any more.
    pub(crate) fn map(&mut self, slot: u16, segment: SegmentId, sealed: bool) -> Option<&[u8]> {
        let slot = usize::from(slot);
        if self.views.len() <= slot {
            self.views.resize_with(slot + 1, || None);
        }
        let view = &mut self.views[slot];
        let few = view.take_if(|view| sealed && !view.huge && view.reads == READS_FEW);
        if view.is_none() {
            let huge = few.is_some();
            // The page cache keeps what is mapped.
            drop(few);
            *view = View::new(&path_of(&self.dir, segment), self.segment_bytes_min, huge);
        }
        let view = view.as_mut()?;
        view.reads = READS_FEW.min(view.reads + 1);
        Some(&view.map)
    }

    /// A segment was freed: its slot and its file will serve others.
    pub(crate) fn forget(&mut self, slot: u16) {
        if let Some(view) = self.views.get_mut(usize::from(slot)) {
            *view = None;
        }
    }

    /// How many segments are seen in huge pages.
    #[cfg(test)]
    pub(crate) fn huge(&self) -> usize {
        self.views.iter().flatten().filter(|view| view.huge).count()
    }

    /// `len` bytes from `offset` on, from the device itself where the file system can.
    pub(crate) fn read(&self, segment: SegmentId, offset: u64, len: usize) -> Option<Vec<u8>> {
        let path = path_of(&self.dir, segment);
        let direct = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(&path);
        let file = direct.or_else(|_| File::open(&path)).ok()?;
        let skip = offset as usize % BLOCK_BYTES;
        let mut blocks = Blocks::zeroed(whole_blocks(skip + len));
        file.read_exact_at(blocks.bytes_mut(), offset - skip as u64).ok()?;
        Some(blocks.bytes()[skip..skip + len].to_vec())
    }
}

#[cfg(test)]
mod tests;
