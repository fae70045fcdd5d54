//! The metadata store: keys with one revision for all of them and their history, leases, and who
//! the members are. Pure: it changes by commands alone, the same everywhere, and knows neither
//! clock nor network.

mod error;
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

pub use error::StoreError;
use keys::Keys;
pub(crate) use keys::is_within;
pub use lease::Lease;
use lease::Leases;
pub(crate) use range::RangeScan;
use snapshot::SnapshotCursor;
pub(crate) use snapshot::forget_members;
use txn::Write;
pub(crate) use txn::validate_txn;

use crate::api::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, Event, Member, PutRequest,
    PutResponse, TxnRequest, TxnResponse,
};

/// The choices of [`Command`].
pub mod command {
    use super::*;

    /// What is to be done.
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum What {
        /// Puts a value.
        #[prost(message, tag = "1")]
        Put(PutRequest),
        /// Deletes keys.
        #[prost(message, tag = "2")]
        Delete(DeleteRangeRequest),
        /// Does several things at once, under conditions.
        #[prost(message, tag = "3")]
        Txn(TxnRequest),
        /// Forgets the past.
        #[prost(message, tag = "4")]
        Compact(CompactionRequest),
        /// Grants a lease.
        #[prost(message, tag = "5")]
        Grant(LeaseTerms),
        /// The holder of this lease is alive.
        #[prost(int64, tag = "6")]
        Renew(i64),
        /// Ends a lease.
        #[prost(int64, tag = "7")]
        Revoke(i64),
        /// Ends a lease that nobody has renewed in time.
        #[prost(message, tag = "8")]
        Expire(Expiry),
        /// Says where a member is reached, and by what name.
        #[prost(message, tag = "9")]
        Introduce(Member),
        /// Forgets a member.
        #[prost(uint64, tag = "10")]
        Forget(u64),
    }
}

/// What the log holds: one change of the store. What is in a log already must mean the same to
/// every later version, and what a version adds must do no harm to members that pass over it: they
/// are upgraded one after the other. A member that meets a change of an unknown kind ends.
#[derive(Clone, PartialEq, Message)]
pub struct Command {
    /// The change; a version that does not know it refuses the command.
    #[prost(oneof = "command::What", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10")]
    pub what: Option<command::What>,
}

/// A lease that somebody wants.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseTerms {
    /// Its number.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// Its life without renewals, in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

/// A lease that has ended unless it was renewed meanwhile.
#[derive(Clone, PartialEq, Message)]
pub struct Expiry {
    /// Its number.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// How often it had been renewed when the time was up.
    #[prost(uint64, tag = "2")]
    pub renewals: u64,
    /// Where in the log its last sign lay then; earlier versions do not say.
    #[prost(uint64, tag = "3")]
    pub heard: u64,
}

/// What a command led to.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A value was put.
    Put(PutResponse),
    /// Keys were deleted.
    Delete(DeleteRangeResponse),
    /// A transaction was done.
    Txn(TxnResponse),
    /// It was done; the store has this revision. Of a lease the second number is its life in
    /// seconds.
    Done(i64, i64),
}

/// The store.
#[derive(Debug, Default)]
pub struct Store {
    keys: Keys,
    leases: Leases,
    members: BTreeMap<u64, Member>,
    /// A snapshot that is being drawn.
    cursor: Option<SnapshotCursor>,
    /// Shared with readings for which nothing may be dropped.
    pins: Arc<()>,
}

impl Store {
    /// Does what the command at this place in the log says.
    ///
    /// # Errors
    /// [`StoreError`]: nothing was changed, here as everywhere.
    pub fn apply(&mut self, at: Index, command: &Bytes) -> Result<Reply, StoreError> {
        let command = Command::decode(command.clone()).map_err(|_| StoreError::Unknown)?;
        self.execute(at, command.what.ok_or(StoreError::Unknown)?)
    }

    fn execute(&mut self, at: Index, what: command::What) -> Result<Reply, StoreError> {
        use command::What;
        let mut seconds = 0;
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
            What::Renew(id) => seconds = self.leases.renew(id, at.0)?,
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
        Ok(Reply::Done(self.keys.revision, seconds))
    }

    /// Everything that is changed in one go has one revision, the next.
    fn write<R>(&mut self, change: impl FnOnce(&mut Write<'_>) -> R) -> R {
        let revision = self.keys.revision + 1;
        let mut write = Write { store: self, revision, changed: false };
        let result = change(&mut write);
        if write.changed {
            self.keys.revision = revision;
        }
        result
    }

    /// The keys of a lease go with it, all at one revision.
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

    /// The newest revision.
    #[must_use]
    pub const fn revision(&self) -> i64 {
        self.keys.revision
    }

    /// What was before this revision cannot be seen any more; zero if everything can.
    #[must_use]
    pub const fn compacted(&self) -> i64 {
        self.keys.compacted
    }

    /// Compaction alone drops nothing: this does, what was before a revision, looking at so many
    /// changes at most. Whether there is more to drop. Each member does it when it suits it: what
    /// is dropped here nobody may ask for anyway, but who watches may still be taking it.
    pub fn sweep(&mut self, revision: i64, changes_max: usize) -> bool {
        let is_needed = self.cursor.is_some() || Arc::strong_count(&self.pins) > 1;
        !is_needed && self.keys.sweep(revision, changes_max)
    }

    /// Changes before this revision may have been dropped.
    #[must_use]
    pub const fn swept(&self) -> i64 {
        self.keys.swept
    }

    /// What keys and values take, old ones included, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.keys.bytes
    }

    /// What happened from a revision on to the keys from `range.0` up to `range.1`, as a request
    /// names them: in order, and whole revisions. About so many changes are looked at; if there are
    /// more, from which revision on.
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

    /// All leases, by their numbers.
    #[must_use]
    pub const fn leases(&self) -> &BTreeMap<i64, Lease> {
        &self.leases.all
    }

    /// Which leases were granted, renewed or ended since this was called last.
    pub fn take_signs(&mut self) -> BTreeSet<i64> {
        std::mem::take(&mut self.leases.touched)
    }

    /// Whether a lease is one of them.
    #[must_use]
    pub fn has_sign(&self, id: i64) -> bool {
        self.leases.touched.contains(&id)
    }

    /// What is known of the members, and of some who were, by their numbers.
    #[must_use]
    pub const fn members(&self) -> &BTreeMap<u64, Member> {
        &self.members
    }

    /// A checksum of all keys as they were at a revision: equal on all members.
    #[must_use]
    pub fn hash(&self, revision: i64) -> u32 {
        self.hash_part(revision, Hashed::default(), usize::MAX).hash
    }

    /// Goes on with such a checksum, through about so many bytes.
    #[must_use]
    pub fn hash_part(&self, revision: i64, before: Hashed, bytes_max: usize) -> Hashed {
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

/// How far a checksum of the store has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hashed {
    /// The checksum of what was looked at.
    pub hash: u32,
    /// The next key, if there is one.
    pub next: Option<Bytes>,
}

impl Default for Hashed {
    fn default() -> Self {
        Self { hash: 0x811c_9dc5, next: None }
    }
}
