//! When the time of each lease is up, by this member's own clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::store::Lease;

/// The clocks of all leases, in the order in which their time is up.
#[derive(Debug, Default)]
pub(crate) struct LeaseTimers {
    deadlines: BTreeMap<i64, Instant>,
    in_order: BTreeSet<(Instant, i64)>,
}

/// How long a lease lives without a sign of its holder.
pub(crate) fn ttl(lease: &Lease) -> Duration {
    Duration::from_secs(lease.ttl.max(1) as u64)
}

impl LeaseTimers {
    /// A lease has had a sign of life, or has ended if it is none any more.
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

    /// When the time of a lease is up, if its clock runs.
    pub(crate) fn deadline(&self, id: i64) -> Option<Instant> {
        self.deadlines.get(&id).copied()
    }

    /// The leases whose time is up.
    pub(crate) fn expired(&self, now: Instant) -> impl Iterator<Item = i64> {
        self.in_order.range(..=(now, i64::MAX)).map(|(_, id)| *id)
    }
}
