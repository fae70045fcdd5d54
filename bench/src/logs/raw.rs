//! Raw disk baseline: writes the blocks that FlareDB's WAL would write, without a log.

use std::fs::{File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Instant;

use hdrhistogram::Histogram;
use wal::record::{BATCH_HEADER_BYTES, record_bytes, whole_blocks};
use wal::{Blocks, HUGE_BYTES, WalConfig};

use super::stage::{self, Stage};
use super::{AppendResult, Corpus, Load, LogSystem};
use crate::error::{BenchError, Context};
use crate::files;

pub(crate) const SYSTEM: LogSystem = LogSystem { name: "disk", append, reopen: None };

/// The size of each read of a scan.
const READ_BYTES: usize = 8 << 20;

/// The disk writes that FlareDB's WAL issues for a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    /// Bytes per write.
    pub(crate) bytes: usize,
    /// Appends per write.
    pub(crate) appends: usize,
    /// Writes in flight.
    pub(crate) depth: usize,
}

impl Shape {
    /// Returns the writes under the WAL's default settings.
    pub(crate) fn of(outstanding: usize, payload: usize) -> Self {
        let settings = WalConfig::new("");
        let unit = record_bytes(payload);
        let room = (settings.batch_bytes_max - BATCH_HEADER_BYTES) / unit;
        let depth = outstanding.div_ceil(room.max(1)).min(settings.depth);
        let appends = outstanding.div_ceil(depth).min(room.max(1));
        Self { bytes: whole_blocks(BATCH_HEADER_BYTES + appends * unit), appends, depth }
    }
}

fn append(dir: &Path, load: &Load, corpus: &Corpus) -> Result<AppendResult, BenchError> {
    let shape = Shape::of(load.outstanding, load.payload);
    let path = dir.join("disk");
    // Each writer cycles through a region that was filled before.
    files::fill(&path, shape.depth as u64 * load.segment_bytes, &corpus.payload(0, 1 << 20))?;
    files::evict(&path)?;
    let file = files::open_direct(&path)?;
    let (latency, usage) = stage::run(dir, load, shape.depth, |writer, stage| {
        stage.ready();
        let start = writer as u64 * load.segment_bytes;
        write(&file, start..start + load.segment_bytes, shape, corpus, stage)
    })?;
    Ok(AppendResult { latency, usage, segment_waits: None })
}

fn write(
    file: &File,
    region: Range<u64>,
    shape: Shape,
    corpus: &Corpus,
    stage: &Stage,
) -> Result<Histogram<u64>, BenchError> {
    // Large enough for huge pages, which FlareDB's WAL also uses.
    let mut memory = Blocks::zeroed(shape.bytes.max(HUGE_BYTES));
    let memory = &mut memory.bytes_mut()[..shape.bytes];
    memory.copy_from_slice(&corpus.payload(region.start, shape.bytes));
    let mut tally = stage.tally()?;
    let mut at = region.start;
    while stage.is_running() {
        let started = Instant::now();
        file.write_all_at(memory, at).context("writing the test file")?;
        tally.record(started.elapsed(), shape.appends as u64);
        at += shape.bytes as u64;
        if at + shape.bytes as u64 > region.end {
            at = region.start;
        }
    }
    Ok(tally.into_latency())
}

/// Reads all segments of a FlareDB WAL sequentially with direct I/O, without verifying them.
/// Returns the bytes read.
pub(crate) fn scan(dir: &Path) -> Result<u64, BenchError> {
    let mut memory = Blocks::zeroed(READ_BYTES);
    let mut total = 0;
    for path in files::list(&dir.join("log"))? {
        if path.extension().is_none_or(|extension| extension != "seg") {
            continue;
        }
        let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(&path);
        let file = file.context(format!("opening {} with O_DIRECT", path.display()))?;
        let mut at = 0;
        loop {
            let read = file.read_at(memory.bytes_mut(), at).context("reading the log")?;
            if read == 0 {
                break;
            }
            at += read as u64;
        }
        total += at;
    }
    Ok(total)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn writes_have_the_shape_of_ours() {
        assert_eq!(Shape::of(1, 128), Shape { bytes: 4_096, appends: 1, depth: 1 });
        assert_eq!(Shape::of(64, 4096), Shape { bytes: 266_240, appends: 64, depth: 1 });
        assert_eq!(Shape::of(1024, 1024), Shape { bytes: 548_864, appends: 512, depth: 2 });
        assert_eq!(Shape::of(1024, 4096), Shape { bytes: 960 << 10, appends: 237, depth: 2 });
    }
}
