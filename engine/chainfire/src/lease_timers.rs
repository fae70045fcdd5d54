//! Lease deadlines, measured by this member's monotonic clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::store::Lease;

/// Lease deadlines, indexed by lease ID and by time.
#[derive(Debug, Default)]
pub(crate) struct LeaseTimers {
    deadlines: BTreeMap<i64, Instant>,
    in_order: BTreeSet<(Instant, i64)>,
}

/// Returns how long a lease lasts without renewal.
pub(crate) fn ttl(lease: &Lease) -> Duration {
    Duration::from_secs(lease.ttl.max(1) as u64)
}

impl LeaseTimers {
    /// Restarts a lease's timer, or removes it if `lease` is `None`.
    pub(crate) fn start(&mut self, id: i64, lease: Option<&Lease>, now: Instant) {
        if let Some(deadline) = self.deadlines.remove(&id) {
            self.in_order.remove(&(deadline, id));
        }
        if let Some(lease) = lease {
            let deadline = now + ttl(lease);
            self.deadlines.insert(id, deadline);
            self.in_order.insert((deadline, id));
        }
    }

    /// Returns a lease's deadline, if its timer is running.
    pub(crate) fn deadline(&self, id: i64) -> Option<Instant> {
        self.deadlines.get(&id).copied()
    }

    /// Returns the IDs of the leases whose deadline has passed.
    pub(crate) fn expired(&self, now: Instant) -> impl Iterator<Item = i64> {
        self.in_order.range(..=(now, i64::MAX)).map(|(_, id)| *id)
    }
}
