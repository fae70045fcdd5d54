//! Read-only access to the segment files of a directory.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::InspectError;
use crate::arena::Blocks;
use crate::disk::{self, io_error, lock_file, path_of};
use crate::error::OpenError;
use crate::file_system::open_direct;
use crate::newest;
use crate::op::SegmentId;
use crate::record::BLOCK_BYTES;
use crate::recover::{Medium, Survey, recover};
use crate::salvage::{self, BadBlock};
use crate::segment::{Head, SEGMENT_BYTES_MAX, SegmentHeader};

/// The files of a stopped or running WAL.
///
/// Reads use direct I/O if the file system supports it. Nothing is written, created or flushed.
#[derive(Debug)]
pub struct Files {
    dir: PathBuf,
    open: Option<(SegmentId, File)>,
    live: bool,
    lock: Option<File>,
    /// The unreadable blocks found so far.
    bad: Vec<BadBlock>,
}

impl Files {
    /// Opens the files of a stopped WAL, and locks out writers until this value is dropped.
    ///
    /// # Errors
    /// [`OpenError::Locked`] if the WAL is in use, or [`InspectError::NoLog`].
    pub fn open(dir: impl Into<PathBuf>) -> Result<Self, InspectError> {
        let mut files = Self::live(dir)?;
        files.live = false;
        let path = files.dir.join("LOCK");
        match File::open(&path) {
            Ok(file) => files.lock = Some(lock_file(file, &files.dir)?),
            // Opening a WAL creates this file first, so the WAL is not open.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(io_error("open", &path, error).into()),
        }
        Ok(files)
    }

    /// Opens the files of a WAL that may be in use. Reads may see partial writes or removed files.
    ///
    /// # Errors
    /// [`InspectError::NoLog`], [`OpenError::Io`].
    pub fn live(dir: impl Into<PathBuf>) -> Result<Self, InspectError> {
        let dir = dir.into();
        let mut files = Self { dir, open: None, live: true, lock: None, bad: Vec::new() };
        if files.segments()?.is_empty() && files.newest_segment() == SegmentId(0) {
            return Err(InspectError::NoLog { dir: files.dir });
        }
        Ok(files)
    }

    /// Returns the directory.
    #[must_use]
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns whether the WAL may be in use.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        self.live
    }

    /// Locks the directory, even if it had no `LOCK` file. Also closes the cached file, whose name
    /// may be about to refer to another file.
    pub(super) fn lock_for_changes(&mut self) -> Result<(), OpenError> {
        self.open = None;
        if self.lock.is_none() {
            self.lock = Some(disk::lock(&self.dir)?);
        }
        Ok(())
    }

    /// Runs recovery as a starting node would.
    pub(super) fn recover(&mut self, store: u128, core: u32) -> Result<Survey, OpenError> {
        self.bad.clear();
        let found = recover(self, store, core);
        let mut bad = std::mem::take(&mut self.bad);
        bad.sort_unstable();
        bad.dedup();
        let dir = self.dir.clone();
        salvage::check_bad_blocks(self, &dir, &bad, found)
    }

    /// Returns the segments in ascending order, with their file lengths in bytes.
    pub(super) fn sorted(&mut self) -> Result<Vec<(SegmentId, u64)>, OpenError> {
        let mut files = self.segments()?;
        files.sort_unstable();
        Ok(files)
    }

    /// Reads and decodes the header of a segment file.
    pub(super) fn head(&mut self, segment: SegmentId, bytes: u64) -> Result<Head, OpenError> {
        if bytes < BLOCK_BYTES as u64 {
            return Ok(Head::Absent);
        }
        let mut block = Blocks::zeroed(BLOCK_BYTES);
        self.read(segment, 0, block.bytes_mut())?;
        SegmentHeader::decode(segment, block.bytes())
    }

    /// Reads all whole blocks of a file, up to the maximum segment size.
    pub(super) fn load(&mut self, segment: SegmentId, bytes: u64) -> Result<Blocks, OpenError> {
        let whole = bytes.min(SEGMENT_BYTES_MAX) as usize / BLOCK_BYTES * BLOCK_BYTES;
        let mut blocks = Blocks::zeroed(whole);
        self.read(segment, 0, blocks.bytes_mut())?;
        Ok(blocks)
    }

    /// Returns the store and core of the newest segment with a valid header, or zeros if there is
    /// none. Recovery checks that the other segments match.
    pub(super) fn identity(&mut self) -> Result<(u128, u32), OpenError> {
        for (segment, bytes) in self.sorted()?.into_iter().rev() {
            match self.head(segment, bytes) {
                Ok(Head::Valid(header)) => {
                    return Ok((u128::from_le_bytes(header.store), header.core));
                }
                Ok(Head::Absent) | Err(OpenError::DamagedHeader { .. }) => {}
                Err(other) => return Err(other),
            }
        }
        Ok((0, 0))
    }

    fn file(&mut self, segment: SegmentId) -> Result<&File, OpenError> {
        let path = path_of(&self.dir, segment);
        if self.open.as_ref().is_none_or(|(open, _)| *open != segment) {
            let file = open_direct(&path).transpose().unwrap_or_else(|| File::open(&path));
            self.open = Some((segment, file.map_err(|error| io_error("open", &path, error))?));
        }
        match &self.open {
            Some((_, file)) => Ok(file),
            None => Err(io_error("open", &path, io::ErrorKind::NotFound.into())),
        }
    }
}

impl Medium for Files {
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, OpenError> {
        let failed = |error| io_error("list", &self.dir, error);
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if let Some(segment) = entry.file_name().to_str().and_then(SegmentId::from_file_name) {
                match entry.metadata() {
                    Ok(about) => found.push((segment, about.len())),
                    Err(error) if self.live && error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(failed(error)),
                }
            }
        }
        Ok(found)
    }

    fn read(&mut self, segment: SegmentId, offset: u64, out: &mut [u8]) -> Result<(), OpenError> {
        let path = path_of(&self.dir, segment);
        let (file, mut bad) = (self.file(segment)?, Vec::new());
        let mut read_at = |out: &mut [u8], at| file.read_exact_at(out, at);
        let read = salvage::read(&mut read_at, offset, out, &mut bad);
        self.bad.extend(bad.into_iter().map(|at| (segment, at)));
        read.map_err(|error| io_error("read", &path, error))
    }

    fn newest_segment(&mut self) -> SegmentId {
        newest::read(&self.dir)
    }
}
