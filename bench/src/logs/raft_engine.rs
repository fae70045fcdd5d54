//! Driver for raft-engine, TiKV's log.
//!
//! It is tuned for this load. Files are zero-filled and flushed in advance, like recycled ones, so
//! writes change no file system metadata. Compression is off, as the payloads are incompressible,
//! and entries share their payload bytes.

use std::path::Path;
use std::time::Instant;

use hdrhistogram::Histogram;
use raft::eraftpb::Entry;
use raft_engine::{Config, Engine, LogBatch, MessageExt, ReadableSize};

use super::reopen::FILL_BATCH;
use super::stage::{self, Stage};
use super::unexpected;
use super::{
    AppendResult, Corpus, EntryReader, GROUPS, Load, LogSystem, RAFT_ENGINE, Reopen,
    group_and_index,
};
use crate::error::BenchError;
use crate::files;

pub(crate) const SYSTEM: LogSystem =
    LogSystem { name: RAFT_ENGINE, append, reopen: Some(Reopen { fill, open }) };

const FILE_BYTES: u64 = 128 << 20;
/// Upper bounds of its bytes per second, with small and with large batches.
const RATE_MAX: (f64, f64) = (0.4e9, 1.5e9);
/// The limit on files that are zero-filled in advance.
const PREFILLED_FILES_MAX: u64 = 24;

struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

fn config(dir: &Path, prefilled_files: u64) -> Config {
    let mut config = Config {
        dir: dir.join("log").to_string_lossy().into_owned(),
        recovery_threads: 1,
        batch_compression_threshold: ReadableSize(0),
        target_file_size: ReadableSize(FILE_BYTES),
        ..Config::default()
    };
    if prefilled_files > 0 {
        // raft-engine prefills 1.5 times this size.
        let bytes = ReadableSize(FILE_BYTES * prefilled_files.div_ceil(3) * 2);
        config.prefill_for_recycle = true;
        config.prefill_limit = Some(bytes);
        config.purge_threshold = bytes;
    }
    config
}

fn append(dir: &Path, load: &Load, corpus: &Corpus) -> Result<AppendResult, BenchError> {
    let (threads, batch) = load.threads();
    let engine = Engine::open(config(dir, prefilled_files(load))).map_err(unexpected)?;
    flush(dir)?;
    let (latency, usage) = stage::run(dir, load, threads, |thread, stage| {
        stage.ready();
        run(&engine, (thread as u64, threads as u64), batch, load, corpus, stage)
    })?;
    Ok(AppendResult { latency, usage, segment_waits: None })
}

/// Returns enough files for the whole load, up to the limit.
fn prefilled_files(load: &Load) -> u64 {
    load.bytes_at_most(RATE_MAX).div_ceil(FILE_BYTES).min(PREFILLED_FILES_MAX)
}

/// Runs one writer thread. Threads use disjoint groups.
fn run(
    engine: &Engine,
    (thread, threads): (u64, u64),
    batch: usize,
    load: &Load,
    corpus: &Corpus,
    stage: &Stage,
) -> Result<Histogram<u64>, BenchError> {
    let mut tally = stage.tally()?;
    let own_groups = GROUPS / threads;
    let mut sent = 0;
    let mut appends = LogBatch::with_capacity(batch);
    while stage.is_running() {
        let at = Instant::now();
        for _ in 0..batch {
            let group = 1 + thread * own_groups + sent % own_groups;
            let payload = corpus.payload(sent, load.payload);
            add(&mut appends, group, 1 + sent / own_groups, payload)?;
            sent += 1;
        }
        engine.write(&mut appends, true).map_err(unexpected)?;
        tally.record(at.elapsed(), batch as u64);
    }
    Ok(tally.into_latency())
}

fn add(
    batch: &mut LogBatch,
    group: u64,
    index: u64,
    payload: raft_core::Bytes,
) -> Result<(), BenchError> {
    let entry = Entry { index, term: 1, data: payload, ..Entry::default() };
    batch.add_entries::<Entries>(group, &[entry]).map_err(unexpected)
}

fn fill(dir: &Path, corpus: &Corpus, entries: u64, payload: usize) -> Result<(), BenchError> {
    let engine = Engine::open(config(dir, 0)).map_err(unexpected)?;
    let mut batch = LogBatch::with_capacity(FILL_BATCH as usize);
    for number in 0..entries {
        let (group, index) = group_and_index(number);
        add(&mut batch, group, index, corpus.payload(number, payload))?;
        if number % FILL_BATCH == FILL_BATCH - 1 || number == entries - 1 {
            engine.write(&mut batch, false).map_err(unexpected)?;
        }
    }
    drop(engine);
    flush(dir)
}

/// Flushes all files, because `Engine::sync` does nothing without a batch.
fn flush(dir: &Path) -> Result<(), BenchError> {
    files::list(&dir.join("log"))?.iter().try_for_each(|path| files::flush(path).map(drop))
}

struct OpenLog(Engine);

fn open(dir: &Path) -> Result<Box<dyn EntryReader>, BenchError> {
    Ok(Box::new(OpenLog(Engine::open(config(dir, 0)).map_err(unexpected)?)))
}

impl EntryReader for OpenLog {
    fn read(
        &mut self,
        group: u64,
        index: u64,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<(), BenchError> {
        let found = self.0.get_entry::<Entries>(group, index).map_err(unexpected)?;
        found.iter().for_each(|entry| visit(&entry.data));
        Ok(())
    }
}
