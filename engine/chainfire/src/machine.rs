//! The server's state machine: the replicated store, plus node-local watches and lease timers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::{LogId, NodeId, Term};
use server_common::address::Address;

use crate::lease_timers::LeaseTimers;
use crate::node::{RestoreError, StateMachine};
use crate::store::auth::{AuthError, Caller};
use crate::store::{Expiry, Rejection, Reply, Store, StoreError};
use crate::watches::{WatchUpdate, Watches};

/// Maximum changes examined per sweep of compacted history.
const SWEEP_MAX: usize = 10_000;

/// The state machine of a ChainFire node.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    pub(crate) store: Store,
    pub(crate) watches: Watches,
    lease_timers: LeaseTimers,
    /// Whether the restored leases have been given timers.
    has_timers: bool,
    /// When the timers were last checked.
    checked_at: Option<Instant>,
    /// The last term in which a check found a leader.
    term: Term,
    /// The term in which the timers were compared with the peers'. They may have run late since a
    /// restart, a snapshot or a partition.
    pub(crate) timers_synced: Option<Term>,
    /// The compaction revision at the last call of `droppable`.
    compacted: i64,
    /// The store's size, shared with the quota check.
    bytes: Arc<AtomicUsize>,
    /// Whether authentication is enabled, shared with the services.
    auth_enabled: Arc<AtomicBool>,
    /// The auth revision of which the watches were last told, if authentication was enabled.
    auth_revision: Option<u64>,
}

impl Machine {
    /// Creates an empty state machine that publishes its state in the arguments.
    pub(crate) fn new(bytes: Arc<AtomicUsize>, auth_enabled: Arc<AtomicBool>) -> Self {
        Self { bytes, auth_enabled, ..Self::default() }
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

    /// Returns whether the history before `revision` has been freed.
    pub(crate) fn is_swept(&self, revision: i64) -> bool {
        let oldest = self.store.changed(0).next();
        self.store.swept() >= revision && oldest.is_none_or(|(at, _)| at >= revision)
    }

    /// Restarts the timers of the leases granted or renewed since the last call. A timer starts
    /// after its command was applied, so no lease expires early.
    fn update_timers(&mut self, now: Instant) {
        let touched = self.store.take_touched_leases();
        let leases = self.store.leases();
        if !std::mem::replace(&mut self.has_timers, true) {
            leases.iter().for_each(|(id, lease)| self.lease_timers.start(*id, Some(lease), now));
        }
        touched.iter().for_each(|id| self.lease_timers.start(*id, leases.get(id), now));
    }

    /// Returns the expired leases. Call it periodically on every member, with the leader's term if
    /// there is a leader. Time without one does not count, because clients cannot renew.
    pub(crate) fn overdue(&mut self, now: Instant, term: Option<Term>) -> Vec<Expiry> {
        let elapsed = self.checked_at.replace(now).map(|at| now.saturating_duration_since(at));
        let Some(term) = term else {
            self.lease_timers.pause(elapsed.unwrap_or_default());
            self.timers_synced = None;
            return Vec::new();
        };
        if std::mem::replace(&mut self.term, term) != term {
            self.lease_timers.extend_after_election(now);
        }
        let leases = self.store.leases();
        let expired =
            self.lease_timers.expired(now).filter_map(|id| Some(leases.get(&id)?.expiry(id)));
        expired.collect()
    }

    /// Like [`Watches::take`], but fails if `caller` may no longer read one of the watched ranges.
    pub(crate) fn take_updates(
        &mut self,
        stream: u64,
        caller: &Caller,
    ) -> Result<(Vec<(i64, WatchUpdate)>, bool), AuthError> {
        let (updates, more) = self.watches.take(&self.store, stream);
        let ids = updates.iter().map(|(id, _)| *id).chain(self.watches.take_unchecked(stream));
        let mut ranges = ids.filter_map(|id| self.watches.range((stream, id))).peekable();
        if ranges.peek().is_some() {
            let rights = self.store.auth().rights(caller)?;
            ranges.try_for_each(|(key, end)| rights.read(key, end))?;
        }
        Ok((updates, more))
    }

    /// Returns the time until a lease expires, if it exists.
    pub(crate) fn time_left(&self, id: i64, now: Instant) -> Option<Duration> {
        self.lease_timers.remaining(id, now)
    }

    /// Adopts a peer's shorter timer, if it is for the same renewal of the lease.
    pub(crate) fn adopt_timer(&mut self, renewal: &Expiry, left: Duration, now: Instant) {
        let lease = self.store.leases().get(&renewal.id);
        if lease.is_some_and(|lease| lease.expiry(renewal.id) == *renewal) {
            self.lease_timers.shorten(renewal.id, left, now);
        }
    }
}

/// Parses a peer URL such as `http://10.0.0.1:2380` or `http://db-1:2380`.
pub(crate) fn address_of(url: &str) -> Option<Address> {
    let place = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
    place.trim_end_matches('/').parse().ok()
}

impl StateMachine for Machine {
    type Reply = Result<Reply, Rejection>;

