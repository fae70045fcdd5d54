//! Driver for FlareDB's WAL: one thread with its own io_uring.

use std::collections::VecDeque;
use std::path::Path;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use raft_core::{Entry, GroupId, Index};
use wal::record::{BATCH_HEADER_BYTES, BLOCK_BYTES, record_bytes};
use wal::uring::{Driver, DriverError};
use wal::{LogReader, Mark, SegmentId, Wal, WalConfig};

use super::reopen::FILL_BATCH;
use super::stage::{self, Stage};
use super::{AppendResult, Corpus, EntryReader, GROUPS, Load, LogSystem, Reopen, unexpected};
use crate::error::{BenchError, Context};
use crate::files;

/// The WAL in steady state: groups purge old entries, and segments are recycled.
pub(crate) const SYSTEM: LogSystem =
    LogSystem { name: "FlareDB", append: append_recycled, reopen: Some(Reopen { fill, open }) };

/// A growing WAL, which shows the cost of creating segments.
pub(crate) const NEW: LogSystem =
    LogSystem { name: "FlareDB new", append: append_new, reopen: None };

/// The segments in steady state: active, awaiting a purge, and spare.
const RECYCLED_SEGMENTS: u64 = 8;

/// The longest wait of one loop iteration.
const WAIT: Duration = Duration::from_millis(100);

fn config(dir: &Path) -> WalConfig {
    WalConfig::new(dir.join("log"))
}

fn append_recycled(dir: &Path, load: &Load, corpus: &Corpus) -> Result<AppendResult, BenchError> {
    let log_dir = config(dir).dir;
    std::fs::create_dir_all(&log_dir).context("creating the WAL directory")?;
    let zeros = vec![0; 1 << 20];
    for segment in 1..=RECYCLED_SEGMENTS {
        let path = log_dir.join(SegmentId(segment).to_string());
        files::fill(&path, load.segment_bytes, &zeros)?;
        files::evict(&path)?;
    }
    append(dir, load, corpus, Some(load.segment_bytes))
}

fn append_new(dir: &Path, load: &Load, corpus: &Corpus) -> Result<AppendResult, BenchError> {
    append(dir, load, corpus, None)
}

/// Runs the load. All groups purge their durable entries after every `purge_every` bytes.
fn append(
    dir: &Path,
    load: &Load,
    corpus: &Corpus,
    purge_every: Option<u64>,
) -> Result<AppendResult, BenchError> {
    let waits = std::sync::atomic::AtomicU64::new(0);
    let purge_every = purge_every.map(|bytes| bytes / record_bytes(load.payload) as u64);
    let (latency, usage) = stage::run(dir, load, 1, |_, stage| {
        let opened = Driver::open(WalConfig { segment_bytes: load.segment_bytes, ..config(dir) });
        stage.ready();
        let (mut log, _) = opened.map_err(unexpected)?;
        let latency = run(&mut log, load, corpus, purge_every, stage)?;
        waits.store(log.wal().stats().spare_misses, std::sync::atomic::Ordering::Relaxed);
        log.close().map_err(unexpected)?;
        Ok(latency)
    })?;
    Ok(AppendResult { latency, usage, segment_waits: Some(waits.into_inner()) })
}

fn purge(log: &mut Driver) -> Result<(), BenchError> {
    let reader = log.wal().reader();
    for group in (1..=GROUPS).map(GroupId) {
        log.wal_mut().purge(group, reader.last_index(group)).map_err(unexpected)?;
    }
    Ok(())
}

/// Batches in flight while a log is filled.
const FILL_DEPTH: u64 = 32;

/// Appends with the same start time and log sequence number.
struct Waiting {
    mark: Mark,
    at: Instant,
    appends: u64,
}

fn run(
    log: &mut Driver,
    load: &Load,
    corpus: &Corpus,
    purge_every: Option<u64>,
    stage: &Stage,
) -> Result<Histogram<u64>, BenchError> {
    let mut purge_at = purge_every.unwrap_or(u64::MAX);
    let mut tally = stage.tally()?;
    let mut waiting: VecDeque<Waiting> = VecDeque::new();
    let (mut sent, mut in_flight) = (0, 0);
    while stage.is_running() {
        let at = Instant::now();
        while in_flight < load.outstanding {
            let (group, entry) = corpus.entry(sent, load.payload);
            let mark = log.wal_mut().append(group, None, &[entry]).map_err(unexpected)?;
            match waiting.back_mut().filter(|last| last.mark == mark && last.at == at) {
                Some(last) => last.appends += 1,
                None => waiting.push_back(Waiting { mark, at, appends: 1 }),
            }
            sent += 1;
            in_flight += 1;
        }
        if sent >= purge_at {
            purge(log)?;
            purge_at += purge_every.unwrap_or(u64::MAX);
        }
        log.turn(WAIT).map_err(unexpected)?;
        let (durable, now) = (log.wal().durable(), Instant::now());
        let done = waiting.partition_point(|first| first.mark <= durable);
        for first in waiting.drain(..done) {
            tally.record(now - first.at, first.appends);
            in_flight -= first.appends as usize;
        }
    }
    Ok(tally.into_latency())
}

fn fill(dir: &Path, corpus: &Corpus, entries: u64, payload: usize) -> Result<(), BenchError> {
    fill_log(dir, corpus, entries, payload).map_err(unexpected)
}

fn fill_log(
    dir: &Path,
    corpus: &Corpus,
    entries: u64,
    payload: usize,
) -> Result<(), Box<dyn std::error::Error>> {
    let batch_bytes_max = BATCH_HEADER_BYTES + FILL_BATCH as usize * record_bytes(payload);
    let (batch_bytes_max, depth) = (batch_bytes_max.max(BLOCK_BYTES), FILL_DEPTH as usize);
    let settings = WalConfig { batch_bytes_max, depth, ..config(dir) };
    let (mut log, _) = Driver::open(settings)?;
    for number in 0..entries {
        let (group, entry) = corpus.entry(number, payload);
        let mark = log.wal_mut().append(group, None, &[entry])?;
        let full = (number + 1) % (FILL_BATCH * FILL_DEPTH) == 0;
        if full || number == entries - 1 {
            log.run_until(mark)?;
        }
    }
    log.close().map_err(DriverError::into)
}

struct OpenLog {
    reader: LogReader,
    entries: Vec<Entry>,
    _wal: Wal,
}

fn open(dir: &Path) -> Result<Box<dyn EntryReader>, BenchError> {
    let (wal, _) = Wal::open(config(dir)).map_err(unexpected)?;
    Ok(Box::new(OpenLog { reader: wal.reader(), entries: Vec::new(), _wal: wal }))
}

impl EntryReader for OpenLog {
    fn read(
        &mut self,
        group: u64,
        index: u64,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<(), BenchError> {
        self.entries.clear();
        let (from, to) = (Index(index), Index(index + 1));
        self.reader
            .entries(GroupId(group), from, to, usize::MAX, &mut self.entries)
            .map_err(unexpected)?;
        self.entries.iter().for_each(|entry| visit(&entry.data));
        Ok(())
    }
}
