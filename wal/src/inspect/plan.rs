//! Plans a quarantine by running recovery on a simulated result, without changing any file.

use std::collections::BTreeSet;

use super::walk::first_batch;
use super::{Files, InspectError};
use crate::batch::verify;
use crate::error::OpenError;
use crate::op::SegmentId;
use crate::record::BLOCK_BYTES;
use crate::recover::{Medium, Survey, recover};
use crate::segment::{Head, SegmentHeader};

/// A segment whose contents from `offset` on are replaced with zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cut {
    pub(super) segment: SegmentId,
    pub(super) offset: u64,
    /// Length of the segment, in bytes.
    pub(super) bytes: u64,
}

/// A view of the files that hides the segments to be moved and cuts at most one other.
pub(super) struct Plan<'a> {
    pub(super) files: &'a mut Files,
    listed: Vec<(SegmentId, u64)>,
    pub(super) moved: BTreeSet<SegmentId>,
    pub(super) cut: Option<Cut>,
    /// The segment in the file `NEWEST`; zero once the plan resets that file.
    newest: SegmentId,
}

impl<'a> Plan<'a> {
    /// Creates a plan with no changes.
    pub(super) fn new(files: &'a mut Files) -> Result<Self, OpenError> {
        let listed = files.sorted()?;
        let newest = files.newest_segment();
        Ok(Self { files, listed, moved: BTreeSet::new(), cut: None, newest })
    }

    /// Removes the minimum needed for recovery to succeed. Returns the recovered state and the
    /// first corruption found, if any.
    pub(super) fn resolve(&mut self) -> Result<(Survey, Option<OpenError>), InspectError> {
        let (store, core) = self.files.identity()?;
        let mut first = None;
        loop {
            let error = match recover(self, store, core) {
                Ok(survey) => return Ok((survey, first)),
                Err(error) if error.is_damage() => error,
                Err(error) => return Err(error.into()),
            };
            let before = (self.moved.len(), self.cut, self.newest);
            self.newest = SegmentId(0);
            match &error {
                OpenError::WrongStore { .. } | OpenError::WrongCore { .. } => {
                    return Err(InspectError::Mixed(error));
                }
                OpenError::Corrupt(damage) => self.cut(damage.segment, damage.offset)?,
                OpenError::Hole { segment, offset, .. } => self.cut(*segment, *offset)?,
                OpenError::Truncated { segment, bytes, .. } => self.cut(*segment, *bytes)?,
                OpenError::MissingSegment { missing, .. } => self.drop_from(*missing),
                OpenError::DamagedHeader { segment } => self.drop_from(*segment),
                OpenError::StraySegment { segment, .. } => {
                    self.moved.insert(*segment);
                }
                _ => {}
            }
            if before == (self.moved.len(), self.cut, self.newest) {
                return Err(error.into());
            }
            first.get_or_insert(error);
        }
    }

    fn drop_from(&mut self, first: SegmentId) {
        let later = self.listed.iter().map(|&(segment, _)| segment).filter(|&s| s >= first);
        self.moved.extend(later);
        self.cut = self.cut.filter(|cut| cut.segment < first);
    }

    /// Cuts a segment before the batch that contains `offset`, and drops all later segments.
    fn cut(&mut self, segment: SegmentId, offset: u64) -> Result<(), OpenError> {
        let listed = self.listed.iter().find(|&&(listed, _)| listed == segment);
        let bytes = listed.map_or(0, |&(_, bytes)| bytes);
        match self.files.head(segment, bytes)? {
            Head::Valid(header) => {
                let blocks = self.files.load(segment, bytes)?;
                let offset = batch_at(blocks.bytes(), &header, offset);
                self.drop_from(SegmentId(segment.0 + 1));
                self.cut = Some(Cut { segment, offset, bytes: header.segment_bytes });
            }
            Head::Absent => self.drop_from(segment),
        }
        Ok(())
    }
}

/// Returns the offset of the batch that contains `offset`, or of an earlier invalid batch.
fn batch_at(bytes: &[u8], header: &SegmentHeader, offset: u64) -> u64 {
    let (mut at, mut expected) = (BLOCK_BYTES, first_batch(header));
    while let Some(Ok(batch)) = bytes.get(at..).map(|rest| verify(rest, expected)) {
        let end = at + batch.total_len as usize;
        if end as u64 > offset {
            break;
        }
        at = end;
        expected.batch_seq += 1;
        expected.prev_chain = batch.chain();
    }
    at as u64
}

impl Medium for Plan<'_> {
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, OpenError> {
        let kept = self.listed.iter().filter(|(segment, _)| !self.moved.contains(segment));
        let cut = |(segment, bytes)| match self.cut {
            Some(cut) if cut.segment == segment => (segment, cut.bytes),
            _ => (segment, bytes),
        };
        Ok(kept.copied().map(cut).collect())
    }

    fn read(&mut self, segment: SegmentId, offset: u64, out: &mut [u8]) -> Result<(), OpenError> {
        let cut = self.cut.filter(|cut| cut.segment == segment);
        let kept = cut.map_or(u64::MAX, |cut| cut.offset.saturating_sub(offset));
        let kept = out.len().min(usize::try_from(kept).unwrap_or(usize::MAX));
        let (read, zeros) = out.split_at_mut(kept);
        zeros.fill(0);
        if read.is_empty() { Ok(()) } else { self.files.read(segment, offset, read) }
    }

    fn newest_segment(&mut self) -> SegmentId {
        self.newest
    }
}
