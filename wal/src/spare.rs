//! The next segments, made ready by a thread of their own so that no append waits for a
//! directory.

mod freed;

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use rustix::io::Errno;

use self::freed::Freed;
use crate::arena::Blocks;
use crate::disk::{Access, path_of, sync_dir};
use crate::op::SegmentId;
use crate::record::BLOCK_BYTES;
use crate::uring::{Filler, rest_after};

/// How long to wait after a segment could not be made.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// How much is written at once where there is no ring, in bytes.
const FILL_BYTES: usize = 1 << 20;

/// How much of a file is removed at once, in bytes. Where the disk is told what is free (the mount
/// option `discard`), it does nothing else meanwhile: for a whole segment appends would wait long.
const REMOVE_BYTES: u64 = 4 << 20;

/// A segment file without a header, durable under its final name.
pub(crate) struct Spare {
    pub(crate) id: SegmentId,
    pub(crate) file: File,
    pub(crate) bytes: u64,
    pub(crate) salt: u64,
    /// Whether it had held another segment; else it is zero.
    pub(crate) recycled: bool,
}

/// What to do to get a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Write a new file.
    Make(SegmentId),
    /// Take a file that an earlier process made and never used.
    Adopt(SegmentId),
    /// Take the file of a segment that was freed.
    Recycle {
        /// The number of the segment that was freed.
        old: SegmentId,
        /// The number of the new one.
        new: SegmentId,
    },
    /// Remove a file that is not part of the log.
    Remove(SegmentId),
}

/// Carries out an order; a spare, unless it was a removal. Runs on the thread.
pub(crate) type Workshop = Box<dyn FnMut(Order, &Signals) -> io::Result<Option<Spare>> + Send>;

/// What the log says to the thread while that works.
pub(crate) struct Signals {
    stop: AtomicBool,
    hurry: AtomicBool,
    /// The minimum size of new segments, in bytes.
    bytes_min: AtomicU64,
}

impl Signals {
    pub(crate) const fn new(stop: bool, hurry: bool) -> Self {
        Self {
            stop: AtomicBool::new(stop),
            hurry: AtomicBool::new(hurry),
            bytes_min: AtomicU64::new(0),
        }
    }

    /// Whether nobody wants the segment any more.
    pub(crate) fn is_over(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Whether appends wait for the segment, or soon will.
    pub(crate) fn is_urgent(&self) -> bool {
        self.hurry.load(Ordering::Relaxed)
    }
}

/// The thread and the two channels to it.
pub(crate) struct Spares {
    orders: Option<Sender<Order>>,
    results: Receiver<io::Result<Spare>>,
    signals: Arc<Signals>,
    thread: Option<JoinHandle<()>>,
    adopt: VecDeque<SegmentId>,
    freed: Freed,
    next: SegmentId,
    ordered: usize,
}

impl Spares {
    /// Starts the thread. `adopt` are clean files to use first; new ones are numbered from `next`
    /// on.
    pub(crate) fn start(
        workshop: Workshop,
        remove: Vec<SegmentId>,
        adopt: VecDeque<SegmentId>,
        next: SegmentId,
    ) -> io::Result<Self> {
        let (orders, inbox) = channel();
        let (outbox, results) = channel();
        // Who opens a log waits for its first segment.
        let signals = Arc::new(Signals::new(false, true));
        let heard = Arc::clone(&signals);
        let work = move || run(workshop, &inbox, &outbox, &heard);
        let thread = thread::Builder::new().name("wal-spare".to_owned()).spawn(work)?;
        for segment in remove {
            // The thread lives as long as this value, so the channel is open.
            let _ = orders.send(Order::Remove(segment));
        }
        let (orders, thread, freed) = (Some(orders), Some(thread), Freed::default());
        Ok(Self { orders, results, signals, thread, adopt, freed, next, ordered: 0 })
    }

    /// Says whether appends wait for the next segment, or soon will.
    pub(crate) fn hurry(&self, urgent: bool) {
        self.signals.hurry.store(urgent, Ordering::Relaxed);
    }

    /// Raises the size of the segments that are made from now on.
    pub(crate) fn set_bytes_min(&self, bytes: u64) {
        self.signals.bytes_min.store(bytes, Ordering::Relaxed);
    }

    /// Segments ordered and not delivered yet.
    pub(crate) const fn ordered(&self) -> usize {
        self.ordered
    }

    /// Orders one more segment.
    pub(crate) fn order(&mut self, now: Instant) {
        let order = match self.adopt.pop_front() {
            Some(segment) => Order::Adopt(segment),
            None => {
                let new = self.next;
                self.next = SegmentId(new.0 + 1);
                let old = self.freed.take(now);
                old.map_or(Order::Make(new), |old| Order::Recycle { old, new })
            }
        };
        if self.orders.as_ref().is_some_and(|orders| orders.send(order).is_ok()) {
            self.ordered += 1;
        }
    }

