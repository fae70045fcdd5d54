//! Switches to larger segments for an append that does not fit in the configured size.

use std::time::Instant;

use super::Wal;
use crate::error::AppendError;
use crate::op::Mark;
use crate::segment::SEGMENT_BYTES_MAX;

impl Wal {
    /// Makes an append of up to 64 MiB that exceeds a segment return [`AppendError::NoSegment`]
    /// instead of [`AppendError::TooLarge`]. The WAL then prepares larger segments, accepts a
    /// retry once the first is ready, and keeps that size until it is closed.
    ///
    /// A Raft follower needs this: it must store any entry of a leader with larger segments.
    pub fn grow_segments_on_demand(&mut self) {
        self.segment_bytes_wanted.get_or_insert(self.segment_bytes);
    }

    /// Requests larger segments if `appended` needs them, and returns the result for the caller.
    pub(super) fn grow_for(
        &mut self,
        appended: Result<Mark, AppendError>,
    ) -> Result<Mark, AppendError> {
        let (Err(AppendError::TooLarge { bytes, .. }), Some(wanted)) =
            (&appended, &mut self.segment_bytes_wanted)
        else {
            return appended;
        };
        let needed = (2 * *bytes as u64).next_power_of_two();
        if needed > SEGMENT_BYTES_MAX {
            return appended;
        }
        *wanted = needed.max(*wanted);
        self.spares.set_bytes_min(*wanted);
        let os_error = self.no_spare.unwrap_or(libc::EAGAIN);
        Err(AppendError::NoSegment { pending: self.pending_bytes(), os_error })
    }

    /// Whether an append waits for a larger segment.
    pub(super) fn is_growing(&self) -> bool {
        self.segment_bytes_wanted.is_some_and(|wanted| wanted > self.segment_bytes)
    }

    /// Orders a larger segment if one is needed, even if enough smaller ones are ready.
    pub(super) fn request_larger(&mut self, now: Instant) {
        if self.is_growing() {
            self.spares.set_urgent(true);
            if self.spares.outstanding() == 0 {
                self.spares.request(now);
            }
        }
    }
}
