//! The files that buffer one shard's snapshot and stream until they are applied.
//!
//! ```text
//! OFFSET-ID-NUMBER.rdb   a snapshot at this position, with a unique number
//! OFFSET-ID-NUMBER.new   a complete snapshot that is about to replace all other files
//! OFFSET-ID.stream       a segment of the stream, received under this replication ID
//! ```
//!
//! The segments are consecutive parts of one history. Everything is synced but the tail of the
//! last one, which the link syncs before it acknowledges it.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use server_common::atomic_file;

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
    is_refused: bool,
    segments: VecDeque<Segment>,
    /// When each part of the stream began to arrive, and its end offset.
    arrivals: VecDeque<(Instant, u64)>,
}

impl Spool {
    /// Opens the spool of a shard, which need not exist. Completes an interrupted `install`.
    pub(super) fn open(dir: PathBuf) -> Result<Self> {
        let (mut snapshot, mut staged, mut segments) = (None, None, Vec::new());
        let files = dir.exists().then(|| fs::read_dir(&dir)).transpose().map_err(at_path(&dir))?;
        for file in files.into_iter().flatten() {
            let file = file.map_err(at_path(&dir))?;
            let bytes = file.metadata().map_err(at_path(&dir))?.len();
            match Vec::from_iter(file.file_name().to_string_lossy().split(['-', '.']))[..] {
                [offset, id, "stream"] => segments.extend(
                    Position::parse(id, offset)
                        .map(|at| Segment { end: at.offset() + bytes, start: at }),
                ),
                [offset, id, number, kind @ ("rdb" | "new")] => {
                    let parts = Position::parse(id, offset).zip(number.parse().ok());
                    let found = if kind == "rdb" { &mut snapshot } else { &mut staged };
                    *found = parts.map(|(position, number)| Snapshot { position, number });
                }
                _ => {}
            }
        }
        segments.sort_by_key(|segment| (segment.start.offset(), segment.end));
        let (segments, arrivals) = (segments.into(), VecDeque::new());
        let mut spool = Self { dir, snapshot, is_refused: false, segments, arrivals };
        staged.map_or(Ok(()), |it| spool.replace_by(it)).map(|()| spool)
    }

    /// Prepares the spool for a link. Discards contents that cannot be applied in `stage`.
    pub(super) fn resume(mut self, stage: &Stage) -> Result<Self> {
        fs::create_dir_all(&self.dir).map_err(at_path(&self.dir))?;
        match stage {
            _ if self.is_applicable(stage, true) => {}
            Stage::Following { position, .. } => {
                self.clear()?;
                self.continue_at(position.clone())?;
            }
            _ => self.clear()?,
        }
        // The previous run may have synced nothing, and the directories may be new.
        self.snapshot.iter().try_for_each(|it| sync(&self.snapshot_path(it)))?;
        self.segments.iter().try_for_each(|it| sync(&self.segment_path(&it.start)))?;
        self.dir.ancestors().take(3).try_for_each(sync)?;
        self.arrivals.extend(self.end().map(|end| (Instant::now(), end.offset())));
        Ok(self)
    }

    /// Returns whether it can be applied in `stage`. `is_own` means that it is of the same import.
    pub(super) fn is_applicable(&self, stage: &Stage, is_own: bool) -> bool {
        self.continues(stage) || is_own && self.supersedes(stage)
    }

    /// Returns whether it has the rest of the stream or the snapshot that `stage` names.
    pub(super) fn continues(&self, stage: &Stage) -> bool {
        match (stage, &self.snapshot) {
            (Stage::Following { position, .. }, _) => !self.has_gap() && self.covers(position),
            (Stage::Loading { snapshot, .. }, Some(found)) => {
                found.number == *snapshot && self.starts_with_snapshot()
            }
            _ => false,
        }
    }

    /// Returns whether it can replace the keys of `stage`, provided that it is of the same import.
    fn supersedes(&self, stage: &Stage) -> bool {
        // A power failure can bring back a loaded snapshot, and cut off applied writes.
        let is_older = matches!((stage, self.end()), (Stage::Following { position, .. }, Some(end))
            if end.id() == position.id() && end.offset() < position.offset());
        self.starts_with_snapshot() && !is_older
    }

    /// Returns whether it has a complete snapshot, and all that was received after it.
    fn starts_with_snapshot(&self) -> bool {
        !self.has_gap() && self.snapshot.as_ref().is_some_and(|it| self.covers(&it.position))
    }