    /// Takes the file of a segment that was freed, to serve again. The disk has room for so many
    /// others.
    pub(crate) fn take_back(&mut self, segment: SegmentId, room: usize, now: Instant) {
        self.freed.add(segment, room, now);
    }

    /// Removes the freed files that are not worth their space.
    pub(crate) fn trim(&mut self, is_full: bool, now: Instant) {
        while let Some(segment) = self.freed.take_unwanted(is_full, now) {
            self.remove(segment);
        }
    }

    /// When [`Spares::trim`] has something to do.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.freed.next_deadline()
    }

    /// Has a file removed that is not part of the log.
    pub(crate) fn remove(&self, segment: SegmentId) {
        if let Some(orders) = &self.orders {
            // The thread lives as long as this value, so the channel is open.
            let _ = orders.send(Order::Remove(segment));
        }
    }

    /// A segment that has become ready, or why the oldest order failed, once for each reason; it is
    /// tried again.
    pub(crate) fn poll(&mut self) -> Option<io::Result<Spare>> {
        match self.results.try_recv() {
            Ok(result) => Some(self.delivered(result)),
            Err(_) => None,
        }
    }

    /// As [`Spares::poll`], but waits.
    pub(crate) fn wait(&mut self) -> Option<io::Result<Spare>> {
        self.results.recv().ok().map(|result| self.delivered(result))
    }

    fn delivered(&mut self, result: io::Result<Spare>) -> io::Result<Spare> {
        self.ordered -= usize::from(result.is_ok());
        result
    }
}

impl Drop for Spares {
    fn drop(&mut self) {
        self.signals.stop.store(true, Ordering::Relaxed);
        self.orders = None;
        if let Some(thread) = self.thread.take() {
            // A panic there has been printed; there is nothing to add.
            let _ = thread.join();
        }
    }
}

fn run(
    mut workshop: Workshop,
    orders: &Receiver<Order>,
    results: &Sender<io::Result<Spare>>,
    signals: &Signals,
) {
    let mut waiting = VecDeque::new();
    while let Some(order) = waiting.pop_front().or_else(|| orders.recv().ok()) {
        let mut told = None;
        loop {
            if signals.is_over() {
                return;
            }
            match workshop(order, signals) {
                Ok(None) => break,
                Ok(Some(spare)) => {
                    if results.send(Ok(spare)).is_err() {
                        return;
                    }
                    break;
                }
                // A file that cannot be removed costs space, nothing else; the next opening tries
                // again.
                Err(_) if matches!(order, Order::Remove(_)) => break,
                Err(error) => {
                    let reason = Some((error.kind(), error.raw_os_error()));
                    if told != reason && results.send(Err(error)).is_err() {
                        return;
                    }
                    told = reason;
                    // A file that goes may be what makes room for the one that is wanted.
                    while let Ok(next) = orders.try_recv() {
                        match next {
                            Order::Remove(_) => drop(workshop(next, signals)),
                            _ => waiting.push_back(next),
                        }
                    }
                    pause(signals);
                }
            }
        }
    }
}

/// Waits for the next attempt, in pieces so that a shutdown need not wait for all of it.
fn pause(signals: &Signals) {
    for _ in 0..10 {
        if !signals.is_over() {
            thread::sleep(RETRY_AFTER / 10);
        }
    }
}

/// The workshop for real folders.
pub(crate) fn workshop(dir: PathBuf, segment_bytes: u64, access: Access) -> Workshop {
    let mut maker = Maker { dir, segment_bytes, access, filler: None };
    Box::new(move |order, signals| maker.carry_out(order, signals))
}

struct Maker {
    dir: PathBuf,
    segment_bytes: u64,
    access: Access,
    /// Nothing before it was needed, and where there is no ring.
    filler: Option<Filler>,
}

impl Maker {
    fn carry_out(&mut self, order: Order, signals: &Signals) -> io::Result<Option<Spare>> {
        self.segment_bytes = self.segment_bytes.max(signals.bytes_min.load(Ordering::Relaxed));
        let id = match order {
            Order::Remove(segment) => {
                remove(&path_of(&self.dir, segment), signals)?;
                return sync_dir(&self.dir).map(|()| None);
            }
            Order::Adopt(segment) => segment,
            Order::Recycle { old, new } => {
                let bytes = self.segment_bytes;
                if recycle(&self.dir, old, new, bytes, self.access).is_ok() {
                    return spare(&self.dir, new, self.access, true).map(Some);
                }
                // Whatever is wrong with it, a new file is as good.
                let _ = fs::remove_file(path_of(&self.dir, old));
                self.make(new, signals)?;
                new
            }
            Order::Make(segment) => {
                self.make(segment, signals)?;
                segment
            }
        };
        spare(&self.dir, id, self.access, false).map(Some)
    }

    /// Makes a new file.
    fn make(&mut self, segment: SegmentId, signals: &Signals) -> io::Result<()> {
        let path = path_of(&self.dir, segment);
        if let Err(error) = self.write(&path, signals) {
            // Half a file is worth nothing and takes space.
            let _ = fs::remove_file(&path);
            return Err(error);
        }
        sync_dir(&self.dir)
    }

