//! Ends the locks and the reservations of a transaction's attempt.

use bytes::Bytes;

use super::{Commit, Transaction};
use crate::error::Failure;
use crate::router::claims::{LockSet, State};
use crate::router::link::Route;
use crate::router::unlock;
use crate::wire::request;

impl Transaction<'_> {
    /// Returns the locks and reservations from the claim with this index on.
    pub(super) fn locks_from(&self, index: usize) -> LockSet {
        let mut locks = if index == 0 { self.held.clone() } else { LockSet::default() };
        self.claims.add_locks(index, &mut locks);
        locks.keys.extend(self.reserved.iter().filter(|key| self.is_from(index, key)).cloned());
        locks
    }

    /// Returns whether `key` lies above the claims before this index.
    fn is_from(&self, index: usize, key: &Bytes) -> bool {
        index == 0 || self.claims.get(index).is_some_and(|first| first.key() <= key)
    }

    /// Ends the locks and reservations from the claim with this index on.
    pub(super) async fn release(&mut self, index: usize) -> Result<(), Failure> {
        let (locks, has_committed) = (self.locks_from(index), self.commit == Commit::Yes);
        if !locks.is_empty() {
            Box::pin(unlock::run(self.link, locks, self.attempt, has_committed)).await?;
        }
        let mut reserved = std::mem::take(&mut self.reserved);
        reserved.retain(|key| !self.is_from(index, key));
        self.reserved = reserved;
        for entry in &mut self.claims[index..] {
            (entry.state, entry.replies) = (State::Free, Vec::new());
        }
        if index == 0 {
            self.held = LockSet::default();
            self.claims.mark_held(&[]);
        }
        Ok(())
    }

    /// Returns whether the locks hold changes, so that a commit needs a record.
    pub(super) fn needs_record(&self) -> bool {
        self.claims.iter().any(|entry| entry.state == State::Locked && entry.claim.has_commands())
    }

    /// Ends the locks and the reservations of the attempt, and then deletes its commit record.
    pub(in crate::router) async fn clean_up(&mut self) -> Result<(), Failure> {
        let (link, attempt, key) = (self.link, self.attempt, self.commit_key.clone());
        let needs_record = self.needs_record();
        let is_locked = self.claims.iter().any(|entry| entry.state == State::Locked);
        self.heartbeat = None;
        self.claims.drop_payloads();
        // A commit that is still in flight relies on the shared locks too.
        if self.commit == Commit::Unknown && (is_locked || !self.held.is_empty()) {
            let resolve = request::Resolve { key: key.clone(), attempt };
            if Box::pin(link.call(Route::INTERNAL, resolve)).await?.has_committed {
                self.commit = Commit::Yes;
            }
        }
        if !needs_record {
            self.commit = Commit::No;
        }
        self.release(0).await?;
        if self.commit == Commit::Yes {
            Box::pin(link.call(Route::INTERNAL, request::Forget { key, attempt })).await?;
        }
        Ok(())
    }
}
