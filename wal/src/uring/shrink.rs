//! Returns disk space on request. Otherwise the WAL keeps files that spare it later work.

use super::Wal;
use crate::disk;

/// After a lack of space, this many segments are written before the WAL keeps extra files again.
/// Taking the space back at once could cause the next lack.
const LEAN_SEGMENTS: u64 = 4;
/// With less free space, a database may be unable to write its checkpoint.
const LEND_BELOW_BYTES: u64 = 16 << 20;
/// A loan ends when the active segment has less room than this, after the pending batches.
pub(super) const LEND_MARGIN_BYTES: u64 = 32 << 10;

impl Wal {
    /// Sets whether another user of the disk lacks space. The WAL then keeps no freed segment, and
    /// only the two spares that it needs.
    pub fn set_space_low(&mut self, is_low: bool) {
        let soon = self.stats().segments + LEAN_SEGMENTS;
        self.lean_until = if is_low { u64::MAX } else { self.lean_until.min(soon) };
        self.lends_spare &= is_low;
    }

    /// If the disk is completely full, gives up the spare for the next switch until that is near,
    /// or space is no longer low. Another user of the disk can then write the checkpoint that makes
    /// the log obsolete.
    pub fn lend_spare(&mut self) {
        let is_exhausted = |free| free < LEND_BELOW_BYTES.min(self.segment_bytes);
        self.lends_spare |= disk::free_bytes(&self.lock).is_ok_and(is_exhausted);
    }

    /// Starts freeing the segments without live entries, which otherwise wait until there are
    /// many. Does nothing while a write is pending.
    pub fn free_dead_segments(&mut self) {
        self.shared.log.borrow_mut().free_dead_segments();
    }
}
