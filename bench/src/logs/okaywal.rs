//! Driver for okaywal, which stores plain byte chunks without groups or an index.
//!
//! It is tuned for this load: segments of FlareDB's size, recycled immediately, and a buffer that
//! holds a whole batch.

use std::path::Path;
use std::time::Instant;

use hdrhistogram::Histogram;
use okaywal::{Configuration, Entry, EntryId, LogManager, SegmentReader, WriteAheadLog};

use super::stage::{self, Stage};
use super::{AppendResult, Corpus, Load, LogSystem, OKAYWAL, unexpected};
use crate::error::BenchError;

pub(crate) const SYSTEM: LogSystem = LogSystem { name: OKAYWAL, append, reopen: None };

const SEGMENT_BYTES: u32 = 64 << 20;
/// The log switches segments at this size, which leaves room for the largest batch.
const SEGMENT_FULL: u64 = 58 << 20;
const BUFFER_BYTES: usize = 256 << 10;

/// Discards each segment as soon as it is full.
#[derive(Debug)]
struct DiscardSegments;

impl LogManager for DiscardSegments {
    fn recover(&mut self, _: &mut Entry<'_>) -> std::io::Result<()> {
        Ok(())
    }

    fn checkpoint_to(
        &mut self,
        _: EntryId,
        _: &mut SegmentReader,
        _: &WriteAheadLog,
    ) -> std::io::Result<()> {
        Ok(())
    }
}

fn append(dir: &Path, load: &Load, corpus: &Corpus) -> Result<AppendResult, BenchError> {
    let (threads, batch) = load.threads();
    let log = Configuration::default_for(dir.join("log"))
        .preallocate_bytes(SEGMENT_BYTES)
        .checkpoint_after_bytes(SEGMENT_FULL)
        .buffer_bytes(BUFFER_BYTES)
        .open(DiscardSegments)
        .map_err(unexpected)?;
    let (latency, usage) = stage::run(dir, load, threads, |thread, stage| {
        stage.ready();
        run(&log, thread as u64, batch, load, corpus, stage)
    })?;
    log.shutdown().map_err(unexpected)?;
    Ok(AppendResult { latency, usage, segment_waits: None })
}

fn run(
    log: &WriteAheadLog,
    thread: u64,
    batch: usize,
    load: &Load,
    corpus: &Corpus,
    stage: &Stage,
) -> Result<Histogram<u64>, BenchError> {
    let mut tally = stage.tally()?;
    let mut sent = thread;
    while stage.is_running() {
        let at = Instant::now();
        let mut entry = log.begin_entry().map_err(unexpected)?;
        for _ in 0..batch {
            entry.write_chunk(&corpus.payload(sent, load.payload)).map_err(unexpected)?;
            sent += 1;
        }
        entry.commit().map_err(unexpected)?;
        tally.record(at.elapsed(), batch as u64);
    }
    Ok(tally.into_latency())
}
