//! Recovery: finds all acknowledged data or reports its loss, and discards a torn tail.
//!
//! Recovery starts at the newest complete checkpoint. That lists the older segments with live
//! entries, and from its first segment on, the WAL has no gaps. Every byte of every batch in these
//! segments is verified. An invalid batch within the WAL is corruption. An invalid batch at the end
//! is a torn write, unless later data proves that it was durable: the header of a following
//! segment, or a later batch whose `durable_seq` covers it.

use crate::arena::Blocks;
use crate::error::OpenError;
use crate::index::LogIndex;
use crate::op::SegmentId;
use crate::record::LiveSegment;
use crate::segment::{Anchor, SegmentHeader};
use crate::writer::Tail;

mod heads;
mod replay;
mod scan;
mod search;
#[cfg(test)]
mod tests;
mod window;

use heads::Heads;
use replay::{CheckpointChunks, Replay, last_end};
use scan::{Scan, open_error_at_tail};

/// The size of one read from a segment, in bytes.
pub const READ_BYTES: usize = 1 << 20;

/// The source of segments: a directory or a simulated disk.
pub trait Medium {
    /// Returns all segment files with their lengths, in any order.
    ///
    /// # Errors
    /// Any error from the underlying storage.
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, OpenError>;

    /// Fills `out` from `offset`. The range is block-aligned and within the file.
    ///
    /// # Errors
    /// Any error from the underlying storage.
    fn read(&mut self, segment: SegmentId, offset: u64, out: &mut [u8]) -> Result<(), OpenError>;

    /// Hints that these segments are read next, each from its start up to the given length, in
    /// chunks of [`READ_BYTES`]. The medium may read ahead.
    fn read_ahead(&mut self, segments: &[(SegmentId, u64)]) {
        let _ = segments;
    }

    /// Reads without a copy, if these `len` bytes were read ahead: exchanges `buffer` for one that
    /// holds them from position [`READ_BYTES`] on. Otherwise it returns false, as the default does,
    /// and the caller uses [`Medium::read`].
    fn swap_read(
        &mut self,
        _segment: SegmentId,
        _offset: u64,
        _len: usize,
        _buffer: &mut Blocks,
    ) -> bool {
        false
    }

    /// Returns the segment last passed to [`crate::log::Log::newest_recorded`], or zero if that is
    /// unknown. Recovery fails if the WAL ends in an earlier segment.
    fn newest_segment(&mut self) -> SegmentId {
        SegmentId(0)
    }
}

/// An incomplete write at the end of the WAL, left by a crash. It was never acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The segment.
    pub segment: SegmentId,
    /// The offset at which the WAL now ends, in bytes.
    pub offset: u64,
    /// The first discarded batch.
    pub batch_seq: u64,
}

/// A segment file that is not part of the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leftover {
    /// The segment ID.
    pub segment: SegmentId,
    /// Its length, in bytes.
    pub(crate) bytes: u64,
    /// Whether it appears to contain only zeros and can be used as a spare.
    pub(crate) clean: bool,
}

/// The result of [`recover`].
#[derive(Debug)]
pub struct Survey {
    /// Every durable entry and group state.
    pub index: LogIndex,
    /// The segments of the WAL, oldest first. The position is the slot in the index.
    pub segments: Vec<SegmentId>,
    /// The end of each segment.
    pub(crate) ends: Vec<LiveSegment>,
    /// The end of the WAL.
    pub tail: Tail,
    /// The newest complete checkpoint.
    pub anchor: Option<Anchor>,
    /// The epoch of the newest segment; zero for a new WAL.
    pub epoch: u64,
    /// Bytes of all batches.
    pub bytes: u64,
    /// Number of batches.
    pub batches: u64,
    /// The write torn by a crash, if any.
    pub torn_tail: Option<TornTail>,
    /// Files that are not part of the WAL, in ascending order.
    pub leftovers: Vec<Leftover>,
}

