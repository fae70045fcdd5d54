//! Measures durable write speed and chooses a sync method.

use std::collections::VecDeque;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use raft_core::{Entry, EntryKind, GroupId, Index, LogId, Term};

use crate::arena::Blocks;
use crate::config::WalConfig;
use crate::disk::{Access, sync_dir};
use crate::error::{AppendError, OpenError, ProbeError, WalError};
use crate::op::{Mark, SyncMethod};
use crate::private;
use crate::record::BLOCK_BYTES;
use crate::spare::{Job, SEGMENT_MODE, Signals, worker};
use crate::uring::{Driver, DriverError, Wal};

#[cfg(test)]
mod tests;

/// The number of writes that [`probe_fsync`] times.
const WRITES: usize = 21;

/// The duration of each measurement in [`choose_sync`]. Each round measures the latency and the
/// throughput of both methods.
const SLICE: Duration = Duration::from_millis(25);

/// The number of rounds. The best result counts, because other disk activity only slows a round.
const ROUNDS: usize = 2;

/// The size of the single segment used to measure a method, which bounds the bytes written.
const SLICE_BYTES: u64 = 4 << 20;

/// The payload size of an entry in bytes, typical of a small command.
const PAYLOAD: usize = 256;

/// The number of concurrent writers in the throughput measurement.
const WRITERS: usize = 64;

/// The file in the measured directory that stores the chosen method.
const FILE: &str = "SYNC";

/// The measured speed of one sync method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncSpeed {
    /// Median latency of a durable append with a single writer.
    pub lone: Duration,
    /// Durable entries per second with 64 closed-loop writers.
    pub per_second: u64,
}

impl SyncSpeed {
    /// Slower than any measurement.
    const NONE: Self = Self { lone: Duration::MAX, per_second: 0 };

    fn better(self, other: Self) -> Self {
        let (lone, per_second) = (self.lone.min(other.lone), self.per_second);
        Self { lone, per_second: per_second.max(other.per_second) }
    }
}

/// The chosen sync method and the measurements behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncChoice {
    /// The method.
    pub method: SyncMethod,
    /// The speeds of [`SyncMethod::Dsync`] and [`SyncMethod::Flush`]; `None` if a saved choice was
    /// used.
    pub measured: Option<(SyncSpeed, SyncSpeed)>,
}

impl SyncChoice {
    /// Chooses `Flush` if it has at least 25% more throughput and at most 12.5% more latency,
    /// otherwise `Dsync`. Group commit compensates for a low batch rate, but not for latency.
    #[must_use]
    pub(crate) fn of(dsync: SyncSpeed, flush: SyncSpeed) -> Self {
        let as_soon = flush.lone <= dsync.lone + dsync.lone / 8;
        let more = flush.per_second >= dsync.per_second + dsync.per_second / 4;
        let method = if as_soon && more { SyncMethod::Flush } else { SyncMethod::Dsync };
        Self { method, measured: Some((dsync, flush)) }
    }
}

/// Returns the best sync method for `dir`, creating the directory if needed. The first call
/// measures for about 200 ms, plus the time to fill four 4 MiB files, and saves the choice in the
/// file `SYNC`. Remove that file to measure again.
///
/// # Errors
/// [`ProbeError::NoDirectIo`], [`ProbeError::Full`] or [`ProbeError::Io`].
pub fn choose_sync(dir: &Path) -> Result<SyncChoice, ProbeError> {
    let path = dir.join(FILE);
    let known = fs::read_to_string(&path).ok();
    let known = known.as_deref().and_then(|text| text.lines().next());
    if let Some(method) = known.and_then(SyncMethod::from_name) {
        return Ok(SyncChoice { method, measured: None });
    }
    let mut best = [SyncSpeed::NONE; 2];
    for _ in 0..ROUNDS {
        for (best, method) in best.iter_mut().zip([SyncMethod::Dsync, SyncMethod::Flush]) {
            *best = best.better(speed(dir, method)?);
        }
    }
    let [dsync, flush] = best;
    let choice = SyncChoice::of(dsync, flush);
    let failed = |source| ProbeError::of(dir, source);
    remember(dir, &path, &choice).map_err(failed)?;
    Ok(choice)
}

