//! Recovery that confines a corrupt payload to its group instead of failing the whole WAL.
//!
//! This requires knowing the affected group. Record headers identify it, and they and the batch
//! header have their own checksums. An entry with a corrupt payload is therefore indexed as if it
//! were intact, and its group is reported. Any other corruption could affect any record of any
//! group, including a vote, and still fails recovery.

use std::collections::BTreeSet;

use raft_core::{GroupId, Index};

use crate::arena::Blocks;
use crate::error::{Damage, OpenError};
use crate::op::SegmentId;
use crate::record::{BLOCK_BYTES, RECORD_HEADER_BYTES, RecordHeader, whole_blocks};
use crate::recover::{Medium, Survey, recover};
use crate::segment::SEGMENT_BYTES_MAX;

#[cfg(test)]
mod tests;

/// The maximum number of corrupt entries to isolate. With more, recovery fails.
pub(crate) const LOST_MAX: usize = 64;

/// How to handle corruption of acknowledged data on open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnCorruption {
    /// Fail to open the WAL.
    #[default]
    Fail,
    /// Open the WAL if the affected groups can be identified. They must not be used: a replica that
    /// lost acknowledged entries must neither vote nor reply.
    Isolate,
}

/// An acknowledged entry lost to corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostEntry {
    /// The group.
    pub group: GroupId,
    /// The entry.
    pub index: Index,
    /// The segment that held the entry.
    pub segment: SegmentId,
    /// The offset of its record, in bytes.
    pub offset: u64,
}