/// Reads and verifies a whole WAL, and rebuilds its index.
///
/// # Errors
/// [`OpenError`]. Recovery changes nothing and can be repeated.
pub fn recover(medium: &mut dyn Medium, store: u128, core: u32) -> Result<Survey, OpenError> {
    let newest = medium.newest_segment();
    let heads = Heads::read(medium, store, core)?;
    heads.check_reaches(newest)?;
    let mut scan = Scan::new(medium);
    let anchor = newest_anchor(&mut scan, &heads)?;
    let chain = heads.chain(anchor.map_or(SegmentId(0), |anchor| anchor.from))?;
    let mut log: Vec<(SegmentHeader, Option<LiveSegment>)> = Vec::new();
    let mut replay = Replay::default();
    if let (Some(anchor), Some(from)) = (anchor, chain.first()) {
        let chunks = collect(&mut scan, anchor, &chain)?;
        let listed = heads.listed(&chunks.live, from)?;
        log.extend(listed.into_iter().zip(chunks.live.iter().copied().map(Some)));
        let segments = (log.len() + chain.len()) as u64;
        replay = Replay::new(chunks, segments.saturating_mul(heads.segment_bytes_max()))?;
    }
    log.extend(ends(&chain));
    if u16::try_from(log.len()).is_err() {
        return Err(OpenError::TooManySegments { segments: log.len() });
    }
    scan.restart();
    scan.keep();
    scan.read_ahead(log.iter().map(|(header, end)| (header, end.as_ref())));
    for (slot, (header, end)) in log.iter().enumerate() {
        scan.segment(header, *end, &mut |batch| replay.batch(slot as u16, &batch))?;
    }
    replay.restore_groups().map_err(|index_error| open_error_at_tail(index_error, scan.tail))?;
    finish(scan, &heads, anchor, replay, &log)
}

/// Returns the newest complete checkpoint: the last that ends in the newest segment, or else the
/// one that its header names.
fn newest_anchor(scan: &mut Scan<'_>, heads: &Heads) -> Result<Option<Anchor>, OpenError> {
    let Some(newest) = heads.newest() else {
        return Ok(None);
    };
    let mut anchor = newest.anchor();
    scan.read_ahead([(&newest, None)].into_iter());
    scan.segment(&newest, None, &mut |batch| {
        anchor = last_end(batch.bytes).or(anchor);
        Ok(())
    })?;
    scan.keep();
    Ok(anchor)
}

/// Pairs each segment of `chain` with its end, which its successor's header records.
fn ends(
    chain: &[SegmentHeader],
) -> impl Iterator<Item = (SegmentHeader, Option<LiveSegment>)> + '_ {
    chain.iter().enumerate().map(|(i, header)| {
        let end = chain.get(i + 1).map(|next| LiveSegment {
            segment_id: header.segment_id,
            end: next.prev_end,
            last_seq: next.base_seq - 1,
            chain: next.prev_chain,
            zero: 0,
        });
        (*header, end)
    })
}

/// Collects the chunks of a checkpoint, starting at its first segment.
fn collect(
    scan: &mut Scan<'_>,
    anchor: Anchor,
    chain: &[SegmentHeader],
) -> Result<CheckpointChunks, OpenError> {
    let mut chunks = CheckpointChunks::new(anchor);
    let ends: Vec<_> = ends(chain).collect();
    // A checkpoint usually ends in the segment in which it starts.
    scan.read_ahead(ends.iter().take(1).map(|(header, end)| (header, end.as_ref())));
    for (header, end) in ends {
        scan.segment(&header, end, &mut |batch| chunks.collect(batch.bytes))?;
        if chunks.is_complete() {
            return Ok(chunks);
        }
    }
    Err(OpenError::Checkpoint { segment: anchor.from })
}

fn finish(
    mut scan: Scan<'_>,
    heads: &Heads,
    anchor: Option<Anchor>,
    replay: Replay,
    log: &[(SegmentHeader, Option<LiveSegment>)],
) -> Result<Survey, OpenError> {
    let (tail, epoch) = (scan.tail, scan.epoch);
    let segments: Vec<_> = log.iter().map(|(head, _)| SegmentId(head.segment_id)).collect();
    let others = heads.others(&segments);
    let leftovers =
        others.map(|(segment, bytes, has_header)| scan.leftover(segment, bytes, has_header));
    let leftovers = leftovers.collect::<Result<Vec<_>, _>>()?;
    Ok(Survey {
        index: replay.finish(),
        segments,
        ends: log.iter().map(|(_, end)| end.unwrap_or(tail.to_live())).collect(),
        tail,
        anchor,
        epoch,
        bytes: scan.bytes,
        batches: scan.batches,
        torn_tail: scan.torn_tail,
        leftovers,
    })
}
