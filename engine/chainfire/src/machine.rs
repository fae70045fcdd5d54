//! The server's state machine: the replicated store, plus node-local watches and lease timers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use raft_core::{LogId, NodeId, Term};

use crate::lease_timers::{LeaseTimers, ttl};
use crate::node::{RestoreError, StateMachine};
use crate::store::{Expiry, Reply, Store, StoreError};
use crate::watches::Watches;

/// Maximum changes examined per sweep of compacted history.
const SWEEP_MAX: usize = 10_000;

/// The state machine of a ChainFire node.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    pub(crate) store: Store,
    pub(crate) watches: Watches,
    /// Lease deadlines as of the last expiry check.
    lease_timers: LeaseTimers,
    /// The term in which the timers were started.
    term: Term,
    /// The compaction revision at the last call of `droppable`.
    compacted: i64,
    /// The store's size, shared with the quota check.
    bytes: Arc<AtomicUsize>,
}

impl Machine {
    /// Creates an empty state machine that publishes its size in `bytes`.
    pub(crate) fn new(bytes: Arc<AtomicUsize>) -> Self {
        Self { bytes, ..Self::default() }
    }

    /// Returns the revision before which history may be freed. It lags compaction by one call, so
    /// that watchers have time to receive their events.
    pub(crate) fn droppable(&mut self) -> i64 {
        std::mem::replace(&mut self.compacted, self.store.compacted())
    }

    /// Frees part of the history before `revision`. Returns whether more remains.
    pub(crate) fn drop_some(&mut self, revision: i64) -> bool {
        let more = self.store.sweep(revision, SWEEP_MAX);
        self.bytes.store(self.store.bytes(), Ordering::Relaxed);
        more
    }

    /// Returns the expired leases. Call it periodically on every member. A timer restarts when a
    /// renewal is first observed, so no lease expires early. A new term restarts all timers,
    /// because clients cannot renew without a leader.
    pub(crate) fn overdue(&mut self, now: Instant, term: Term) -> Vec<Expiry> {
        let touched = self.store.take_signs();
        let leases = self.store.leases();
        if std::mem::replace(&mut self.term, term) == term {
            touched.iter().for_each(|id| self.lease_timers.start(*id, leases.get(id), now));
        } else {
            self.lease_timers = LeaseTimers::default();
            leases.iter().for_each(|(id, lease)| self.lease_timers.start(*id, Some(lease), now));
        }
        let expired =
            self.lease_timers.expired(now).filter_map(|id| Some(leases.get(&id)?.expiry(id)));
        expired.collect()
    }

    /// Returns a lease's remaining TTL in seconds, if it exists.
    pub(crate) fn seconds_left(&self, id: i64, now: Instant) -> Option<i64> {
        let lease = self.store.leases().get(&id)?;
        let deadline = self.lease_timers.deadline(id).filter(|_| !self.store.has_sign(id));
        let left = deadline.map_or(ttl(lease), |deadline| deadline.saturating_duration_since(now));
        Some(left.as_secs() as i64 + i64::from(left.subsec_nanos() > 0))
    }
}

/// Parses a peer URL such as `http://10.0.0.1:2380`.
pub(crate) fn address_of(url: &str) -> Option<SocketAddr> {
    let place = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
    place.trim_end_matches('/').parse().ok()
}

impl StateMachine for Machine {
    type Reply = Result<Reply, StoreError>;

    fn apply(&mut self, at: LogId, command: &Bytes) -> Self::Reply {
        let reply = self.store.apply(at.index, command);
        // Skipping the command would make this replica diverge.
        let known = !matches!(reply, Err(StoreError::Unknown));
        assert!(known, "entry {at} contains a command from a newer version; upgrade this node");
        reply
    }

    fn settled(&mut self) {
        self.watches.notify(&self.store);
        self.bytes.store(self.store.bytes(), Ordering::Relaxed);
    }

    fn address(&self, member: NodeId) -> Option<SocketAddr> {
        let urls = &self.store.members().get(&member.0)?.peer_urls;
        urls.iter().find_map(|url| address_of(url))
    }

    fn begin_snapshot(&mut self) -> bool {
        self.store.begin_snapshot();
        true
    }

    fn snapshot_piece(&mut self, bytes: usize, piece: &mut Vec<u8>) -> bool {
        self.store.snapshot_piece(bytes, piece)
    }

    fn end_snapshot(&mut self) {
        self.store.end_snapshot();
    }

    fn restore_piece(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        self.store.restore_piece(piece)
    }

    fn replaces(&mut self, before: Self) {
        // Lease timers are not carried over; they restart.
        self.watches = before.watches;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use prost::Message;

    use super::*;
    use crate::store::command::What;
    use crate::store::{Command, LeaseTerms};

    #[test]
    fn a_lease_is_overdue_so_long_after_its_last_sign_and_no_earlier() {
        let mut machine = Machine::default();
        let apply = |machine: &mut Machine, what| {
            let command = Command { what: Some(what) }.encode_to_vec().into();
            machine.apply(LogId::default(), &command).unwrap();
        };
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        apply(&mut machine, What::Grant(LeaseTerms { id: 7, ttl: 5 }));
        let term = Term(1);
        assert_eq!(machine.overdue(start, term), []);
        assert_eq!(machine.overdue(start + 4 * second, term), []);
        assert_eq!(machine.seconds_left(7, start + 4 * second), Some(1));
        apply(&mut machine, What::Renew(7));
        assert_eq!(machine.overdue(start + 6 * second, term), []);
        assert_eq!(machine.overdue(start + 10 * second, term), []);
        let overdue = [Expiry { id: 7, renewals: 1, heard: 0 }];
        assert_eq!(machine.overdue(start + 11 * second, term), overdue);
        // Another leader begins anew.
        assert_eq!(machine.overdue(start + 12 * second, Term(2)), []);
        assert_eq!(machine.overdue(start + 16 * second, Term(2)), []);
        assert_eq!(machine.overdue(start + 17 * second, Term(2)), overdue);
        // One that takes the number of another has a time of its own.
        apply(&mut machine, What::Revoke(7));
        apply(&mut machine, What::Grant(LeaseTerms { id: 7, ttl: 5 }));
        apply(&mut machine, What::Renew(7));
        assert_eq!(machine.seconds_left(7, start + 18 * second), Some(5));
        assert_eq!(machine.overdue(start + 18 * second, Term(2)), []);
        apply(&mut machine, What::Revoke(7));
        assert_eq!(machine.overdue(start + 99 * second, Term(2)), []);
        assert_eq!(machine.seconds_left(7, start), None);
    }
}
