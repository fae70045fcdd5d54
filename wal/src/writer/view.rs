//! Accessors and status queries of a [`Writer`].

use super::{Closing, Setup, Tail, Writer};
use crate::arena::{Arena, Blocks};
use crate::error::WalError;
use crate::op::{Mark, Origin, SegmentId, WriteOp};
use crate::record::{BATCH_HEADER_BYTES, BLOCK_BYTES, whole_blocks};
use crate::segment::{Anchor, RESERVED_BLOCKS};

impl Writer {
    /// Returns the settings.
    #[must_use]
    pub const fn setup(&self) -> &Setup {
        &self.setup
    }

    /// Returns the data of a write. It does not move until the write has completed.
    #[must_use]
    pub fn op_bytes(&self, op: &WriteOp) -> &[u8] {
        match op.origin {
            Origin::Header => self.header.bytes(),
            Origin::Arena(span) => self.arena.bytes(span),
        }
    }

    /// Returns the index of the registered buffer that holds the data of a write, if any.
    pub(crate) fn op_buffer(&self, op: &WriteOp) -> Option<u16> {
        match op.origin {
            Origin::Header => None,
            Origin::Arena(span) => self.arena.buffer(span),
        }
    }

    pub(crate) const fn arena(&self) -> &Arena {
        &self.arena
    }

    pub(crate) const fn arena_mut(&mut self) -> &mut Arena {
        &mut self.arena
    }

    /// Returns the mark up to which all appends are durable.
    #[must_use]
    pub const fn durable(&self) -> Mark {
        Mark(self.durable_seq)
    }

    /// Returns the end of the WAL, including writes in flight.
    #[must_use]
    pub(crate) const fn tail(&self) -> Tail {
        self.tail
    }

    /// Returns the sequence number of the open batch. The next append goes to it or its successor.
    pub(crate) const fn open_seq(&self) -> u64 {
        self.open_seq
    }

    /// Sets the checkpoint that the next segment header names. It must be durable.
    pub(crate) const fn set_anchor(&mut self, anchor: Anchor) {
        self.anchor = Some(anchor);
    }

    /// Returns the mark of the latest append.
    #[must_use]
    pub const fn appended(&self) -> Mark {
        self.appended
    }

    /// Returns the bytes appended but not yet submitted.
    #[must_use]
    pub const fn pending_bytes(&self) -> usize {
        self.full_bytes + if self.open.is_empty() { 0 } else { self.open.used }
    }

    /// Returns the number of operations in flight, including segment headers and the flush.
    #[must_use]
    pub(crate) fn in_flight(&self) -> usize {
        self.writing() + usize::from(self.syncing.is_some())
    }

    /// Returns whether nothing is pending or in flight.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.unacked.is_empty() && self.full.is_empty() && self.open.is_empty()
    }

    /// Returns whether a BEACON is due once the WAL has been idle for long enough.
    #[must_use]
    pub fn wants_beacon(&self) -> bool {
        self.unproven && self.closing == Closing::No && self.poisoned.is_none() && self.is_idle()
    }

    /// Returns whether the next batch is waiting for a segment to be offered.
    #[must_use]
    pub const fn is_starved(&self) -> bool {
        self.starved
    }

    /// Returns the bytes left in the active segment and the spares, which can be written even on a
    /// full disk. A batch that does not fit in the rest of a segment wastes that rest.
    #[must_use]
    pub(crate) fn ready_bytes(&self) -> u64 {
        let room = self.setup.batch_room() as u64;
        let rest = self.rest();
        rest + self.spares.len() as u64 * room
    }

    /// The bytes left for records in the segment in use.
    fn rest(&self) -> u64 {
        let reserved = (RESERVED_BLOCKS * BLOCK_BYTES) as u64;
        self.current.as_ref().map_or(0, |c| c.bytes.saturating_sub(c.end + reserved))
    }

    /// Returns whether `bytes` fit into the segment in use, after all pending batches.
    pub(crate) fn has_room_in_active_segment(&self, bytes: u64) -> bool {
        !self.starved && self.rest() >= self.pending_bytes() as u64 + bytes
    }

    /// Returns whether an append of `bytes` fits after all pending batches and still leaves one
    /// spare: the reserve for purging on a full disk.
    #[must_use]
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        let mut spares = self.spares.len();
        let mut rest = self.rest();
        let mut place = |len: usize| {
            if rest < len as u64 {
                (spares, rest) = match spares.checked_sub(1) {
                    Some(spares) => (spares, self.setup.batch_room() as u64),
                    None => return false,
                };
            }
            rest = rest.saturating_sub(len as u64);
            true
        };
        let waiting = self.full.iter().all(|full| place(full.span.len as usize));
        let together = self.open.used + bytes;
        let ours = if self.open.is_empty() || together <= self.setup.batch_bytes_max {
            place(whole_blocks(together))
        } else {
            place(whole_blocks(self.open.used)) && place(whole_blocks(BATCH_HEADER_BYTES + bytes))
        };
        waiting && ours && spares > 0
    }

    /// Sets whether the disk is too full to create a segment.
    pub(crate) const fn set_full_disk(&mut self, full: bool) {
        self.full_disk = full;
    }

    pub(crate) const fn is_full_disk(&self) -> bool {
        self.full_disk
    }

    /// Returns the number of segments that are offered but not in use yet.
    #[must_use]
    pub fn spares(&self) -> usize {
        self.spares.len()
    }

    /// Returns whether a spare is needed soon: at most the reserve is ready, and the active segment
    /// is more than half full.
    pub(crate) fn needs_spare_soon(&self) -> bool {
        self.spares.len() < 2 && self.current.as_ref().is_none_or(|c| c.end > c.bytes / 2)
    }

    /// Returns whether `segment` will not be written again.
    pub(crate) fn is_sealed(&self, segment: SegmentId) -> bool {
        self.current.as_ref().is_none_or(|current| segment < current.segment.id)
    }

    /// Returns whether there is an active segment.
    #[must_use]
    pub const fn has_segment(&self) -> bool {
        self.current.is_some()
    }

    /// Returns whether appends are rejected because the WAL is closing or closed.
    #[must_use]
    pub(crate) fn is_closing(&self) -> bool {
        self.closing != Closing::No
    }

    /// Returns whether [`Writer::close`] has finished: the CLOSE batch is durable, nothing was
    /// written since the WAL was opened, or the writer has stopped and nothing is in flight.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        match self.closing {
            Closing::Closed => true,
            Closing::No => false,
            _ => self.poisoned.is_some() && self.in_flight() == 0,
        }
    }

    /// Returns the error that stopped the writer, if any.
    #[must_use]
    pub const fn poisoned(&self) -> Option<&WalError> {
        self.poisoned.as_ref()
    }

    /// Leaks the write buffers, because the kernel may still read them. Used when a WAL is dropped
    /// with operations in flight.
    pub(crate) fn leak(&mut self) {
        self.arena.leak();
        core::mem::forget(core::mem::replace(&mut self.header, Blocks::zeroed(0)));
    }
}
