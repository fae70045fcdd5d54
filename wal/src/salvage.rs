//! Reads from a disk with unreadable blocks.
//!
//! One bad sector must not hide the remaining data. Unreadable blocks are recorded individually and
//! treated as corrupt, so that recovery and inspection can report exactly which data is lost.

use std::io;
use std::path::Path;

use crate::arena::Blocks;
use crate::batch::is_zero;
use crate::disk::path_of;
use crate::error::OpenError;
use crate::op::SegmentId;
use crate::record::{BLOCK_BYTES, BatchHeader};
use crate::recover::{Leftover, Medium, Survey};

#[cfg(test)]
mod tests;

/// The fill byte for unreadable blocks. It is valid neither as a header nor as padding.
const UNREADABLE_FILL: u8 = 0xEB;

/// The segment and offset of an unreadable block.
pub(crate) type BadBlock = (SegmentId, u64);

/// Fills `out` from `offset`, bisecting the range on media errors. Adds the offsets of unreadable
/// blocks to `bad`.
pub(crate) fn read(
    read_at: &mut dyn FnMut(&mut [u8], u64) -> io::Result<()>,
    offset: u64,
    out: &mut [u8],
    bad: &mut Vec<u64>,
) -> io::Result<()> {
    let media_error = match read_at(out, offset) {
        Err(error) if is_media_error(&error) => error,
        other => return other,
    };
    let half = out.len() / 2 / BLOCK_BYTES * BLOCK_BYTES;
    if half == 0 {
        if out.is_empty() {
            return Err(media_error);
        }
        out.fill(UNREADABLE_FILL);
        bad.push(offset);
        return Ok(());
    }
    let (front, back) = out.split_at_mut(half);
    read(read_at, offset, front, bad)?;
    read(read_at, offset + half as u64, back, bad)
}

/// Returns whether this is a media error, after which other blocks may still be readable.
fn is_media_error(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::ENODATA | libc::EILSEQ))
}

/// Adjusts the result of recovery, which saw the `bad` blocks as corrupt data. A tail whose first
/// batch has an unreadable block is an error, not a torn write.
pub(crate) fn check_bad_blocks(
    medium: &mut dyn Medium,
    dir: &Path,
    bad: &[BadBlock],
    found: Result<Survey, OpenError>,
) -> Result<Survey, OpenError> {
    let Some(&(segment, offset)) = bad.first() else {
        return found;
    };
    let unreadable = |(segment, offset): BadBlock, lost| OpenError::Unreadable {
        path: path_of(dir, segment),
        offset,
        blocks: bad.len(),
        lost,
    };
    let survey = match found {
        Ok(survey) => survey,
        Err(error) if error.is_damage() => {
            return Err(unreadable((segment, offset), Some(Box::new(error))));
        }
        Err(error) => return Err(error),
    };
    if let Some(torn) = survey.torn_tail {
        let mut block = Blocks::zeroed(BLOCK_BYTES);
        medium.read(torn.segment, torn.offset, block.bytes_mut())?;
        let header = BatchHeader::read(block.bytes()).filter(BatchHeader::is_intact);
        let len = header.map_or(BLOCK_BYTES as u64, |header| u64::from(header.total_len));
        let inside = torn.offset..torn.offset.saturating_add(len);
        let in_tail = |bad: &&BadBlock| bad.0 == torn.segment && inside.contains(&bad.1);
        if let Some(&bad) = bad.iter().find(in_tail) {
            return Err(unreadable(bad, None));
        }
    }
    for &bad in bad.iter().filter(|bad| bad.1 == 0) {
        if may_be_in_use(medium, &survey, bad.0)? {
            return Err(unreadable(bad, None));
        }
    }
    Ok(survey)
}

/// Returns whether a file with an unreadable header may have continued the WAL. Its first batch may
/// have been acknowledged with no other evidence, since a header torn by a crash stays readable. In
/// an unused file, the header is followed by zeros or by a stale batch of a freed segment.
fn may_be_in_use(
    medium: &mut dyn Medium,
    survey: &Survey,
    segment: SegmentId,
) -> Result<bool, OpenError> {
    let first = BLOCK_BYTES as u64;
    let is_long = |file: &Leftover| file.segment == segment && file.bytes >= 2 * first;
    if segment <= survey.tail.segment || !survey.leftovers.iter().any(is_long) {
        return Ok(false);
    }
    let mut block = Blocks::zeroed(BLOCK_BYTES);
    medium.read(segment, first, block.bytes_mut())?;
    let batch = BatchHeader::read(block.bytes()).filter(BatchHeader::is_intact);
    let is_old = batch.is_some_and(|batch| batch.batch_seq <= survey.tail.batch_seq);
    Ok(!is_old && !is_zero(block.bytes()))
}
