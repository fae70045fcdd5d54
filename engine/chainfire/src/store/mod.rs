//! The metadata store: multi-version keys under one global revision, leases, member records and
//! users. It is deterministic and uses no clock or I/O.

pub(crate) mod auth;
mod defragment;
mod entry;
mod error;
mod import;
mod keys;
mod lease;
mod range;
mod snapshot;
#[cfg(test)]
mod tests;
mod txn;
mod write_set;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use raft_core::Index;

use auth::Auth;
pub(crate) use entry::Rejection;
pub use error::StoreError;
use keys::Keys;
pub(crate) use keys::is_within;
pub(crate) use lease::Lease;
use lease::Leases;
pub(crate) use range::RangeScan;
use snapshot::SnapshotCursor;
pub(crate) use snapshot::edit_for_restore;
use txn::Write;
pub(crate) use txn::validate_txn;

use crate::api::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, Event, Member, PutRequest,
    PutResponse, TxnRequest, TxnResponse,
};

/// A restored store has a lower revision, so that its later ones cannot overflow.
pub(crate) const REVISION_END: i64 = 1 << 62;

/// Nested types of [`Command`].
pub mod command {
    use super::*;

    /// The operation that a command performs.
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum What {
        /// Puts a value.
        #[prost(message, tag = "1")]
        Put(PutRequest),
        /// Deletes keys.
        #[prost(message, tag = "2")]
        Delete(DeleteRangeRequest),
        /// Runs a transaction.
        #[prost(message, tag = "3")]
        Txn(TxnRequest),
        /// Compacts the history before a revision.
        #[prost(message, tag = "4")]
        Compact(CompactionRequest),
        /// Grants a lease.
        #[prost(message, tag = "5")]
        Grant(LeaseTerms),
        /// Renews the lease with this ID.
        #[prost(int64, tag = "6")]
        Renew(i64),
        /// Revokes the lease with this ID and deletes its keys.
        #[prost(int64, tag = "7")]
        Revoke(i64),
        /// Expires a lease, unless it has been renewed since.
        #[prost(message, tag = "8")]
        Expire(Expiry),
        /// Records a member's name and URLs.
        #[prost(message, tag = "9")]
        Introduce(Member),
        /// Deletes the record of the member with this ID.
        #[prost(uint64, tag = "10")]
        Forget(u64),
    }
}

/// The payload of a log entry: one change to the store.
///
/// For rolling upgrades, an existing command must keep its meaning in every later version, and a
/// new field must be safe for older members to ignore. A member stops at an unknown operation.
#[derive(Clone, PartialEq, Message)]
pub struct Command {
    /// The operation. Decodes as `None` if this version does not know it.
    #[prost(oneof = "command::What", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10")]
    pub what: Option<command::What>,
}

/// The parameters of a lease grant.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseTerms {
    /// The lease ID.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The TTL, in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

/// Expires a lease if it has not been renewed since the leader saw its deadline pass.
#[derive(Clone, PartialEq, Message)]
pub struct Expiry {
    /// The lease ID.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The number of renewals at the deadline.
    #[prost(uint64, tag = "2")]
    pub renewals: u64,
    /// The log index of the grant or last renewal at the deadline, or zero if it is unknown, as in
    /// the stored entries of early releases.
    #[prost(uint64, tag = "3")]
    pub renewal_index: u64,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The result of a put.
    Put(PutResponse),
    /// The result of a deletion.
    Delete(DeleteRangeResponse),
    /// The result of a transaction.
    Txn(TxnResponse),
    /// The result of a renewal.
    Renewed {
        /// The store's revision.
        revision: i64,
        /// The lease's TTL, in seconds.
        ttl: i64,
    },
    /// The result of any other command: the store's revision.
    Done(i64),
}

/// The replicated, in-memory metadata store.
#[derive(Debug, Default)]
pub struct Store {
    keys: Keys,
    leases: Leases,
    members: BTreeMap<u64, Member>,
    auth: Auth,
    /// The snapshot in progress.
    cursor: Option<SnapshotCursor>,
    /// Cloned by range scans to block sweeping.
    pins: Arc<()>,
}

impl Store {
    /// Returns whether a key has ever been written.
    pub(crate) fn has_had_keys(&self) -> bool {
        self.revision() > 1
    }

    /// Applies the encoded [`Command`] at log index `at` and returns its result.
    ///
    /// # Errors
    /// [`StoreError`] if the command is rejected. The store is unchanged.
    pub fn apply(&mut self, at: Index, command: &Bytes) -> Result<Reply, StoreError> {
        let command = Command::decode(command.clone()).map_err(|_| StoreError::Unknown)?;
        self.execute(at, command.what.ok_or(StoreError::Unknown)?)
    }

    fn execute(&mut self, at: Index, what: command::What) -> Result<Reply, StoreError> {
        use command::What;
        match what {
            What::Put(put) => {
                self.check_put(&put)?;
                return Ok(Reply::Put(self.write(|write| write.put(&put))));
            }
            What::Delete(delete) if delete.key.is_empty() => return Err(StoreError::EmptyKey),
            What::Delete(delete) => {
                return Ok(Reply::Delete(self.write(|write| write.delete(&delete))));
            }
            What::Txn(txn) => {
                let mut path = self.check_txn(&txn)?.into_iter();
                return Ok(Reply::Txn(self.write(|write| write.txn(&txn, &mut path))));
            }
            What::Compact(CompactionRequest { revision, .. }) => self.keys.compact(revision)?,
            What::Grant(LeaseTerms { id, ttl }) => self.leases.grant(id, ttl, at.0)?,
            What::Renew(id) => {
                let ttl = self.leases.renew(id, at.0)?;
                return Ok(Reply::Renewed { revision: self.keys.revision, ttl });
            }
            What::Revoke(id) => self.end_lease(id)?,
            What::Expire(expiry) => {
                if self.leases.all.get(&expiry.id).is_some_and(|lease| lease.ends_by(&expiry)) {
                    self.end_lease(expiry.id)?;
                }
            }
            What::Introduce(member) => drop(self.members.insert(member.id, member)),
            What::Forget(id) => {
                self.members.remove(&id).ok_or(StoreError::MemberNotFound)?;
            }
        }
        Ok(Reply::Done(self.keys.revision))
    }

