//! Leases and their attached keys. The store has no clock: the leader tracks deadlines and proposes
//! an expiry command.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Expiry;
use super::error::StoreError;

/// Maximum lease TTL, in seconds.
pub(crate) const TTL_MAX: i64 = 9_000_000_000;

/// A lease. Its keys are deleted when it expires or is revoked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lease {
    /// The granted TTL, in seconds.
    pub(crate) ttl: i64,
    /// The number of renewals.
    pub(crate) renewals: u64,
    /// Log index of the grant or last renewal, which distinguishes leases that reuse an ID. Zero if
    /// unknown, as for leases in the snapshots of early releases.
    pub(crate) renewal_index: u64,
    /// The attached keys.
    pub(crate) keys: BTreeSet<Bytes>,
}

/// All leases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Leases {
    /// Leases by ID.
    pub(super) all: BTreeMap<i64, Lease>,
    /// IDs granted, renewed or removed since the lease timers were last updated.
    pub(super) touched: BTreeSet<i64>,
}

impl Lease {
    /// Returns an expiry command that is void if a renewal commits first.
    pub(crate) fn expiry(&self, id: i64) -> Expiry {
        Expiry { id, renewals: self.renewals, renewal_index: self.renewal_index }
    }

    /// Returns whether `expiry` refers to this lease and no renewal has intervened.
    pub(super) fn ends_by(&self, expiry: &Expiry) -> bool {
        let same = self.renewal_index == expiry.renewal_index
            || self.renewal_index == 0
            || expiry.renewal_index == 0;
        self.renewals == expiry.renewals && same
    }
}

impl Leases {
    pub(super) fn grant(
        &mut self,
        id: i64,
        ttl: i64,
        renewal_index: u64,
    ) -> Result<(), StoreError> {
        if ttl > TTL_MAX {
            return Err(StoreError::LeaseTtlTooLarge);
        }
        if self.all.contains_key(&id) {
            return Err(StoreError::LeaseExists);
        }
        self.all.insert(id, Lease { ttl, renewal_index, ..Lease::default() });
        self.touched.insert(id);
        Ok(())
    }

    pub(super) fn renew(&mut self, id: i64, renewal_index: u64) -> Result<i64, StoreError> {
        let lease = self.all.get_mut(&id).ok_or(StoreError::LeaseNotFound)?;
        lease.renewals += 1;
        lease.renewal_index = renewal_index;
        self.touched.insert(id);
        Ok(lease.ttl)
    }

    pub(super) fn remove(&mut self, id: i64) {
        self.all.remove(&id);
        self.touched.insert(id);
    }

    pub(super) fn is_known(&self, id: i64) -> bool {
        id == 0 || self.all.contains_key(&id)
    }

    /// Moves a key between leases. Zero means no lease.
    pub(super) fn bind(&mut self, key: &Bytes, from: i64, to: i64) {
        if from == to {
            return;
        }
        if let Some(before) = self.all.get_mut(&from) {
            before.keys.remove(key);
        }
        if let Some(after) = self.all.get_mut(&to) {
            after.keys.insert(key.clone());
        }
    }
}
