//! How a request with scripts competes for its keys.
//!
//! After a conflict a request reserves its keys, so that contending scripts take turns. It keeps
//! its turn while a slow commit holds their locks. If it keeps losing to other commands, it gives
//! up its turn and pauses at random, and once it is old it reads under locks.

use super::{Cluster, EAGER_MS};
use crate::kv::hash;
use crate::kv::script::Claim;

/// A request reads under locks once it has lost or found locked keys for this many milliseconds.
const PRIORITY_MS: u64 = 500;
/// For this many conflicts of its turn, a request keeps its reservations and does not pause.
const EAGER_CONFLICTS: u64 = 32;
/// The longest pause after a conflict, in ticks.
const BACKOFF_TICKS_MAX: u64 = 8;

/// Why an attempt has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Setback {
    /// Another request has changed its keys, or has its turn.
    Conflict,
    /// A read without locks has found a locked key.
    Locked,
}

/// Times are in Unix milliseconds. The methods that note a failure return the ticks to pause for.
#[derive(Debug)]
pub(super) struct Contention {
    id: u64,
    since_ms: u64,
    /// The conflicts since it last had to wait for its turn.
    conflicts: u64,
    /// The setback of the last attempt.
    setback: Option<Setback>,
    /// When it first found a locked key in its turn.
    locked_since_ms: Option<u64>,
}

impl Contention {
    pub(super) fn new(id: u64, since_ms: u64) -> Self {
        Self { id, since_ms, conflicts: 0, setback: None, locked_since_ms: None }
    }

    pub(super) fn age_ms(&self, cluster: Cluster<'_>) -> u64 {
        cluster.unix_ms.abs_diff(self.since_ms)
    }

    pub(super) fn claim(&self, reserves: bool) -> Claim {
        Claim { since_ms: self.since_ms, id: self.id, reserves }
    }

    /// Whether it must release its reservations.
    pub(super) fn has_given_up_turn(&self) -> bool {
        self.conflicts > EAGER_CONFLICTS
    }

    /// Begins a read. Returns its claim, and whether it should take locks.
    pub(super) fn begin_read(&mut self, has_reserved: bool, cluster: Cluster<'_>) -> (Claim, bool) {
        let (setback, is_eager) = (self.setback.take(), self.is_eager(cluster));
        let takes_locks = match setback {
            Some(Setback::Locked) => self.locked_ms(cluster) >= PRIORITY_MS,
            Some(Setback::Conflict) => !is_eager && self.age_ms(cluster) >= PRIORITY_MS,
            None => false,
        };
        (self.claim(is_eager && (setback.is_some() || has_reserved)), takes_locks)
    }

    /// Notes a locked key. Reads are much faster than a commit, so counting it as a conflict would
    /// soon end the request's turn.
    pub(super) fn note_lock(&mut self, cluster: Cluster<'_>) -> u64 {
        cluster.report.borrow_mut().is_contended = true;
        self.setback = Some(Setback::Locked);
        self.locked_since_ms.get_or_insert(cluster.unix_ms);
        u64::from(self.locked_ms(cluster) > EAGER_MS)
    }

    pub(super) fn note_conflict(&mut self, cluster: Cluster<'_>) -> u64 {
        cluster.report.borrow_mut().is_contended = true;
        (self.conflicts, self.setback) = (self.conflicts + 1, Some(Setback::Conflict));
        let pauses = !self.is_eager(cluster) && self.age_ms(cluster) < PRIORITY_MS;
        let random = hash(self.id, &self.conflicts.to_le_bytes());
        if pauses { random % self.conflicts.min(BACKOFF_TICKS_MAX) } else { 0 }
    }

    /// Notes that an older request has its turn.
    pub(super) fn note_reservation(&mut self, cluster: Cluster<'_>) -> u64 {
        cluster.report.borrow_mut().is_contended = true;
        (self.conflicts, self.locked_since_ms) = (0, None);
        self.setback = Some(Setback::Conflict);
        1
    }

    /// Notes a run whose needs keep changing. A read under locks would not help it.
    pub(super) fn note_unstable_run(&mut self) {
        self.conflicts += 1;
        self.setback = (!self.has_given_up_turn()).then_some(Setback::Conflict);
    }

    /// Whether it takes turns.
    pub(super) fn is_eager(&self, Cluster { server, view, .. }: Cluster<'_>) -> bool {
        !self.has_given_up_turn() && server.may_read_excerpts(view)
    }

    fn locked_ms(&self, cluster: Cluster<'_>) -> u64 {
        self.locked_since_ms.map_or(0, |since| cluster.unix_ms.abs_diff(since))
    }
}
