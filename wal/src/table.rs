//! The segment table: each segment's slot in the index, and its end.

use crate::error::WalError;
use crate::op::SegmentId;
use crate::record::LiveSegment;
use crate::writer::Tail;

/// A segment of the WAL.
#[derive(Clone, Copy, Debug)]
struct Row {
    segment: SegmentId,
    /// Its end; `None` for the active segment and the spares.
    end: Option<LiveSegment>,
    /// Whether it was added since the WAL was opened.
    ours: bool,
}

/// A segment that is no longer part of the WAL, because nothing durable refers to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freed {
    /// The segment ID.
    pub segment: SegmentId,
    /// The slot it had in the index.
    pub(crate) slot: u16,
    /// Whether its file may be recycled. Files of an earlier process or version may not, because
    /// their state is unknown.
    pub reusable: bool,
}

/// The segments, by slot.
#[derive(Debug, Default)]
pub(crate) struct Table {
    rows: Vec<Option<Row>>,
    vacant: Vec<u16>,
}

impl Table {
    /// Creates the table from the recovered segments, given in slot order.
    pub(crate) fn new(found: &[LiveSegment]) -> Self {
        let row = |end: &LiveSegment| {
            Some(Row { segment: SegmentId(end.segment_id), end: Some(*end), ours: false })
        };
        Self { rows: found.iter().map(row).collect(), vacant: Vec::new() }
    }

    /// Allocates a slot for a spare segment.
    pub(crate) fn add(&mut self, segment: SegmentId) -> Result<u16, WalError> {
        let row = Some(Row { segment, end: None, ours: true });
        if let Some(slot) = self.vacant.pop() {
            self.rows[usize::from(slot)] = row;
            return Ok(slot);
        }
        let segments = self.rows.len();
        let slot = u16::try_from(segments).map_err(|_| WalError::TooManySegments { segments })?;
        self.rows.push(row);
        Ok(slot)
    }

    pub(crate) fn segment(&self, slot: u16) -> Option<SegmentId> {
        self.rows.get(usize::from(slot)).copied().flatten().map(|row| row.segment)
    }

    pub(crate) fn slot_of(&self, segment: SegmentId) -> Option<u16> {
        let slot = self.rows.iter().position(|row| row.is_some_and(|row| row.segment == segment));
        slot.map(|slot| slot as u16)
    }

    /// Returns the number of segments, including spares.
    pub(crate) fn len(&self) -> usize {
        self.rows.len() - self.vacant.len()
    }

    /// Seals the active segment at `tail`.
    pub(crate) fn seal(&mut self, tail: &Tail) {
        let row = self.rows.iter_mut().flatten().find(|row| row.segment == tail.segment);
        if let Some(row) = row {
            row.end = Some(tail.to_live());
        }
    }

    /// Iterates over the sealed segments, with their slots.
    pub(crate) fn sealed(&self) -> impl Iterator<Item = (u16, LiveSegment)> {
        let row = |(slot, row): (usize, &Option<Row>)| Some((slot as u16, row.as_ref()?.end?));
        self.rows.iter().enumerate().filter_map(row)
    }

    /// Removes a segment from the WAL.
    pub(crate) fn free(&mut self, slot: u16) -> Option<Freed> {
        let row = self.rows.get_mut(usize::from(slot))?.take()?;
        self.vacant.push(slot);
        Some(Freed { segment: row.segment, slot, reusable: row.ours })
    }
}
