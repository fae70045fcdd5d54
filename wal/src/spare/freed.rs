//! The files of freed segments, which wait for their next use.
//!
//! Groups that are written evenly take their snapshots at about the same time, so segments are
//! freed many at once. Were most of them removed, a busy log would write nearly every byte twice:
//! first as zeros.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::op::SegmentId;

/// So many wait however long it takes.
const FILES_MIN: usize = 2;
const FILES_MAX: usize = 16;
/// How long the others do: a log that has no use for them by then has time to write zeros.
const PATIENCE: Duration = Duration::from_secs(30);

/// Files and when they were freed, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Freed(VecDeque<(Instant, SegmentId)>);

impl Freed {
    pub(super) fn add(&mut self, segment: SegmentId, now: Instant) {
        self.0.push_back((now, segment));
    }

    /// The one that has waited longest.
    pub(super) fn take(&mut self) -> Option<SegmentId> {
        self.0.pop_front().map(|(_, segment)| segment)
    }

    /// One that is not worth its space any more.
    pub(super) fn take_unwanted(&mut self, now: Instant) -> Option<SegmentId> {
        let is_due = self.0.len() > FILES_MAX || self.next_deadline()? <= now;
        if is_due { self.take() } else { None }
    }

    /// When the next one will not be.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.0.front().filter(|_| self.0.len() > FILES_MIN).map(|(since, _)| *since + PATIENCE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_wait_for_a_while_and_few_for_ever() {
        let (mut freed, start) = (Freed::default(), Instant::now());
        (1..=20).for_each(|number| freed.add(SegmentId(number), start));
        let mut removed = |now| std::iter::from_fn(|| freed.take_unwanted(now)).count();
        assert_eq!(removed(start + PATIENCE / 2), 20 - FILES_MAX);
        assert_eq!(removed(start + PATIENCE), FILES_MAX - FILES_MIN);
        assert_eq!((freed.next_deadline(), freed.take()), (None, Some(SegmentId(19))));
    }
}
