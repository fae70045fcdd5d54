//! Prepares spare segments on a background thread, so that no append waits for file creation.

mod fill;
mod freed;
mod signals;

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::fs::{Advice, FallocateFlags, SeekFrom, fadvise, fallocate, seek};
use rustix::io::Errno;

use self::fill::{INITIAL_BYTES, LoadWindow, fill, pause_after};
use self::freed::Freed;
pub(crate) use self::signals::Signals;
use crate::arena::Blocks;
use crate::disk::{Access, path_of, sync_dir};
use crate::file_system::{disable_copy_on_write, is_copy_on_write, lacks_descriptors, unshare};
use crate::op::SegmentId;
use crate::record::BLOCK_BYTES;

/// Only the owner may read the entries.
pub(crate) const SEGMENT_MODE: u32 = 0o600;

/// The delay before retrying after a segment could not be created.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The bytes freed per step when removing a file. With the mount option `discard`, the disk serves
/// nothing else during a discard, so freeing a whole segment at once would stall appends.
const REMOVE_BYTES: u64 = 4 << 20;

/// A segment file without a header, durable under its final name.
pub(crate) struct Spare {
    pub(crate) id: SegmentId,
    pub(crate) file: File,
    pub(crate) bytes: u64,
    pub(crate) salt: u64,
    /// Whether the file held another segment before. Otherwise it reads as zeros.
    pub(crate) recycled: bool,
    /// Whether all its blocks have been written. Otherwise some are only allocated.
    filled: bool,
}

/// A job for the background thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// Create a new file.
    Create(SegmentId),
    /// Use a file that an earlier process created but never used.
    Adopt(SegmentId),
    /// Reuse the file of a freed segment.
    Recycle {
        /// The ID of the freed segment.
        old: SegmentId,
        /// The ID of the new segment.
        new: SegmentId,
    },
    /// Remove a file that is not part of the WAL.
    Remove(SegmentId),
}

/// Executes a job on the background thread. Returns a spare, or `None` for a removal.
pub(crate) type Worker = Box<dyn FnMut(Job, &Signals) -> io::Result<Option<Spare>> + Send>;

/// The handle of the background thread, with its job and result channels.
pub(crate) struct Spares {
    jobs: Option<Sender<Job>>,
    results: Receiver<io::Result<Spare>>,
    signals: Arc<Signals>,
    thread: Option<JoinHandle<()>>,
    adopt: VecDeque<SegmentId>,
    freed: Freed,
    next: SegmentId,
    outstanding: usize,
    /// The bytes that the WAL has written.
    written: u64,
    load: LoadWindow,
    /// The spares, and possibly the active segment, that are not filled.
    unfilled: Vec<SegmentId>,
}

impl Spares {
    /// Starts the thread. The clean files in `adopt` are used first, and new segments get IDs from
    /// `next` on.
    pub(crate) fn start(
        worker: Worker,
        remove: Vec<SegmentId>,
        adopt: VecDeque<SegmentId>,
        next: SegmentId,
    ) -> io::Result<Self> {
        let (jobs, inbox) = channel();
        let (outbox, results) = channel();
        // Start as urgent, because opening a WAL waits for its first segment.
        let signals = Arc::new(Signals::new(false, true));
        let thread_signals = Arc::clone(&signals);
        let work = move || run(worker, &inbox, &outbox, &thread_signals);
        let thread = thread::Builder::new().name("wal-spare".to_owned()).spawn(work)?;
        let spares = Self {
            jobs: Some(jobs),
            results,
            signals,
            thread: Some(thread),
            adopt,
            freed: Freed::default(),
            next,
            outstanding: 0,
            written: 0,
            load: LoadWindow::default(),
            unfilled: Vec::new(),
        };
        remove.into_iter().for_each(|segment| spares.remove(segment));
        Ok(spares)
    }

    /// Sets whether appends are waiting for the next segment, or soon will be.
    pub(crate) fn set_urgent(&self, urgent: bool) {
        self.signals.set_urgent(urgent);
    }

    /// Enables and paces zero-filling by the bytes that the WAL has `written` in `writes` batches,
    /// while it has `ready` spares.
    pub(crate) fn note_written(&mut self, written: u64, writes: u64, ready: usize) {
        if let Some(zeros_pay) = self.load.advance(written, writes) {
            self.signals.set_zeros_pay(zeros_pay);
        }
        // Two spares must be filled before the initial zeros are used up.
        let factor = if ready < 2 + self.unfilled.len() { 8 } else { 2 };
        self.signals.add_demand(factor * (written - std::mem::replace(&mut self.written, written)));
    }