    /// Runs `change`, giving all of its writes the next revision.
    fn write<R>(&mut self, change: impl FnOnce(&mut Write<'_>) -> R) -> R {
        let revision = self.keys.revision + 1;
        let mut write = Write { store: self, revision, changed: false };
        let result = change(&mut write);
        if write.changed {
            self.keys.revision = revision;
        }
        result
    }

    /// Removes a lease and deletes its keys in one revision.
    fn end_lease(&mut self, id: i64) -> Result<(), StoreError> {
        let lease = self.leases.all.get(&id).ok_or(StoreError::LeaseNotFound)?;
        let keys: Vec<_> = lease.keys.iter().cloned().collect();
        self.write(|write| {
            for key in keys {
                write.delete(&DeleteRangeRequest { key, ..DeleteRangeRequest::default() });
            }
        });
        self.leases.remove(id);
        Ok(())
    }

    /// Returns the current revision.
    #[must_use]
    pub const fn revision(&self) -> i64 {
        self.keys.revision
    }

    /// Returns the oldest readable revision, or zero if the store was never compacted.
    #[must_use]
    pub const fn compacted(&self) -> i64 {
        self.keys.compacted
    }

    /// Frees compacted history before `revision`, examining at most `changes_max` changes. Returns
    /// whether to call it again. Does nothing during a snapshot or a pinned read.
    ///
    /// Compaction only hides history. Each member sweeps it later, once its watchers have had time
    /// to receive the events.
    pub(crate) fn sweep(&mut self, revision: i64, changes_max: usize) -> bool {
        let is_needed = self.cursor.is_some() || Arc::strong_count(&self.pins) > 1;
        !is_needed && self.keys.sweep(revision, changes_max)
    }

    /// Returns the revision before which history may have been freed.
    #[must_use]
    pub(crate) const fn swept(&self) -> i64 {
        self.keys.swept
    }

    /// Returns the approximate size of keys and values in bytes, including old revisions.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.keys.bytes
    }

    /// Returns the events for `range`, etcd's `(key, range_end)`, from `revision` on, in order.
    /// Stops at a revision boundary after examining about `changes_max` changes, and then also
    /// returns the revision to resume from.
    #[must_use]
    pub fn events(
        &self,
        range: (&[u8], &[u8]),
        revision: i64,
        changes_max: usize,
    ) -> (Vec<Event>, Option<i64>) {
        self.keys.events(range, revision, changes_max)
    }

    /// Which keys have changed since a revision, and when, in order.
    pub(crate) fn changed(&self, revision: i64) -> impl Iterator<Item = (i64, &Bytes)> {
        let from = self.keys.log.partition_point(|(at, _)| *at < revision);
        self.keys.log.range(from..).map(|(at, key)| (*at, key))
    }

    /// Returns all leases by ID.
    #[must_use]
    pub(crate) const fn leases(&self) -> &BTreeMap<i64, Lease> {
        &self.leases.all
    }

    /// Returns the IDs of the leases granted, renewed or removed since the last call.
    pub(crate) fn take_touched_leases(&mut self) -> BTreeSet<i64> {
        std::mem::take(&mut self.leases.touched)
    }

    /// Returns the member records by ID. They may include former members.
    #[must_use]
    pub const fn members(&self) -> &BTreeMap<u64, Member> {
        &self.members
    }

    pub(crate) const fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Returns a checksum of all keys at `revision`. It is the same on every member.
    #[must_use]
    pub fn hash(&self, revision: i64) -> u32 {
        self.hash_part(revision, Hashed::default(), usize::MAX).hash
    }

    /// Advances a [`Store::hash`] computation by about `bytes_max` bytes. Start with
    /// `Hashed::default()` and repeat until [`Hashed::next`] is `None`.
    #[must_use]
    pub(crate) fn hash_part(&self, revision: i64, before: Hashed, bytes_max: usize) -> Hashed {
        let Hashed { mut hash, next } = before;
        let (mut bytes, mut rest) = (0, None);
        let mut add = |part: &[u8]| {
            // FNV-1a (Fowler, Noll, Vo).
            part.iter().for_each(|byte| hash = (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
        };
        self.keys.visit(next.as_deref().unwrap_or_default(), &[0], revision, |key, change| {
            if bytes >= bytes_max {
                rest = Some(key.clone());
                return false;
            }
            add(key);
            add(change.value.as_deref().unwrap_or_default());
            for number in [change.revision, change.created, change.version, change.lease] {
                add(&number.to_le_bytes());
            }
            bytes += keys::weight(key, change);
            true
        });
        Hashed { hash, next: rest }
    }
}

/// The progress of [`Store::hash_part`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hashed {
    /// The checksum so far.
    pub(crate) hash: u32,
    /// The key to resume from, or `None` when done.
    pub(crate) next: Option<Bytes>,
}

impl Default for Hashed {
    fn default() -> Self {
        Self { hash: 0x811c_9dc5, next: None }
    }
}
