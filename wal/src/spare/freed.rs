//! The pool of freed segment files that wait to be recycled.
//!
//! Evenly loaded groups take their snapshots at about the same time, so segments are freed in
//! bursts. If most were removed, a busy WAL would write nearly every byte twice, first as zeros.
//! The pool therefore grows by one file for each miss that soon follows a removal.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::op::SegmentId;

/// The number of files that are kept indefinitely.
const FILES_MIN: usize = 2;
const FILES_MAX: usize = 16;
/// How long additional files are kept. A WAL that has not used them by then has time to zero-fill.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The free segments of disk space required per additional file. Other WALs and snapshots share it.
const ROOM_FACTOR: usize = 4;

/// The pooled files and the current capacity.
#[derive(Debug, Default)]
pub(super) struct Freed {
    /// Each with the time at which it was freed, oldest first.
    files: VecDeque<(Instant, SegmentId)>,
    /// The capacity beyond [`FILES_MIN`].
    more: usize,
    /// When a file was last removed because the pool was full.
    overflowed_at: Option<Instant>,
}

impl Freed {
    /// Adds a file. `room` is the free disk space, in segments.
    pub(super) fn add(&mut self, segment: SegmentId, room: usize, now: Instant) {
        self.more = self.more.min(room / ROOM_FACTOR);
        self.files.push_back((now, segment));
    }

    /// Takes a file to recycle, if there is one.
    pub(super) fn take(&mut self, now: Instant) -> Option<SegmentId> {
        if self.files.is_empty() && self.overflowed_at.is_some_and(|at| now < at + IDLE_TIMEOUT) {
            self.more = (self.more + 1).min(FILES_MAX - FILES_MIN);
        }
        self.files.pop_front().map(|(_, segment)| segment)
    }

    /// Takes a file that should be removed. On a full disk all should, because a job needs the
    /// space.
    pub(super) fn take_unwanted(&mut self, is_full: bool, now: Instant) -> Option<SegmentId> {
        if self.files.len() > FILES_MIN + self.more {
            self.overflowed_at = Some(now);
        } else if is_full || self.next_deadline()? <= now {
            self.more = self.more.saturating_sub(1);
        } else {
            return None;
        }
        self.files.pop_front().map(|(_, segment)| segment)
    }

    /// Returns when the oldest additional file expires.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let (since, _) = self.files.front().filter(|_| self.files.len() > FILES_MIN)?;
        Some(*since + IDLE_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn removed(freed: &mut Freed, is_full: bool, now: Instant) -> usize {
        std::iter::from_fn(|| freed.take_unwanted(is_full, now)).count()
    }

    /// Uses `segments` segments and frees them all at once. Returns the number of files removed.
    fn burst(freed: &mut Freed, segments: u64, room: usize, now: Instant) -> usize {
        let used: Vec<_> = (0..segments).map(|n| freed.take(now).unwrap_or(SegmentId(n))).collect();
        used.into_iter().for_each(|segment| freed.add(segment, room, now));
        removed(freed, false, now)
    }

    #[test]
    fn the_pool_grows_after_misses() {
        let (mut freed, now) = (Freed::default(), Instant::now());
        assert_eq!([6; 3].map(|segments| burst(&mut freed, segments, 1000, now)), [4, 0, 0]);
        assert_eq!(burst(&mut freed, 40, 1000, now), 40 - FILES_MAX);
        assert_eq!(removed(&mut freed, false, now + IDLE_TIMEOUT), FILES_MAX - FILES_MIN);
        assert_eq!(freed.next_deadline(), None);
        assert_eq!(burst(&mut freed, 6, 1000, now + IDLE_TIMEOUT), 4, "a slow log keeps few");
    }

    #[test]
    fn few_files_are_kept_on_low_space_and_none_on_a_full_disk() {
        let (mut freed, now) = (Freed::default(), Instant::now());
        assert_eq!([6; 3].map(|segments| burst(&mut freed, segments, 3, now)), [4; 3]);
        assert_eq!(removed(&mut freed, true, now), FILES_MIN);
    }
}