    /// Returns the segments that lack zeros from which the current load would profit.
    pub(crate) fn lacking_zeros(&self) -> &[SegmentId] {
        if self.signals.wants_zeros() { &self.unfilled } else { &[] }
    }

    /// Notes that `segment` gets no further appends.
    pub(crate) fn forget(&mut self, segment: SegmentId) {
        self.unfilled.retain(|spare| *spare != segment);
    }

    /// Raises the size of the segments created from now on.
    pub(crate) fn set_bytes_min(&self, bytes: u64) {
        self.signals.set_bytes_min(bytes);
    }

    /// Returns the number of segments requested but not yet delivered.
    pub(crate) const fn outstanding(&self) -> usize {
        self.outstanding
    }

    /// Requests one more segment.
    pub(crate) fn request(&mut self, now: Instant) {
        let job = match self.adopt.pop_front() {
            Some(segment) => Job::Adopt(segment),
            None => {
                let new = self.next;
                self.next = SegmentId(new.0 + 1);
                let old = self.freed.take(now);
                old.map_or(Job::Create(new), |old| Job::Recycle { old, new })
            }
        };
        if self.jobs.as_ref().is_some_and(|jobs| jobs.send(job).is_ok()) {
            self.outstanding += 1;
        }
    }

    /// Keeps the file of a freed segment for recycling. `room` is the free disk space, in segments.
    pub(crate) fn add_freed(&mut self, segment: SegmentId, room: usize, now: Instant) {
        self.freed.add(segment, room, now);
    }

    /// Removes the freed files that are not worth keeping.
    pub(crate) fn trim(&mut self, is_full: bool, now: Instant) {
        while let Some(segment) = self.freed.take_unwanted(is_full, now) {
            self.remove(segment);
        }
    }

    /// Returns when [`Spares::trim`] is next due.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.freed.next_deadline()
    }

    /// Queues the removal of a file that is not part of the WAL.
    pub(crate) fn remove(&self, segment: SegmentId) {
        if let Some(jobs) = &self.jobs {
            self.signals.queue_removal();
            // The thread lives as long as this value, so the channel is open.
            let _ = jobs.send(Job::Remove(segment));
        }
    }

    /// Returns a finished spare, or the error of the oldest job. A failed job is retried, and the
    /// same error is not reported twice in a row.
    pub(crate) fn poll(&mut self) -> Option<io::Result<Spare>> {
        let result = (self.outstanding > 0).then(|| self.results.try_recv())?;
        Some(self.delivered(result.ok()?))
    }

    /// Like [`Spares::poll`], but blocks.
    pub(crate) fn wait(&mut self) -> Option<io::Result<Spare>> {
        self.results.recv().ok().map(|result| self.delivered(result))
    }

    fn delivered(&mut self, result: io::Result<Spare>) -> io::Result<Spare> {
        self.outstanding -= usize::from(result.is_ok());
        self.unfilled.extend(result.iter().filter(|spare| !spare.filled).map(|spare| spare.id));
        result
    }
}

impl Drop for Spares {
    fn drop(&mut self) {
        self.signals.stop();
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has already been printed.
            let _ = thread.join();
        }
    }
}

fn run(
    mut worker: Worker,
    jobs: &Receiver<Job>,
    results: &Sender<io::Result<Spare>>,
    signals: &Signals,
) {
    let mut execute = |job| {
        if let Job::Remove(_) = job {
            signals.begin_removal();
        }
        worker(job, signals)
    };
    let mut waiting = VecDeque::new();
    while let Some(job) = waiting.pop_front().or_else(|| jobs.recv().ok()) {
        let mut last_error = None;
        loop {
            if signals.is_stopped() {
                return;
            }
            match execute(job) {
                Ok(None) => break,
                Ok(Some(spare)) => {
                    if results.send(Ok(spare)).is_err() {
                        return;
                    }
                    break;
                }
                // A failed removal only wastes space, and the next open retries it.
                Err(_) if matches!(job, Job::Remove(_)) => break,
                Err(error) => {
                    let reason = Some((error.kind(), error.raw_os_error()));
                    if last_error != reason && results.send(Err(error)).is_err() {
                        return;
                    }
                    last_error = reason;
                    // Run removals first, because they may free the space that this job needs.
                    while let Ok(next) = jobs.try_recv() {
                        match next {
                            Job::Remove(_) => drop(execute(next)),
                            _ => waiting.push_back(next),
                        }
                    }
                    pause(signals);
                }
            }
        }
    }
}

