//! Verifies all local replicas once per interval, so that damage in data which nobody reads is
//! found while the other replicas are intact.

use bytes::Bytes;
use engine::{GroupId, Op, Outcome};

use crate::plant::Plant;
use crate::registry::Registry;
use crate::wire::{self, Query, Scrubbed};

/// The pause after a step that has failed.
const RETRY_MS: u64 = 1000;

pub(crate) struct Scrubber {
    /// The duration of a pass over all replicas. Zero turns it off.
    interval_ms: u64,
    /// Chooses the first replica, so that frequent restarts do not leave the last ones out.
    random: u64,
    /// The replica of the last step, and the path at which it continues.
    position: Option<(GroupId, Option<Bytes>)>,
    /// `None` while a step is running.
    next_step_ms: Option<u64>,
    /// The size of all replicas, counting each as at least one byte.
    total_bytes: u64,
}

impl Scrubber {
    pub(crate) fn new(random: u64) -> Self {
        Self { interval_ms: 0, random, position: None, next_step_ms: Some(0), total_bytes: 0 }
    }

    pub(crate) fn set_interval(&mut self, interval_ms: u64) {
        self.interval_ms = interval_ms;
    }

    /// Returns the next step, if it is due. A step that finds damage reports that by itself.
    pub(crate) fn poll(&mut self, registry: &Registry, now_ms: u64) -> Option<(GroupId, Op)> {
        if self.next_deadline_ms()? > now_ms || Plant::NoScrub.is_enabled() {
            return None;
        }
        let ranges = registry.gauges();
        self.total_bytes = ranges.iter().map(|(_, gauges)| gauges.bytes().max(1)).sum();
        let (group, start) = match self.position.take() {
            Some((group, Some(next))) => (group, next),
            last => {
                let index = last.map_or(self.random as usize, |(last, _)| {
                    ranges.partition_point(|(group, _)| *group <= last)
                });
                let Some((group, _)) = ranges.get(index % ranges.len().max(1)) else {
                    self.next_step_ms = Some(now_ms + RETRY_MS);
                    return None;
                };
                (*group, Bytes::new())
            }
        };
        (self.position, self.next_step_ms) = (Some((group, None)), None);
        Some((group, Op::ReadHere(Query::Scrub(start).encode())))
    }

    pub(crate) fn outcome(&mut self, outcome: Outcome, now_ms: u64) {
        let scrubbed = outcome.ok().and_then(|reply| wire::decode::<Scrubbed>(&reply));
        let pause_ms = scrubbed.as_ref().map_or(RETRY_MS, |it| {
            let share = it.bytes.max(1) as f64 / self.total_bytes.max(1) as f64;
            (self.interval_ms as f64 * share.min(1.0)) as u64
        });
        self.next_step_ms = Some(now_ms.saturating_add(pause_ms.max(1)));
        if let Some((_, next)) = &mut self.position {
            *next = scrubbed.and_then(|it| it.next);
        }
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.next_step_ms.filter(|_| self.interval_ms > 0)
    }
}