fn remember(dir: &Path, path: &Path, choice: &SyncChoice) -> io::Result<()> {
    let (dsync, flush) = choice.measured.unwrap_or_default();
    let draft = path.with_extension("tmp");
    let mut file = private::create_file(&draft)?;
    writeln!(file, "{}", choice.method)?;
    for (name, speed) in [("dsync", dsync), ("flush", flush)] {
        let (micros, rate) = (speed.lone.as_micros(), speed.per_second);
        writeln!(
            file,
            "measured {name}: {micros} us with 1 writer, {rate} entries/s with {WRITERS}"
        )?;
    }
    file.sync_all()?;
    fs::rename(draft, path)?;
    sync_dir(dir)
}

/// Measures a real WAL with the method `sync`, in a temporary subdirectory.
fn speed(dir: &Path, sync: SyncMethod) -> Result<SyncSpeed, ProbeError> {
    let own = dir.join(format!("probe-{}-{sync}.tmp", std::process::id()));
    let measured = run(&own, sync);
    let removed = fs::remove_dir_all(&own);
    let failed = |source| ProbeError::of(dir, source);
    let speed = measured.map_err(|error| match error {
        DriverError::Open(OpenError::NoDirectIo { .. }) => {
            ProbeError::NoDirectIo { dir: dir.to_owned() }
        }
        DriverError::Open(OpenError::Io { source, .. }) | DriverError::Ring(source) => {
            failed(source)
        }
        DriverError::Wal(WalError::Write { os_error, .. } | WalError::Flush { os_error, .. }) => {
            failed(io::Error::from_raw_os_error(os_error))
        }
        other => failed(io::Error::other(other)),
    })?;
    removed.map_err(failed)?;
    Ok(speed)
}

fn run(dir: &Path, sync: SyncMethod) -> Result<SyncSpeed, DriverError> {
    let usual = WalConfig::new(dir).synced_by(sync);
    let config = WalConfig { segment_bytes: SLICE_BYTES, ..usual };
    let access = Access::direct(sync);
    let mut real = worker(dir.to_owned(), SLICE_BYTES, access);
    // Create only one segment, because preparing the next would distort the measurement.
    let mut only = true;
    let one = move |job: Job, signals: &Signals| {
        if std::mem::take(&mut only) {
            return real(job, signals);
        }
        while !signals.is_stopped() {
            thread::sleep(Duration::from_millis(2));
        }
        Err(io::ErrorKind::Interrupted.into())
    };
    let (wal, _) = Wal::open_with(config, access, Box::new(one))?;
    let mut log = Driver::over(wal)?;
    let mut load = Load { next: 1 };
    let lone = load.lone(&mut log)?;
    let per_second = load.stream(&mut log)?;
    log.close()?;
    Ok(SyncSpeed { lone, per_second })
}

/// Fails if a write finds no space, which the WAL would repeat for ever.
fn wait_until_durable(log: &mut Driver, mark: Mark) -> Result<(), DriverError> {
    while log.wal().durable() < mark {
        if let Some(os_error) = log.wal().segment_error().filter(|_| log.wal().awaits_space()) {
            return Err(io::Error::from_raw_os_error(os_error).into());
        }
        log.turn(SLICE)?;
    }
    Ok(())
}

/// A generator of small consecutive entries.
struct Load {
    next: u64,
}