    fn has_gap(&self) -> bool {
        let mut pairs = self.segments.iter().zip(self.segments.iter().skip(1));
        pairs.any(|(first, second)| first.end != second.start.offset())
    }

    /// Returns the file that is being appended to, and the offset of its end.
    pub(super) fn tail(&self) -> Option<(PathBuf, u64)> {
        self.segments.back().map(|last| (self.segment_path(&last.start), last.end))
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
        self.snapshot.as_ref().filter(|_| !self.is_refused)
    }

    /// Hides the snapshot, and makes the link ask for another. The files stay until that arrives.
    pub(super) fn refuse(&mut self) {
        self.is_refused = true;
    }

    pub(super) fn is_refused(&self) -> bool {
        self.is_refused
    }

    pub(super) fn snapshot_path(&self, Snapshot { position, number }: &Snapshot) -> PathBuf {
        self.dir.join(format!("{}-{}-{number}.rdb", position.offset(), position.id()))
    }

    /// Returns the file in which to receive a snapshot.
    pub(super) fn partial_path(&self) -> PathBuf {
        self.dir.join("partial")
    }

    /// Replaces the contents by the snapshot that has been received and synced.
    pub(super) fn install(&mut self, position: Position, number: u64) -> Result<()> {
        let snapshot = Snapshot { position, number };
        let staged = self.snapshot_path(&snapshot).with_extension("new");
        fs::rename(self.partial_path(), staged).map_err(at_path(&self.dir))?;
        self.replace_by(snapshot)
    }

    /// Can be repeated after a crash, because nothing is appended before the rename is durable.
    fn replace_by(&mut self, staged: Snapshot) -> Result<()> {
        sync(&self.dir)?;
        self.clear()?;
        self.continue_at(staged.position.clone())?;
        let path = self.snapshot_path(&staged);
        fs::rename(path.with_extension("new"), &path).map_err(at_path(&path))?;
        (self.snapshot, self.is_refused) = (Some(staged), false);
        sync(&self.dir)
    }

    /// Starts a segment at the end of the stream, whose replication ID may have changed.
    pub(super) fn continue_at(&mut self, start: Position) -> Result<()> {
        if self.segments.back().is_none_or(|last| last.start != start) {
            let path = self.segment_path(&start);
            self.tail().map_or(Ok(()), |(previous, _)| sync(&previous))?;
            File::create(&path).map_err(at_path(&path))?;
            sync(&self.dir)?;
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

/// Makes a file or a directory durable.
pub(super) fn sync(path: &Path) -> Result<()> {
    // The model creates thousands of segments.
    let synced = if cfg!(test) { fs::metadata(path).map(drop) } else { atomic_file::sync(path) };
    synced.map_err(at_path(path))
}

fn remove(path: &Path) -> Result<()> {
    fs::remove_file(path).map_err(at_path(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_install_is_completed() {
        for others in [&["1-a-5.rdb", "1-a.stream"][..], &["1-a.stream"], &[], &["9-b.stream"]] {
            let dir = tempfile::tempdir().unwrap();
            others.iter().for_each(|name| fs::write(dir.path().join(name), "").unwrap());
            fs::write(dir.path().join("9-b-7.new"), "keys").unwrap();
            assert!(Spool::open(dir.path().into()).unwrap().starts_with_snapshot());
            assert_eq!(fs::read(dir.path().join("9-b-7.rdb")).unwrap(), b"keys");
            assert_eq!(dir.path().read_dir().unwrap().count(), 2);
        }
    }

    #[test]
    fn a_restart_keeps_a_snapshot_unless_the_target_is_ahead() {
        let (dir, start) = (tempfile::tempdir().unwrap(), Position::parse("a", "9").unwrap());
        let open = || Spool::open(dir.path().into()).unwrap();
        fs::write(open().partial_path(), "").unwrap();
        open().install(start.clone(), 7).unwrap();
        let at = |offset| Stage::Following { position: start.at(offset), db: 0 };
        let stages = [Stage::Empty, Stage::Loading { snapshot: 6, keys: 1 }, at(8), at(10)];
        let kept = stages.map(|stage| open().resume(&stage).unwrap().snapshot().is_some());
        assert_eq!(kept, [true, true, true, false]);
    }
}
