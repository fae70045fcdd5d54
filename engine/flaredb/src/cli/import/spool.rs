//! The files that buffer one shard's snapshot and stream until they are applied.
//!
//! ```text
//! OFFSET-ID-NUMBER.rdb   a snapshot at this position, with a unique number
//! OFFSET-ID.stream       a segment of the stream, received under this replication ID
//! ```
//!
//! The segments are consecutive parts of one history. They are not synced: the source can send
//! a lost tail again.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::checkpoint::{Position, Stage};
use super::error::{Result, at_path};

const SEGMENT_BYTES: u64 = if cfg!(test) { 256 } else { 32 << 20 };
const LAG_RESOLUTION: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct Snapshot {
    position: Position,
    /// Two snapshots at one position may order their keys differently.
    number: u64,
}

impl Snapshot {
    pub(super) fn position(&self) -> &Position {
        &self.position
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }
}

struct Segment {
    start: Position,
    end: u64,
}

pub(super) struct Spool {
    dir: PathBuf,
    snapshot: Option<Snapshot>,
    segments: VecDeque<Segment>,
    /// When each part of the stream began to arrive, and its end offset.
    arrivals: VecDeque<(Instant, u64)>,
}

impl Spool {
    /// Opens the spool of a shard, and discards its contents unless they continue `stage`.
    pub(super) fn open(dir: PathBuf, stage: &Stage) -> Result<Self> {
        fs::create_dir_all(&dir).map_err(at_path(&dir))?;
        let (mut snapshot, mut segments) = (None, Vec::new());
        for file in fs::read_dir(&dir).map_err(at_path(&dir))? {
            let file = file.map_err(at_path(&dir))?;
            let bytes = file.metadata().map_err(at_path(&dir))?.len();
            match Vec::from_iter(file.file_name().to_string_lossy().split(['-', '.']))[..] {
                [offset, id, "stream"] => segments.extend(
                    Position::parse(id, offset)
                        .map(|at| Segment { end: at.offset() + bytes, start: at }),
                ),
                [offset, id, number, "rdb"] => {
                    let parts = Position::parse(id, offset).zip(number.parse().ok());
                    snapshot = parts.map(|(position, number)| Snapshot { position, number });
                }
                _ => {}
            }
        }
        segments.sort_by_key(|segment| (segment.start.offset(), segment.end));
        let has_gap = segments.windows(2).any(|pair| pair[0].end != pair[1].start.offset());
        let mut spool =
            Self { dir, snapshot, segments: segments.into(), arrivals: VecDeque::new() };
        match (stage, &spool.snapshot) {
            (Stage::Following { position, .. }, _) if !has_gap && spool.covers(position) => {}
            (Stage::Following { position, .. }, _) => {
                spool.clear()?;
                spool.continue_at(position.clone())?;
            }
            (Stage::Loading { snapshot, .. }, Some(found))
                if !has_gap && found.number == *snapshot && spool.covers(&found.position) => {}
            _ => spool.clear()?,
        }
        spool.arrivals.extend(spool.end().map(|end| (Instant::now(), end.offset())));
        Ok(spool)
    }

    /// Returns whether `position` is in this history, and all that was received after it is here.
    pub(super) fn covers(&self, position: &Position) -> bool {
        let extends = |it: &Segment| it.start.id() == position.id() && position.offset() <= it.end;
        self.segments.front().is_some_and(|first| first.start.offset() <= position.offset())
            && self.segments.iter().any(extends)
    }

    /// Returns the position from which the source must continue.
    pub(super) fn end(&self) -> Option<Position> {
        self.segments.back().map(|last| last.start.at(last.end))
    }

    /// Returns the bytes received after `applied`, and for how long the first have waited.
    pub(super) fn lag(&self, applied: &Position) -> Option<(u64, Duration)> {
        let bytes = self.end().filter(|_| self.covers(applied))?.offset() - applied.offset();
        let oldest = self.arrivals.iter().find(|(_, end)| *end > applied.offset());
        Some((bytes, oldest.map_or(Duration::ZERO, |(time, _)| time.elapsed())))
    }

    pub(super) fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_ref()
    }

    pub(super) fn snapshot_path(&self, Snapshot { position, number }: &Snapshot) -> PathBuf {
        self.dir.join(format!("{}-{}-{number}.rdb", position.offset(), position.id()))
    }

    /// Returns the file in which to receive a snapshot.
    pub(super) fn partial_path(&self) -> PathBuf {
        self.dir.join("partial")
    }

    /// Replaces the contents by the snapshot that has been received.
    pub(super) fn install(&mut self, position: Position, number: u64) -> Result<()> {
        self.clear()?;
        let snapshot = Snapshot { position: position.clone(), number };
        fs::rename(self.partial_path(), self.snapshot_path(&snapshot))
            .map_err(at_path(&self.dir))?;
        self.snapshot = Some(snapshot);
        self.continue_at(position)
    }

    /// Starts a segment at the end of the stream, whose replication ID may have changed.
    pub(super) fn continue_at(&mut self, start: Position) -> Result<()> {
        if self.segments.back().is_none_or(|last| last.start != start) {
            let path = self.segment_path(&start);
            File::create(&path).map_err(at_path(&path))?;
            self.segments.push_back(Segment { end: start.offset(), start });
        }
        Ok(())
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<()> {
        let Some(Segment { start, end }) = self.segments.back() else { return Ok(()) };
        let (path, start) = (self.segment_path(start), start.clone());
        let end = end + bytes.len() as u64;
        let file = OpenOptions::new().append(true).open(&path);
        file.and_then(|mut file| file.write_all(bytes)).map_err(at_path(&path))?;
        self.segments.back_mut().into_iter().for_each(|last| last.end = end);
        match self.arrivals.back_mut().filter(|(time, _)| time.elapsed() < LAG_RESOLUTION) {
            Some(arrival) => arrival.1 = end,
            None => self.arrivals.push_back((Instant::now(), end)),
        }
        if end - start.offset() < SEGMENT_BYTES { Ok(()) } else { self.continue_at(start.at(end)) }
    }

    /// Returns up to `length` bytes from an offset that the spool covers.
    pub(super) fn read(&self, offset: u64, length: u64) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        for Segment { start, end } in &self.segments {
            let (from, to) = (start.offset().max(offset), (offset + length).min(*end));
            if from < to {
                let (path, filled) = (self.segment_path(start), bytes.len());
                bytes.append(&mut vec![0; (to - from) as usize]);
                let read =
                    |file: File| file.read_exact_at(&mut bytes[filled..], from - start.offset());
                File::open(&path).and_then(read).map_err(at_path(&path))?;
            }
        }
        Ok(bytes)
    }

    /// Deletes the snapshot, and the segments that end before `offset`.
    pub(super) fn trim(&mut self, offset: u64) -> Result<()> {
        self.arrivals.drain(..self.arrivals.partition_point(|(_, end)| *end <= offset));
        if let Some(snapshot) = self.snapshot.take() {
            remove(&self.snapshot_path(&snapshot))?;
        }
        while let Some(first) = self.segments.front().filter(|first| first.end < offset) {
            remove(&self.segment_path(&first.start))?;
            self.segments.pop_front();
        }
        Ok(())
    }

    fn clear(&mut self) -> Result<()> {
        self.trim(u64::MAX)
    }

    fn segment_path(&self, start: &Position) -> PathBuf {
        self.dir.join(format!("{}-{}.stream", start.offset(), start.id()))
    }
}

fn remove(path: &Path) -> Result<()> {
    fs::remove_file(path).map_err(at_path(path))
}