/// Like [`recover`], but skips corrupt entries whose group is known, and also returns those of them
/// that are still live.
///
/// # Errors
/// [`OpenError`] for any other corruption. Nothing is changed.
pub(crate) fn recover_isolating(
    medium: &mut dyn Medium,
    store: u128,
    core: u32,
) -> Result<(Survey, Vec<LostEntry>), OpenError> {
    let mut patched = PatchedMedium { medium, patches: Vec::new() };
    let mut lost = Vec::new();
    loop {
        match recover(&mut patched, store, core) {
            Ok(survey) => {
                lost.retain(|lost| is_live(&survey, lost));
                return Ok((survey, lost));
            }
            Err(OpenError::Corrupt(damage)) if lost.len() < LOST_MAX => {
                let entry = patched.patch_entry(&damage)?;
                lost.push(entry.ok_or(OpenError::Corrupt(damage))?);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Returns the groups that have lost entries.
#[must_use]
pub fn groups_of(lost: &[LostEntry]) -> BTreeSet<GroupId> {
    lost.iter().map(|lost| lost.group).collect()
}

fn is_live(survey: &Survey, lost: &LostEntry) -> bool {
    let place = survey.index.group(lost.group).and_then(|log| log.place(lost.index));
    place.is_some_and(|place| {
        let segment = survey.segments.get(usize::from(place.slot()));
        segment == Some(&lost.segment) && place.offset() == lost.offset
    })
}

/// A medium that patches corrupt payloads in memory so that they match their checksums.
struct PatchedMedium<'a> {
    medium: &'a mut dyn Medium,
    patches: Vec<(SegmentId, u64, Vec<u8>)>,
}

impl PatchedMedium<'_> {
    /// Patches the record so that it passes verification. Returns `None` unless it is an entry with
    /// an intact header.
    fn patch_entry(&mut self, damage: &Damage) -> Result<Option<LostEntry>, OpenError> {
        let Some((group, index)) = damage.identity else { return Ok(None) };
        let (segment, offset) = (damage.segment, damage.offset);
        if self.patches.iter().any(|(of, at, _)| *of == segment && *at == offset) {
            return Ok(None);
        }
        let head = self.bytes(segment, offset, RECORD_HEADER_BYTES)?;
        let head = head.as_deref().and_then(RecordHeader::read);
        let ours = |head: &RecordHeader| head.is_intact() && head.is_entry();
        let Some(head) = head.filter(ours) else { return Ok(None) };
        let len = head.data_len as usize;
        let Some(mut record) = self.bytes(segment, offset, RECORD_HEADER_BYTES + len)? else {
            return Ok(None);
        };
        let end = record.len() - len.min(4);
        let crc = crc32c::crc32c_append(head.hdr_crc, &record[RECORD_HEADER_BYTES..end]);
        let Some(patch) = bytes_between(crc, head.data_crc, len.min(4)) else { return Ok(None) };
        record.truncate(end);
        record.extend(patch);
        record.resize(RECORD_HEADER_BYTES + len.next_multiple_of(8), 0);
        self.patches.push((segment, offset, record));
        Ok(Some(LostEntry { group, index, segment, offset }))
    }

    /// Reads `len` bytes at `offset`. Returns `None` if they extend past the end of the segment.
    fn bytes(
        &mut self,
        segment: SegmentId,
        offset: u64,
        len: usize,
    ) -> Result<Option<Vec<u8>>, OpenError> {
        let skip = offset as usize % BLOCK_BYTES;
        let files = self.medium.segments()?;
        let file = files.iter().find(|(id, _)| *id == segment).map_or(0, |(_, bytes)| *bytes);
        let end = offset.saturating_add(len as u64).next_multiple_of(BLOCK_BYTES as u64);
        if end > file.min(SEGMENT_BYTES_MAX) {
            return Ok(None);
        }
        let mut blocks = Blocks::zeroed(whole_blocks(skip + len));
        self.medium.read(segment, offset - skip as u64, blocks.bytes_mut())?;
        Ok(Some(blocks.bytes()[skip..skip + len].to_vec()))
    }
}

impl Medium for PatchedMedium<'_> {
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, OpenError> {
        self.medium.segments()
    }

    fn newest_segment(&mut self) -> SegmentId {
        self.medium.newest_segment()
    }

    fn read(&mut self, segment: SegmentId, offset: u64, out: &mut [u8]) -> Result<(), OpenError> {
        self.medium.read(segment, offset, out)?;
        let end = offset + out.len() as u64;
        for (_, at, bytes) in self.patches.iter().filter(|(of, _, _)| *of == segment) {
            let (from, to) = (offset.max(*at), end.min(at + bytes.len() as u64));
            if from < to {
                let (here, len) = ((from - offset) as usize, (to - from) as usize);
                let there = (from - at) as usize;
                out[here..here + len].copy_from_slice(&bytes[there..there + len]);
            }
        }
        Ok(())
    }

    fn swap_read(
        &mut self,
        segment: SegmentId,
        offset: u64,
        len: usize,
        buffer: &mut Blocks,
    ) -> bool {
        let is_patched = self.patches.iter().any(|(of, _, _)| *of == segment);
        !is_patched && self.medium.swap_read(segment, offset, len, buffer)
    }

    fn read_ahead(&mut self, segments: &[(SegmentId, u64)]) {
        self.medium.read_ahead(segments);
    }
}

/// Returns the `len` bytes, at most four, that extend the CRC32C `from` to `to`. Returns `None` if
/// there are no such bytes, which is possible only if `len` is below four.
fn bytes_between(from: u32, to: u32, len: usize) -> Option<Vec<u8>> {
    // CRC32C is linear, and the effects of the input bits are linearly independent. Solve for
    // them by Gaussian elimination over GF(2).
    let crc = |bytes: u32| crc32c::crc32c_append(from, &bytes.to_le_bytes()[..len]);
    let base = crc(0);
    let mut rows = Vec::from_iter((0..8 * len).map(|bit| (crc(1 << bit) ^ base, 1_u32 << bit)));
    let (mut wanted, mut found) = (to ^ base, 0);
    for bit in (0..32).rev() {
        let Some(at) = rows.iter().position(|(sum, _)| sum >> bit & 1 == 1) else { continue };
        let (sum, bytes) = rows.swap_remove(at);
        for row in rows.iter_mut().filter(|(other, _)| other >> bit & 1 == 1) {
            *row = (row.0 ^ sum, row.1 ^ bytes);
        }
        if wanted >> bit & 1 == 1 {
            (wanted, found) = (wanted ^ sum, found ^ bytes);
        }
    }
    (wanted == 0).then(|| found.to_le_bytes()[..len].to_vec())
}