    /// Writes a file of zeros: real blocks, so that a later write changes no metadata of the file
    /// system.
    fn write(&mut self, path: &Path, signals: &Signals) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).custom_flags(self.access.flag());
        let file = options.open(path)?;
        claim(&file, self.segment_bytes)?;
        if self.access != Access::Buffered && self.filler.as_ref().is_none_or(|f| !f.is_sound()) {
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

/// Turns the file of a segment that was freed into one that has no header, and only then gives it
/// its new name: under neither name can it be taken for a segment in use.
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
    file.write_all_at(Blocks::zeroed(BLOCK_BYTES).bytes(), 0)?;
    file.sync_data()?;
    // Pages that a reader of the old segment has left in memory.
    let _ = fadvise(&file, 0, None, Advice::DontNeed);
    fs::rename(from, to)?;
    sync_dir(dir)
}

/// Removes the file of a segment, part by part from its end, unhurried unless somebody waits.
fn remove(path: &Path, signals: &Signals) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let mut rest = file.metadata()?.len();
    while rest > REMOVE_BYTES {
        if signals.is_over() {
            // The next opening removes what is left.
            return Err(io::ErrorKind::Interrupted.into());
        }
        let begun = Instant::now();
        rest -= REMOVE_BYTES;
        // Unless it is flushed, the file system may gather the parts and free them at once.
        if free(&file, rest, REMOVE_BYTES).and_then(|()| file.sync_all()).is_err() {
            break;
        }
        if !signals.is_urgent() {
            thread::sleep(rest_after(begun.elapsed()));
        }
    }
    fs::remove_file(path)
}

/// Gives back the blocks of a part of a file, which keeps its length: an opening that finds it sees
/// a segment that was freed, not one that was cut short.
fn free(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, bytes)?)
}

/// Writes zeros where there is no ring, unhurried unless somebody waits.
fn fill(file: &File, bytes: u64, signals: &Signals) -> io::Result<()> {
    let zeros = Blocks::zeroed(FILL_BYTES.min(bytes as usize));
    let mut at = 0;
    while at < bytes {
        if signals.is_over() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let begun = Instant::now();
        let len = zeros.len().min((bytes - at) as usize);
        file.write_all_at(&zeros.bytes()[..len], at)?;
        at += len as u64;
        if at < bytes && !signals.is_urgent() {
            // Else all of it would go to the disk at once, in the end.
            file.sync_data()?;
            thread::sleep(rest_after(begun.elapsed()));
        }
    }
    Ok(())
}

/// Claims the room: a disk that is full says so here, before it was filled to the last block over
/// and over again.
fn claim(file: &File, bytes: u64) -> io::Result<()> {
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
    fn files_are_filled_by_a_ring_whichever_way_they_are_made_durable() {
        let exe = std::env::current_exe().unwrap();
        let dir = tempfile::TempDir::new_in(exe.parent().unwrap()).unwrap();
        let cases = [(Access::Direct, true), (Access::Flushed, true), (Access::Buffered, false)];
        for (number, (access, by_ring)) in (1..).zip(cases) {
            let (dir, segment) = (dir.path().to_owned(), SegmentId(number));
            let mut maker = Maker { dir, segment_bytes: 2 << 20, access, filler: None };
            let made = maker.carry_out(Order::Make(segment), &Signals::new(false, false)).unwrap();
            assert_eq!(made.unwrap().file.metadata().unwrap().len(), 2 << 20);
            assert_eq!(maker.filler.is_some(), by_ring, "{access:?}");
        }
    }

    #[test]
    fn a_segment_that_is_half_removed_keeps_its_length_and_its_header() {
        let exe = std::env::current_exe().unwrap();
        let dir = tempfile::TempDir::new_in(exe.parent().unwrap()).unwrap();
        let (segment, bytes) = (SegmentId(3), 3 * REMOVE_BYTES + 4096);
        let path = path_of(dir.path(), segment);
        std::fs::write(&path, vec![7; bytes as usize]).unwrap();
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        file.sync_all().unwrap();
        let held = || file.metadata().unwrap().blocks() * 512;
        free(&file, bytes - REMOVE_BYTES, REMOVE_BYTES).unwrap();
        let mut real = workshop(dir.path().to_owned(), bytes, Access::Direct);
        // Who ends does not wait for it.
        assert!(real(Order::Remove(segment), &Signals::new(true, false)).is_err());
        assert!(file.metadata().unwrap().len() == bytes && held() < 3 * REMOVE_BYTES);
        assert_eq!(std::fs::read(&path).unwrap()[..4096], [7; 4096]);
        assert!(real(Order::Remove(segment), &Signals::new(false, false)).unwrap().is_none());
        assert!(held() < REMOVE_BYTES, "all but the first part went before the name");
        assert!(!path.exists());
    }
}
