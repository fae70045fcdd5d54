//! The files of freed segments, which wait for their next use.
//!
//! Groups that are written evenly take their snapshots at about the same time, so segments are
//! freed many at once. Were most of them removed, a busy log would write nearly every byte twice:
//! first as zeros. So for each file that is missed soon after its removal one more may wait.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::op::SegmentId;

/// So many wait however long it takes.
const FILES_MIN: usize = 2;
const FILES_MAX: usize = 16;
/// How long the others do: a log that has no use for them by then has time to write zeros.
const PATIENCE: Duration = Duration::from_secs(30);
/// For each of those the disk must have room for so many more: other logs and snapshots share it.
const ROOM_TIMES: usize = 4;

/// The files that wait, and how many may.
#[derive(Debug, Default)]
pub(super) struct Freed {
    /// With when they were freed, the oldest first.
    files: VecDeque<(Instant, SegmentId)>,
    /// How many may wait beyond [`FILES_MIN`].
    more: usize,
    /// When the last one was removed because no more could.
    crowded_at: Option<Instant>,
}

impl Freed {
    /// Adds one, on a disk that has room for so many others.
    pub(super) fn add(&mut self, segment: SegmentId, room: usize, now: Instant) {
        self.more = self.more.min(room / ROOM_TIMES);
        self.files.push_back((now, segment));
    }

    /// One for the next segment.
    pub(super) fn take(&mut self, now: Instant) -> Option<SegmentId> {
        if self.files.is_empty() && self.crowded_at.is_some_and(|at| now < at + PATIENCE) {
            self.more = (self.more + 1).min(FILES_MAX - FILES_MIN);
        }
        self.files.pop_front().map(|(_, segment)| segment)
    }

    /// One that is not worth its space. On a full disk none is: an order waits for its room.
    pub(super) fn take_unwanted(&mut self, is_full: bool, now: Instant) -> Option<SegmentId> {
        if self.files.len() > FILES_MIN + self.more {
            self.crowded_at = Some(now);
        } else if is_full || self.next_deadline()? <= now {
            self.more = self.more.saturating_sub(1);
        } else {
            return None;
        }
        self.files.pop_front().map(|(_, segment)| segment)
    }

    /// When the next one has waited too long.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let (since, _) = self.files.front().filter(|_| self.files.len() > FILES_MIN)?;
        Some(*since + PATIENCE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn removed(freed: &mut Freed, is_full: bool, now: Instant) -> usize {
        std::iter::from_fn(|| freed.take_unwanted(is_full, now)).count()
    }

    /// So many segments are written and then freed at once; how many files are removed.
    fn wave(freed: &mut Freed, segments: u64, room: usize, now: Instant) -> usize {
        let used: Vec<_> = (0..segments).map(|n| freed.take(now).unwrap_or(SegmentId(n))).collect();
        used.into_iter().for_each(|segment| freed.add(segment, room, now));
        removed(freed, false, now)
    }

    #[test]
    fn files_that_were_missed_are_kept_the_next_time() {
        let (mut freed, now) = (Freed::default(), Instant::now());
        assert_eq!([6; 3].map(|segments| wave(&mut freed, segments, 1000, now)), [4, 0, 0]);
        assert_eq!(wave(&mut freed, 40, 1000, now), 40 - FILES_MAX);
        assert_eq!(removed(&mut freed, false, now + PATIENCE), FILES_MAX - FILES_MIN);
        assert_eq!(freed.next_deadline(), None);
        assert_eq!(wave(&mut freed, 6, 1000, now + PATIENCE), 4, "a slow log keeps few");
    }

    #[test]
    fn few_are_kept_where_room_is_short_and_none_where_there_is_none() {
        let (mut freed, now) = (Freed::default(), Instant::now());
        assert_eq!([6; 3].map(|segments| wave(&mut freed, segments, 3, now)), [4; 3]);
        assert_eq!(removed(&mut freed, true, now), FILES_MIN);
    }
}