/// Sleeps until the next attempt, in short steps so that a shutdown is not delayed.
fn pause(signals: &Signals) {
    for _ in 0..10 {
        if !signals.is_stopped() {
            thread::sleep(RETRY_AFTER / 10);
        }
    }
}

/// Returns the worker for a real directory.
pub(crate) fn worker(dir: PathBuf, segment_bytes: u64, access: Access) -> Worker {
    let mut factory = SegmentFactory { dir, segment_bytes, access, required: INITIAL_BYTES };
    Box::new(move |job, signals| factory.execute(job, signals))
}

struct SegmentFactory {
    dir: PathBuf,
    segment_bytes: u64,
    access: Access,
    /// The bytes of the next spare to zero-fill whatever the load.
    required: u64,
}

impl SegmentFactory {
    fn execute(&mut self, job: Job, signals: &Signals) -> io::Result<Option<Spare>> {
        self.segment_bytes = self.segment_bytes.max(signals.bytes_min());
        let (id, recycled, filled) = match job {
            Job::Remove(segment) => {
                remove(&path_of(&self.dir, segment), signals)?;
                return sync_dir(&self.dir).map(|()| None);
            }
            Job::Adopt(segment) => (segment, false, self.resume(segment, signals)?),
            Job::Recycle { old, new } => {
                let renamed = recycle(&self.dir, old, new, self.segment_bytes, self.access);
                if let Ok(filled) = renamed.and_then(|()| self.resume(new, signals)) {
                    (new, true, filled)
                } else {
                    // Whatever the error, fall back to a new file.
                    let _ = fs::remove_file(path_of(&self.dir, old));
                    (new, false, self.create_segment(new, signals)?)
                }
            }
            Job::Create(segment) => (segment, false, self.create_segment(segment, signals)?),
        };
        self.required = 0;
        let file = self.access.open(&path_of(&self.dir, id))?;
        let bytes = file.metadata()?.len();
        Ok(Some(Spare { id, file, bytes, salt: random()?, recycled, filled }))
    }

    /// Creates a new segment file, durably. Returns whether it is filled.
    fn create_segment(&self, segment: SegmentId, signals: &Signals) -> io::Result<bool> {
        let path = path_of(&self.dir, segment);
        // A partial file is useless and takes space.
        let filled = self.write(&path, signals).inspect_err(|_| drop(fs::remove_file(&path)))?;
        sync_dir(&self.dir).map(|()| filled)
    }

    fn write(&self, path: &Path, signals: &Signals) -> io::Result<bool> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).custom_flags(self.access.flag());
        let (file, bytes) = (options.mode(SEGMENT_MODE).open(path)?, self.segment_bytes);
        disable_copy_on_write(&file)?;
        // Without `fallocate`, only zeros reserve the space.
        let required = if preallocate(&file, bytes)? { self.required } else { bytes };
        let filled = fill(&file, 0..bytes, required, self.access, signals)?;
        file.sync_all().map(|()| filled)
    }

    /// Continues zero-filling an unused file at its first unwritten block. Returns whether it is
    /// filled.
    fn resume(&self, segment: SegmentId, signals: &Signals) -> io::Result<bool> {
        let path = path_of(&self.dir, segment);
        let file = OpenOptions::new().write(true).custom_flags(self.access.flag()).open(path)?;
        let (bytes, block) = (file.metadata()?.len(), BLOCK_BYTES as u64);
        unshare(&file, bytes);
        // Skip the erased header, which a compressing file system stores as a hole.
        let from = seek(&file, SeekFrom::Hole(block)).map_or(bytes, |at| at / block * block);
        if from == bytes {
            return Ok(true);
        }
        // In a copied directory, unwritten blocks have become holes. On a full disk this may fail
        // even if there are none.
        if let Err(error) = preallocate(&file, bytes)
            && file.metadata()?.blocks() * 512 < bytes
        {
            return Err(error);
        }
        // The file is usable without more zeros, and on a full disk it is the reserve.
        let filled = fill(&file, from..bytes, self.required, self.access, signals);
        Ok(filled.and_then(|filled| file.sync_all().map(|()| filled)).unwrap_or(false))
    }
}