    fn apply(&mut self, at: LogId, command: &Bytes) -> Self::Reply {
        let reply = self.store.apply_entry(at.index, command);
        // Skipping the command would make this replica diverge.
        let known = !matches!(reply, Err(Rejection::Store(StoreError::Unknown)));
        assert!(known, "entry {at} contains a command from a newer version; upgrade this node");
        reply
    }

    fn on_batch_applied(&mut self) {
        self.watches.notify(&self.store);
        let revision = self.store.auth().is_enabled().then(|| self.store.auth().revision());
        if std::mem::replace(&mut self.auth_revision, revision) != revision {
            self.watches.mark_unchecked();
        }
        self.update_timers(Instant::now());
        self.auth_enabled.store(self.store.auth().is_enabled(), Ordering::Relaxed);
        self.bytes.store(self.store.bytes(), Ordering::Relaxed);
    }

    fn address(&self, member: NodeId) -> Option<SocketAddr> {
        let urls = &self.store.members().get(&member.0)?.peer_urls;
        let mut addresses = urls.iter().filter_map(|url| address_of(url));
        addresses.find(|address| matches!(address, Address::Ip(_))).map(|ip| ip.literal())
    }

    fn host_names(&self, member: NodeId) -> Vec<String> {
        let urls = self.store.members().get(&member.0).into_iter().flat_map(|m| &m.peer_urls);
        let addresses = urls.filter_map(|url| address_of(url));
        addresses.filter(|a| matches!(a, Address::Name(..))).map(|a| a.to_string()).collect()
    }

    fn begin_snapshot(&mut self) -> bool {
        self.store.begin_snapshot();
        true
    }

    fn snapshot_chunk(&mut self, bytes: usize, chunk: &mut Vec<u8>) -> bool {
        self.store.snapshot_chunk(bytes, chunk)
    }

    fn end_snapshot(&mut self) {
        self.store.end_snapshot();
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.store.restore_chunk(chunk)
    }

    fn inherit_from(&mut self, before: Self) {
        // Lease timers are not carried over; they restart and are compared with the peers' again.
        self.watches = before.watches;
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::store::command::What;
    use crate::store::{Command, LeaseTerms};

    const SECOND: Duration = Duration::from_secs(1);

    fn apply(machine: &mut Machine, what: What, now: Instant) {
        let command = Command { what: Some(what) }.encode_to_vec().into();
        machine.apply(LogId::default(), &command).unwrap();
        machine.update_timers(now);
    }

    #[test]
    fn lease_expires_one_ttl_after_its_last_renewal() {
        let (mut machine, start, term) = (Machine::default(), Instant::now(), Some(Term(1)));
        let at = |seconds| start + seconds * SECOND;
        apply(&mut machine, What::Grant(LeaseTerms { id: 7, ttl: 5 }), at(0));
        assert_eq!(machine.overdue(at(0), term), []);
        assert_eq!(machine.overdue(at(4), term), []);
        assert_eq!(machine.time_left(7, at(4)), Some(SECOND));
        apply(&mut machine, What::Renew(7), at(6));
        assert_eq!(machine.overdue(at(10), term), []);
        assert_eq!(
            machine.overdue(at(11), term),
            [Expiry { id: 7, renewals: 1, renewal_index: 0 }]
        );
        // A lease that reuses the ID has its own timer.
        apply(&mut machine, What::Revoke(7), at(12));
        apply(&mut machine, What::Grant(LeaseTerms { id: 7, ttl: 5 }), at(12));
        assert_eq!(machine.time_left(7, at(12)), Some(5 * SECOND));
        apply(&mut machine, What::Revoke(7), at(13));
        assert_eq!(machine.overdue(at(99), term), []);
        assert_eq!(machine.time_left(7, at(99)), None);
    }

    #[test]
    fn elections_pause_a_lease_and_extend_it_only_once() {
        let (mut machine, start) = (Machine::default(), Instant::now());
        let at = |seconds| start + seconds * SECOND;
        apply(&mut machine, What::Grant(LeaseTerms { id: 7, ttl: 6 }), at(0));
        assert_eq!(machine.overdue(at(1), Some(Term(1))), []);
        assert_eq!(machine.overdue(at(61), None), []);
        assert_eq!(machine.overdue(at(61), Some(Term(2))), []);
        assert_eq!(machine.time_left(7, at(61)), Some(5 * SECOND));
        assert_eq!(machine.overdue(at(66), Some(Term(3))), []);
        assert_eq!(machine.overdue(at(67), Some(Term(4))), []);
        assert_eq!(machine.overdue(at(68), Some(Term(5))).len(), 1);
    }

    #[test]
    fn only_a_shorter_timer_of_the_same_renewal_is_adopted() {
        let (mut machine, now) = (Machine::default(), Instant::now());
        apply(&mut machine, What::Grant(LeaseTerms { id: 7, ttl: 60 }), now);
        apply(&mut machine, What::Renew(7), now);
        for (renewals, offered, kept) in [(0, 10, 60), (1, 47, 47), (1, 50, 47), (1, 0, 2)] {
            machine.adopt_timer(
                &Expiry { id: 7, renewals, renewal_index: 0 },
                offered * SECOND,
                now,
            );
            assert_eq!(machine.time_left(7, now), Some(kept * SECOND));
        }
    }
}
