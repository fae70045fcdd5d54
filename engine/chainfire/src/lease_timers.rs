//! Lease deadlines, measured by this member's monotonic clock, which is paused without a leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::store::Lease;

/// Time for clients to renew after an election, given at most once between two renewals.
const GRACE: Duration = Duration::from_secs(2);

/// Lease deadlines, indexed by lease ID and by time.
#[derive(Debug, Default)]
pub(crate) struct LeaseTimers {
    deadlines: BTreeMap<i64, Instant>,
    in_order: BTreeSet<(Instant, i64)>,
    /// Leases that were given the grace period since their last renewal.
    extended: BTreeSet<i64>,
    /// How far the timers' clock is behind the real one.
    paused: Duration,
}

/// Returns how long a lease lasts without renewal.
pub(crate) fn ttl(lease: &Lease) -> Duration {
    Duration::from_secs(lease.ttl.max(1) as u64)
}

impl LeaseTimers {
    fn set(&mut self, id: i64, remaining: Option<Duration>, now: Instant) {
        if let Some(deadline) = self.deadlines.remove(&id) {
            self.in_order.remove(&(deadline, id));
        }
        if let Some(remaining) = remaining {
            let deadline = now - self.paused + remaining;
            self.deadlines.insert(id, deadline);
            self.in_order.insert((deadline, id));
        }
    }

    /// Restarts a lease's timer, or removes it if `lease` is `None`.
    pub(crate) fn start(&mut self, id: i64, lease: Option<&Lease>, now: Instant) {
        self.extended.remove(&id);
        self.set(id, lease.map(ttl), now);
    }

    /// Delays every deadline by `duration`, which has just elapsed.
    pub(crate) fn pause(&mut self, duration: Duration) {
        self.paused += duration;
    }

    /// Gives the grace period to the leases that would expire within it.
    pub(crate) fn extend_after_election(&mut self, now: Instant) {
        for id in self.expired(now + GRACE).collect::<Vec<_>>() {
            if self.extended.insert(id) {
                self.set(id, Some(GRACE), now);
            }
        }
    }

    /// Adopts the time that remains on another member if it is shorter, down to the grace period.
    pub(crate) fn shorten(&mut self, id: i64, remaining: Duration, now: Instant) {
        let remaining = remaining.max(GRACE);
        if self.remaining(id, now).is_some_and(|own| remaining < own) {
            self.set(id, Some(remaining), now);
        }
    }

    /// Returns the time until a lease expires, if its timer is running.
    pub(crate) fn remaining(&self, id: i64, now: Instant) -> Option<Duration> {
        Some(self.deadlines.get(&id)?.saturating_duration_since(now - self.paused))
    }

    /// Returns the IDs of the leases whose deadline has passed.
    pub(crate) fn expired(&self, now: Instant) -> impl Iterator<Item = i64> {
        self.in_order.range(..=(now - self.paused, i64::MAX)).map(|(_, id)| *id)
    }
}
