//! The file `NEWEST`, which names the newest segment in use (`FORMAT.md`, section 7).
//!
//! Each segment names its predecessor, but no segment names the newest one. Without this file, a
//! WAL that has lost its newest segments would look like a shorter, intact WAL.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::arena::Blocks;
use crate::disk::{Access, io_error, sync_dir};
use crate::error::OpenError;
use crate::file_system::disable_copy_on_write;
use crate::op::{NUMBER_END, SegmentId};
use crate::record::BLOCK_BYTES;

const FILE: &str = "NEWEST";
const MAGIC: [u8; 8] = *b"FLARENEW";
/// The magic, the segment ID and their checksum.
const RECORD_BYTES: usize = 20;

/// Checks that a WAL directory has not been deleted or emptied. Only reads.
///
/// Opening a missing directory creates an empty WAL. Call this first if other files prove that
/// the WAL has been opened before.
///
/// # Errors
/// [`OpenError::MissingSegment`] with both IDs zero, or [`OpenError::Io`].
pub fn require_existing(dir: &Path) -> Result<(), OpenError> {
    let failed = |error| io_error("list", dir, error);
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        other => Some(other.map_err(failed)?),
    };
    for entry in entries.into_iter().flatten() {
        let name = entry.map_err(failed)?.file_name();
        if name == FILE || name.to_str().and_then(SegmentId::from_file_name).is_some() {
            return Ok(());
        }
    }
    Err(OpenError::MissingSegment { missing: SegmentId(0), needed_by: SegmentId(0) })
}

/// Returns the recorded segment, or zero if the file is missing, unreadable or torn.
pub(crate) fn read(dir: &Path) -> SegmentId {
    let mut record = [0; RECORD_BYTES];
    let read = File::open(dir.join(FILE)).and_then(|file| file.read_exact_at(&mut record, 0));
    let mut id = [0; 8];
    id.copy_from_slice(&record[8..16]);
    let segment = SegmentId(u64::from_le_bytes(id));
    let is_valid = read.is_ok() && record == encode(segment) && segment.0 < NUMBER_END;
    if is_valid { segment } else { SegmentId(0) }
}

fn encode(segment: SegmentId) -> [u8; RECORD_BYTES] {
    let mut record = [0; RECORD_BYTES];
    record[..8].copy_from_slice(&MAGIC);
    record[8..16].copy_from_slice(&segment.0.to_le_bytes());
    let crc = crc32c::crc32c(&record[..16]);
    record[16..].copy_from_slice(&crc.to_le_bytes());
    record
}

/// The open file and the buffer that it is written from.
pub(crate) struct NewestFile {
    file: File,
    block: Blocks,
}

impl NewestFile {
    /// Creates or opens the file, and durably records `segment`. Blocks.
    pub(crate) fn create(dir: &Path, segment: SegmentId, access: Access) -> io::Result<Self> {
        let path = dir.join(FILE);
        let file = crate::private::file_options().open(&path)?;
        // An empty file counts as zero, like one that a crash has torn.
        disable_copy_on_write(&file)?;
        // With either sync method, one write on the ring must be durable by itself.
        let access = if access == Access::Buffered { access } else { Access::Direct };
        let mut newest = Self { file: access.open(&path)?, block: Blocks::zeroed(BLOCK_BYTES) };
        newest.record(segment)?;
        sync_dir(dir)?;
        Ok(newest)
    }

    /// Durably records `segment`. Blocks.
    pub(crate) fn record(&mut self, segment: SegmentId) -> io::Result<()> {
        let (file, block) = self.prepare(segment);
        file.write_all_at(block, 0)?;
        file.sync_data()
    }

    /// Returns the file and its new contents. No earlier write may be in flight.
    pub(crate) fn prepare(&mut self, segment: SegmentId) -> (&File, &[u8]) {
        self.block.bytes_mut()[..RECORD_BYTES].copy_from_slice(&encode(segment));
        (&self.file, self.block.bytes())
    }
}
