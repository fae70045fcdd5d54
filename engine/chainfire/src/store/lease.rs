//! Leases: keys are bound to them and go when they end. Time is not known here: whoever leads
//! watches the clock, and says by a command that a lease has ended.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Expiry;
use super::error::StoreError;

/// The longest that anybody may ask for, in seconds.
pub(crate) const TTL_MAX: i64 = 9_000_000_000;

/// One lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// How long it lives without a sign of its holder, in seconds.
    pub ttl: i64,
    /// How many signs there were.
    pub renewals: u64,
    /// Where in the log its last sign lies: no other lease has the same, of whatever number. Zero
    /// if nobody knows, as of those that earlier versions granted.
    pub heard: u64,
    /// The keys that are bound to it.
    pub keys: BTreeSet<Bytes>,
}

/// All leases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Leases {
    /// By their numbers.
    pub(super) all: BTreeMap<i64, Lease>,
    /// Those that were granted, renewed or ended since a member looked at its clock.
    pub(super) touched: BTreeSet<i64>,
}

impl Lease {
    /// Its end, unless it gives another sign before that is in the log.
    pub(crate) fn expiry(&self, id: i64) -> Expiry {
        Expiry { id, renewals: self.renewals, heard: self.heard }
    }

    /// Whether an expiry is about this lease, and it has given no sign since.
    pub(super) fn ends_by(&self, expiry: &Expiry) -> bool {
        let same = self.heard == expiry.heard || self.heard == 0 || expiry.heard == 0;
        self.renewals == expiry.renewals && same
    }
}

impl Leases {
    pub(super) fn grant(&mut self, id: i64, ttl: i64, heard: u64) -> Result<(), StoreError> {
        if ttl > TTL_MAX {
            return Err(StoreError::LeaseTtlTooLarge);
        }
        if self.all.contains_key(&id) {
            return Err(StoreError::LeaseExists);
        }
        self.all.insert(id, Lease { ttl, heard, ..Lease::default() });
        self.touched.insert(id);
        Ok(())
    }

    pub(super) fn renew(&mut self, id: i64, heard: u64) -> Result<i64, StoreError> {
        let lease = self.all.get_mut(&id).ok_or(StoreError::LeaseNotFound)?;
        lease.renewals += 1;
        lease.heard = heard;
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

    /// A key that was bound to one lease is bound to another; zero for none.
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
