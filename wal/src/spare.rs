//! Prepares spare segments on a background thread, so that no append waits for file creation.

mod freed;
mod signals;

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use rustix::io::Errno;

use self::freed::Freed;
pub(crate) use self::signals::{FillPacer, Signals};
use crate::arena::Blocks;
use crate::disk::{Access, path_of, sync_dir};
use crate::op::SegmentId;
use crate::record::BLOCK_BYTES;
use crate::uring::{Filler, pause_after};

/// Only the owner may read the entries.
pub(crate) const SEGMENT_MODE: u32 = 0o600;

/// The delay before retrying after a segment could not be created.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The size of one zero-fill write without io_uring, in bytes.
const FILL_BYTES: usize = 1 << 20;

/// The bytes freed per step when removing a file. With the mount option `discard`, the disk serves
/// nothing else during a discard, so freeing a whole segment at once would stall appends.
const REMOVE_BYTES: u64 = 4 << 20;

/// A segment file without a header, durable under its final name.
pub(crate) struct Spare {
    pub(crate) id: SegmentId,
    pub(crate) file: File,
    pub(crate) bytes: u64,
    pub(crate) salt: u64,
    /// Whether the file held another segment before. Otherwise it is zero-filled.
    pub(crate) recycled: bool,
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
        let (jobs, thread, freed) = (Some(jobs), Some(thread), Freed::default());
        let spares =
            Self { jobs, results, signals, thread, adopt, freed, next, outstanding: 0, written: 0 };
        remove.into_iter().for_each(|segment| spares.remove(segment));
        Ok(spares)
    }

    /// Sets whether appends are waiting for the next segment, or soon will be.
    pub(crate) fn set_urgent(&self, urgent: bool) {
        self.signals.set_urgent(urgent);
    }

    /// Paces zero-filling by the bytes that the WAL has `written`, while it has `ready` spares.
    pub(crate) fn note_written(&mut self, written: u64, ready: usize) {
        // Two spares must be ready before the first segment is half full.
        let factor = if ready < 2 { 5 } else { 2 };
        self.signals.add_demand(factor * (written - std::mem::replace(&mut self.written, written)));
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
    let mut factory = SegmentFactory { dir, segment_bytes, access, filler: None };
    Box::new(move |job, signals| factory.execute(job, signals))
}

struct SegmentFactory {
    dir: PathBuf,
    segment_bytes: u64,
    access: Access,
    /// `None` until first needed, and without io_uring.
    filler: Option<Filler>,
}

impl SegmentFactory {
    fn execute(&mut self, job: Job, signals: &Signals) -> io::Result<Option<Spare>> {
        self.segment_bytes = self.segment_bytes.max(signals.bytes_min());
        let id = match job {
            Job::Remove(segment) => {
                remove(&path_of(&self.dir, segment), signals)?;
                return sync_dir(&self.dir).map(|()| None);
            }
            Job::Adopt(segment) => segment,
            Job::Recycle { old, new } => {
                let bytes = self.segment_bytes;
                if recycle(&self.dir, old, new, bytes, self.access).is_ok() {
                    return spare(&self.dir, new, self.access, true).map(Some);
                }
                // Whatever the error, fall back to a new file.
                let _ = fs::remove_file(path_of(&self.dir, old));
                self.create_segment(new, signals)?;
                new
            }
            Job::Create(segment) => {
                self.create_segment(segment, signals)?;
                segment
            }
        };
        spare(&self.dir, id, self.access, false).map(Some)
    }

    /// Creates a new zero-filled segment file, durably.
    fn create_segment(&mut self, segment: SegmentId, signals: &Signals) -> io::Result<()> {
        let path = path_of(&self.dir, segment);
        if let Err(error) = self.write(&path, signals) {
            // A partial file is useless and takes space.
            let _ = fs::remove_file(&path);
            return Err(error);
        }
        sync_dir(&self.dir)
    }

    /// Writes real zero blocks, so that later writes change no file system metadata.
    fn write(&mut self, path: &Path, signals: &Signals) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).custom_flags(self.access.flag());
        let file = options.mode(SEGMENT_MODE).open(path)?;
        preallocate(&file, self.segment_bytes)?;
        if self.access != Access::Buffered && self.filler.as_ref().is_none_or(|f| !f.is_usable()) {
            self.filler = Filler::new().ok();
        }
        match &mut self.filler {
            Some(filler) => filler.fill(&file, self.segment_bytes, signals)?,
            None => fill(&file, self.segment_bytes, signals)?,
        }
        file.sync_all()
    }
}

fn spare(dir: &Path, id: SegmentId, access: Access, recycled: bool) -> io::Result<Spare> {
    let file = access.open(&path_of(dir, id))?;
    Ok(Spare { id, bytes: file.metadata()?.len(), file, salt: random()?, recycled })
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
    if file.metadata()?.len() != bytes {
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
    let file = OpenOptions::new().write(true).open(path)?;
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

/// Zero-fills a file without io_uring. Throttled unless the spare is urgent.
fn fill(file: &File, bytes: u64, signals: &Signals) -> io::Result<()> {
    let zeros = Blocks::zeroed(FILL_BYTES.min(bytes as usize));
    let (mut at, mut pacer) = (0, FillPacer::new(signals));
    while at < bytes {
        if signals.is_stopped() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let begun = Instant::now();
        let len = zeros.len().min((bytes - at) as usize);
        file.write_all_at(&zeros.bytes()[..len], at)?;
        at += len as u64;
        if at < bytes && !signals.is_urgent() {
            // Otherwise all the data would be written back in one burst at the end.
            file.sync_data()?;
            thread::sleep(pause_after(begun.elapsed()));
            pacer.wait(len as u64);
        }
    }
    Ok(())
}

/// Allocates the space up front, so that a full disk fails here instead of being filled to its last
/// block by every retry.
fn preallocate(file: &File, bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        result => Ok(result?),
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
    fn both_direct_io_modes_fill_files_through_a_ring() {
        let dir = test_support::temp_dir();
        let cases = [(Access::Direct, true), (Access::Flushed, true), (Access::Buffered, false)];
        for (number, (access, by_ring)) in (1..).zip(cases) {
            let (dir, segment) = (dir.path().to_owned(), SegmentId(number));
            let mut factory = SegmentFactory { dir, segment_bytes: 2 << 20, access, filler: None };
            let made = factory.execute(Job::Create(segment), &Signals::new(false, false)).unwrap();
            assert_eq!(made.unwrap().file.metadata().unwrap().len(), 2 << 20);
            assert_eq!(factory.filler.is_some(), by_ring, "{access:?}");
        }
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
