//! Returns disk space on request. Otherwise the WAL keeps files that spare it later work.

use super::Wal;

/// After a lack of space, this many segments are written before the WAL keeps extra files again.
/// Taking the space back at once could cause the next lack.
const LEAN_SEGMENTS: u64 = 4;

impl Wal {
    /// Sets whether another user of the disk lacks space. The WAL then keeps no freed segment, and
    /// only the two spares that it needs.
    pub fn set_space_low(&mut self, is_low: bool) {
        let soon = self.stats().segments + LEAN_SEGMENTS;
        self.lean_until = if is_low { u64::MAX } else { self.lean_until.min(soon) };
    }

    /// Starts freeing the segments without live entries, which otherwise wait until there are
    /// many. Does nothing while a write is pending.
    pub fn free_dead_segments(&mut self) {
        self.shared.log.borrow_mut().free_dead_segments();
    }
}
