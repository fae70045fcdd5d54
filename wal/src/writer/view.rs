//! What a writer says about itself.

use super::{Closing, Setup, Tail, Writer};
use crate::arena::{Arena, Blocks};
use crate::error::WalError;
use crate::op::{Mark, Origin, SegmentId, WriteOp};
use crate::record::{BATCH_HEADER_BYTES, BLOCK_BYTES, whole_blocks};
use crate::segment::{Anchor, RESERVED_BLOCKS};

impl Writer {
    /// What does not change.
    #[must_use]
    pub const fn setup(&self) -> &Setup {
        &self.setup
    }

    /// The bytes of an operation. They stay where they are until it has completed.
    #[must_use]
    pub fn op_bytes(&self, op: &WriteOp) -> &[u8] {
        match op.origin {
            Origin::Header => self.header.bytes(),
            Origin::Arena(span) => self.arena.bytes(span),
        }
    }

    /// Where the ring knows the bytes of an operation, if it does.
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

    /// Everything up to here is durable.
    #[must_use]
    pub const fn durable(&self) -> Mark {
        Mark(self.durable_seq)
    }

    /// Where the log ends, with what is in flight.
    #[must_use]
    pub const fn tail(&self) -> Tail {
        self.tail
    }

    /// The batch that the next unit goes to, or the one after.
    pub(crate) const fn open_seq(&self) -> u64 {
        self.open_seq
    }

    /// Says which checkpoint the next segment shall name. It must be durable.
    pub(crate) const fn set_anchor(&mut self, anchor: Anchor) {
        self.anchor = Some(anchor);
    }

    /// The mark of the newest append.
    #[must_use]
    pub const fn appended(&self) -> Mark {
        self.appended
    }

    /// Bytes appended and not yet given to the device.
    #[must_use]
    pub const fn pending_bytes(&self) -> usize {
        self.full_bytes + if self.open.is_empty() { 0 } else { self.open.used }
    }

    /// Operations in flight, segment headers and the flush among them.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.writing() + usize::from(self.syncing.is_some())
    }

    /// Whether nothing waits and nothing is in flight.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.flying.is_empty() && self.full.is_empty() && self.open.is_empty()
    }

    /// Whether a BEACON is due once the log has been idle for long enough.
    #[must_use]
    pub fn wants_beacon(&self) -> bool {
        self.unproven && self.closing == Closing::No && self.poisoned.is_none() && self.is_idle()
    }

    /// Whether the next batch waits for a segment to be offered.
    #[must_use]
    pub const fn is_starved(&self) -> bool {
        self.starved
    }

    /// Bytes that can still be written, whatever becomes of the disk: in the segment in use and in
    /// those that are ready. A batch that does not fit into the rest of a segment wastes that.
    #[must_use]
    pub fn ready_bytes(&self) -> u64 {
        let room = self.setup.batch_room() as u64;
        let rest = self.rest();
        rest + self.fresh.len() as u64 * room
    }

    /// The bytes left for records in the segment in use.
    fn rest(&self) -> u64 {
        let reserved = (RESERVED_BLOCKS * BLOCK_BYTES) as u64;
        self.current.as_ref().map_or(0, |c| c.bytes.saturating_sub(c.end + reserved))
    }

    /// Whether a unit of `bytes` has a place behind all that waits, and a whole segment is left
    /// then: the reserve, out of which a full disk can be purged.
    #[must_use]
    pub fn has_room(&self, bytes: usize) -> bool {
        let mut spares = self.fresh.len();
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

    /// Says whether a segment can be made at the moment.
    pub(crate) const fn set_full_disk(&mut self, full: bool) {
        self.full_disk = full;
    }

    /// Whether none can.
    pub(crate) const fn is_full_disk(&self) -> bool {
        self.full_disk
    }

    /// Segments offered and not in use yet.
    #[must_use]
    pub fn spares(&self) -> usize {
        self.fresh.len()
    }

    /// Whether the next segment is wanted soon: the last that is ready is kept, and the one in use
    /// is half full.
    pub(crate) fn is_short(&self) -> bool {
        self.fresh.len() < 2 && self.current.as_ref().is_none_or(|c| c.end > c.bytes / 2)
    }

    /// Whether nothing will be written any more to a segment of the log.
    pub(crate) fn is_sealed(&self, segment: SegmentId) -> bool {
        self.current.as_ref().is_none_or(|current| segment < current.segment.id)
    }

    /// Whether a segment is in use.
    #[must_use]
    pub const fn has_segment(&self) -> bool {
        self.current.is_some()
    }

    /// Whether appends are refused because the log is closed or closing.
    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.closing != Closing::No
    }

    /// Whether the log has ended: its CLOSE batch is durable, or it was never written to, or it
    /// has stopped.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        match self.closing {
            Closing::Closed => true,
            Closing::No => false,
            _ => self.poisoned.is_some() && self.in_flight() == 0,
        }
    }

    /// Why the writer has stopped, if it has.
    #[must_use]
    pub const fn poisoned(&self) -> Option<&WalError> {
        self.poisoned.as_ref()
    }

    /// Gives the memory of the writes up without freeing it: the kernel may still read it. For a
    /// log that is dropped with operations in flight.
    pub(crate) fn leak(&mut self) {
        self.arena.leak();
        core::mem::forget(core::mem::replace(&mut self.header, Blocks::zeroed(0)));
    }
}