/// Erases the header of a freed segment and only then renames its file, so that it cannot be
/// mistaken for a segment in use under either name.
fn recycle(
    dir: &Path,
    old: SegmentId,
    new: SegmentId,
    bytes: u64,
    access: Access,
) -> io::Result<()> {
    let (from, to) = (path_of(dir, old), path_of(dir, new));
    let file = access.open(&from)?;
    if file.metadata()?.len() != bytes || is_copy_on_write(&file) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    // Earlier versions left the mode to the umask. Some file systems have no modes.
    let _ = file.set_permissions(Permissions::from_mode(SEGMENT_MODE));
    file.write_all_at(Blocks::zeroed(BLOCK_BYTES).bytes(), 0)?;
    file.sync_data()?;
    // Drop the pages cached by readers of the old segment.
    let _ = fadvise(&file, 0, None, Advice::DontNeed);
    fs::rename(from, to)?;
    sync_dir(dir)
}

/// Removes a segment file, freeing it in steps from its end. Throttled unless a spare is urgent.
fn remove(path: &Path, signals: &Signals) -> io::Result<()> {
    let file = match OpenOptions::new().write(true).open(path) {
        Err(error) if lacks_descriptors(&error) => return fs::remove_file(path),
        file => file?,
    };
    let mut rest = file.metadata()?.len();
    while rest > REMOVE_BYTES {
        if signals.is_stopped() {
            // The next open removes the rest.
            return Err(io::ErrorKind::Interrupted.into());
        }
        let begun = Instant::now();
        rest -= REMOVE_BYTES;
        // Without a flush, the file system may batch the steps and free them all at once.
        if punch_hole(&file, rest, REMOVE_BYTES).and_then(|()| file.sync_all()).is_err() {
            break;
        }
        if !signals.is_urgent() {
            thread::sleep(pause_after(begun.elapsed()));
        }
    }
    fs::remove_file(path)
}

/// Deallocates a range but keeps the file length, so that recovery sees a freed segment and not a
/// truncated one.
fn punch_hole(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, bytes)?)
}

/// Allocates the space up front, so that a full disk fails here instead of being filled to its last
/// block by every retry. Returns false if the file system cannot.
fn preallocate(file: &File, bytes: u64) -> io::Result<bool> {
    match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        result => Ok(result.map(|()| true)?),
    }
}

fn random() -> io::Result<u64> {
    use std::io::Read as _;
    let mut bytes = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn an_adopted_sparse_file_gets_its_space_back() {
        let (dir, segment, bytes) = (test_support::temp_dir(), SegmentId(1), 2 * INITIAL_BYTES);
        File::create(path_of(dir.path(), segment)).unwrap().set_len(bytes).unwrap();
        let mut real = worker(dir.path().to_owned(), bytes, Access::Direct);
        let spare = real(Job::Adopt(segment), &Signals::new(false, true)).unwrap().unwrap();
        assert!(!spare.filled && spare.file.metadata().unwrap().blocks() * 512 >= bytes);
    }

    #[test]
    fn a_segment_that_is_half_removed_keeps_its_length_and_its_header() {
        let dir = test_support::temp_dir();
        let (segment, bytes) = (SegmentId(3), 3 * REMOVE_BYTES + 4096);
        let path = path_of(dir.path(), segment);
        std::fs::write(&path, vec![7; bytes as usize]).unwrap();
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        file.sync_all().unwrap();
        let held = || file.metadata().unwrap().blocks() * 512;
        punch_hole(&file, bytes - REMOVE_BYTES, REMOVE_BYTES).unwrap();
        let mut real = worker(dir.path().to_owned(), bytes, Access::Direct);
        // A shutdown does not wait for the removal.
        assert!(real(Job::Remove(segment), &Signals::new(true, false)).is_err());
        assert!(file.metadata().unwrap().len() == bytes && held() < 3 * REMOVE_BYTES);
        assert_eq!(std::fs::read(&path).unwrap()[..4096], [7; 4096]);
        assert!(real(Job::Remove(segment), &Signals::new(false, false)).unwrap().is_none());
        assert!(held() < REMOVE_BYTES, "all but the first part went before the name");
        assert!(!path.exists());
    }
}