impl Load {
    fn append(&mut self, log: &mut Driver) -> Result<Mark, DriverError> {
        let id = LogId::new(Term(1), Index(self.next));
        let entry = Entry { id, kind: EntryKind::Normal, data: vec![0x5A; PAYLOAD].into() };
        self.next += 1;
        // The errno tells the caller whether the disk is full.
        let refused = |error| match error {
            AppendError::StorageFull { .. } => io::Error::from_raw_os_error(libc::ENOSPC),
            AppendError::NoSegment { os_error, .. } => io::Error::from_raw_os_error(os_error),
            other => io::Error::other(other),
        };
        Ok(log.wal_mut().append(GroupId(1), None, &[entry]).map_err(refused)?)
    }

    /// Returns the median latency of a single writer.
    fn lone(&mut self, log: &mut Driver) -> Result<Duration, DriverError> {
        let (started, mut times) = (Instant::now(), Vec::new());
        while times.is_empty()
            || started.elapsed() < SLICE && log.wal().stats().bytes < SLICE_BYTES / 2
        {
            let begun = Instant::now();
            let mark = self.append(log)?;
            wait_until_durable(log, mark)?;
            times.push(begun.elapsed());
        }
        times.sort_unstable();
        Ok(times[times.len() / 2])
    }

    /// Returns the entries per second of closed-loop writers. Concurrent appends share a batch, as
    /// in a server.
    fn stream(&mut self, log: &mut Driver) -> Result<u64, DriverError> {
        let (started, first) = (Instant::now(), self.next);
        let mut waiting = VecDeque::new();
        while started.elapsed() < SLICE && log.wal().stats().bytes < SLICE_BYTES * 3 / 4 {
            while waiting.len() < WRITERS {
                waiting.push_back(self.append(log)?);
            }
            log.turn(SLICE)?;
            let durable = log.wal().durable();
            while waiting.front().is_some_and(|mark| *mark <= durable) {
                waiting.pop_front();
            }
        }
        wait_until_durable(log, waiting.pop_back().unwrap_or_default())?;
        Ok(((self.next - first) as f64 / started.elapsed().as_secs_f64()) as u64)
    }
}

/// Returns the median latency of a durable 4 KiB write in `dir`, creating the directory if needed.
/// Uses direct I/O if supported, otherwise a buffered write and a flush.
///
/// # Errors
/// [`ProbeError::Full`] or [`ProbeError::Io`].
pub fn probe_fsync(dir: &Path) -> Result<Duration, ProbeError> {
    let path = dir.join(format!("probe-{}.tmp", std::process::id()));
    let direct = measure(dir, &path, Access::Direct);
    let measured = match direct {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            measure(dir, &path, Access::Buffered)
        }
        other => other,
    };
    let removed = fs::remove_file(&path);
    let failed = |source| ProbeError::of(dir, source);
    let median = measured.map_err(failed)?;
    removed.map_err(failed)?;
    Ok(median)
}

fn measure(dir: &Path, path: &Path, access: Access) -> io::Result<Duration> {
    // Only a new directory is made private, because a probe may run in any directory.
    if !dir.exists() {
        private::create_dir(dir)?;
    }
    let mut options = OpenOptions::new();
    options.mode(SEGMENT_MODE);
    options.write(true).create(true).truncate(true).custom_flags(access.flag());
    let file = options.open(path)?;
    let zeros = Blocks::zeroed(WRITES * BLOCK_BYTES);
    file.write_all_at(zeros.bytes(), 0)?;
    file.sync_all()?;
    drop(file);
    let file = access.open(path)?;
    let mut block = Blocks::zeroed(BLOCK_BYTES);
    block.bytes_mut().fill(0x5A);
    let mut times = [Duration::ZERO; WRITES];
    for (i, time) in times.iter_mut().enumerate() {
        let start = Instant::now();
        file.write_all_at(block.bytes(), (i * BLOCK_BYTES) as u64)?;
        if access == Access::Buffered {
            file.sync_data()?;
        }
        *time = start.elapsed();
    }
    times.sort_unstable();
    Ok(times[WRITES / 2])
}
