//! Reserves memory for large requests, from their first bytes until their outcomes.
//!
//! Connections get it in the order in which they ask. The oldest reservation may always grow, so
//! there is no deadlock. The total exceeds the budget by at most two requests.
//!
//! A request first gets its whole size, so that fast clients do not fill the budget with incomplete
//! requests. If others wait for a slow client, its reservation is *trimmed*: from then on it covers
//! only the bytes that have arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A request of up to this many bytes needs no reservation.
pub(super) const UNRESERVED_BYTES_MAX: usize = 512 << 10;
/// While others wait, a client must send this much in each period.
const PROGRESS_BYTES: u64 = 64 << 10;
const PROGRESS_PERIOD: Duration = Duration::from_secs(5);
/// How long a client may keep others waiting with bytes that it has not sent.
const TRIM_AFTER: Duration = Duration::from_millis(250);
/// The room of a trimmed reservation for its next receive.
const RECEIVE_BYTES: usize = 64 << 10;

/// A place in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReservationId(u64);

#[derive(Debug, Default)]
struct Reservation {
    connection: u64,
    bytes: usize,
    /// While the client is awaited: its input so far, and the deadline for more.
    progress: Option<(u64, Instant)>,
    received_bytes: usize,
    /// Set when the client is first awaited.
    trim_at: Option<Instant>,
    is_trimmed: bool,
}

impl Reservation {
    fn bytes_max(&self) -> usize {
        if self.is_trimmed { self.received_bytes + RECEIVE_BYTES } else { usize::MAX }
    }
}

/// The reservations of a shard.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    budget: usize,
    bytes: usize,
    last_id: u64,
    all: BTreeMap<ReservationId, Reservation>,
    /// Those that have less than they have asked for.
    waiting: BTreeSet<ReservationId>,
}

impl Reservations {
    pub(super) fn new(budget: usize) -> Self {
        Self { budget, ..Self::default() }
    }

    /// The reserved bytes of all connections.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn bytes_of(&self, id: ReservationId) -> usize {
        self.all[&id].bytes
    }

    /// Adds an empty reservation to the queue.
    pub(super) fn open(&mut self, connection: u64) -> ReservationId {
        self.last_id += 1;
        let id = ReservationId(self.last_id);
        self.all.insert(id, Reservation { connection, ..Reservation::default() });
        id
    }

    pub(super) fn close(&mut self, id: ReservationId) {
        self.bytes -= self.all.remove(&id).map_or(0, |reservation| reservation.bytes);
        self.waiting.remove(&id);
    }

    /// Records how many bytes of the request have arrived.
    pub(super) fn note_received(&mut self, id: ReservationId, bytes: usize) {
        self.all.entry(id).and_modify(|reservation| reservation.received_bytes = bytes);
    }

    /// Trims the reservations whose time is over. Call it while some connection waits.
    pub(super) fn trim(&mut self, now: Instant) {
        let granted = self.all.values_mut().take_while(|reservation| reservation.bytes > 0);
        for reservation in granted.filter(|it| it.trim_at.is_some_and(|at| at <= now)) {
            reservation.is_trimmed = true;
            let unused = reservation.bytes.saturating_sub(reservation.bytes_max());
            reservation.bytes -= unused;
            self.bytes -= unused;
        }
    }

    /// While some connection waits: the time at which the next reservation is trimmed.
    #[inline]
    pub(super) fn next_trim(&self) -> Option<Instant> {
        self.has_waiters().then(|| self.first_trim())?
    }

    #[cold]
    fn first_trim(&self) -> Option<Instant> {
        let granted = self.all.values().take_while(|reservation| reservation.bytes > 0);
        granted.filter(|it| !it.is_trimmed).filter_map(|it| it.trim_at).min()
    }

    /// Raises a reservation for a request of `bytes`. Returns false if it must wait.
    pub(super) fn grow(&mut self, id: ReservationId, bytes: usize) -> bool {
        let growth = bytes.min(self.all[&id].bytes_max()).saturating_sub(self.bytes_of(id));
        if growth > 0 && !self.may_grow(id) {
            self.waiting.insert(id);
            return false;
        }
        self.waiting.remove(&id);
        self.all.entry(id).and_modify(|reservation| reservation.bytes += growth);
        self.bytes += growth;
        true
    }

    fn may_grow(&self, id: ReservationId) -> bool {
        self.all.keys().next() == Some(&id)
            || self.bytes < self.budget && self.waiting.first().is_none_or(|first| id <= *first)
    }

    #[inline]
    pub(super) fn has_waiters(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns a waiting connection whose reservation may grow now.
    #[inline]
    pub(super) fn next_ready(&self) -> Option<u64> {
        self.has_waiters().then(|| self.first_ready())?
    }

    #[cold]
    fn first_ready(&self) -> Option<u64> {
        self.waiting.first().filter(|id| self.may_grow(**id)).map(|id| self.all[id].connection)
    }

    /// Records the client's total input, or `None` if the connection does not wait for the client.
    pub(super) fn note_input(&mut self, id: ReservationId, total: Option<u64>, now: Instant) {
        let Some(Reservation { progress, trim_at, .. }) = self.all.get_mut(&id) else { return };
        if total.is_some() {
            trim_at.get_or_insert(now + TRIM_AFTER);
        }
        *progress = total.map(|total| {
            let unchanged = progress.filter(|(before, _)| total < before + PROGRESS_BYTES);
            unchanged.unwrap_or((total, now + PROGRESS_PERIOD))
        });
    }

    /// While some connection waits: the one that must send more first, and its deadline.
    #[inline]
    pub(super) fn next_stall(&self) -> Option<(Instant, u64)> {
        self.has_waiters().then(|| self.first_deadline())?
    }

    #[cold]
    fn first_deadline(&self) -> Option<(Instant, u64)> {
        let granted = self.all.values().take_while(|reservation| reservation.bytes > 0);
        granted.filter_map(|it| Some((it.progress?.1, it.connection))).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_take_turns_and_the_oldest_may_always_grow() {
        let mut all = Reservations::new(100);
        let [a, b, c, d] = [1, 2, 3, 4].map(|connection| all.open(connection));
        assert!(all.grow(a, 60) && all.grow(b, 60) && !all.grow(c, 1) && !all.grow(d, 1));
        assert!(!all.grow(b, 61) && all.grow(a, 500));
        assert_eq!((all.bytes(), all.next_ready()), (560, None));
        all.close(a);
        assert_eq!(all.next_ready(), Some(2));
        assert!(all.grow(b, 61) && !all.grow(d, 1) && all.grow(c, 1) && all.grow(d, 1));
        [b, c, d].into_iter().for_each(|id| all.close(id));
        assert_eq!((all.bytes(), all.next_ready()), (0, None));
    }

    #[test]
    fn a_slow_client_has_a_deadline_only_while_others_wait() {
        let (mut all, start, second) =
            (Reservations::new(1), Instant::now(), Duration::from_secs(1));
        let [a, b] = [1, 2].map(|connection| all.open(connection));
        assert!(all.grow(a, 1));
        all.note_input(a, Some(0), start);
        assert_eq!(all.next_stall(), None);
        assert!(!all.grow(b, 1));
        all.note_input(a, Some(65_535), start + second);
        assert_eq!(all.next_stall(), Some((start + 5 * second, 1)));
        all.note_input(a, Some(65_536), start + second);
        assert_eq!(all.next_stall(), Some((start + 6 * second, 1)));
        all.note_input(a, None, start + second);
        assert_eq!(all.next_stall(), None);
    }

    #[test]
    fn a_slow_client_holds_only_the_bytes_that_it_has_sent() {
        const MIB: usize = 1 << 20;
        let (mut all, start) = (Reservations::new(16 * MIB), Instant::now());
        let [slow, fast] = [1, 2].map(|connection| all.open(connection));
        all.note_received(slow, MIB);
        assert!(all.grow(slow, 16 * MIB));
        all.note_input(slow, Some(0), start);
        assert_eq!(all.next_trim(), None);
        assert!(!all.grow(fast, 8 * MIB));
        all.trim(start);
        assert_eq!((all.next_ready(), all.next_trim()), (None, Some(start + TRIM_AFTER)));
        all.trim(start + TRIM_AFTER);
        assert_eq!((all.next_ready(), all.next_trim()), (Some(2), None));
        all.note_received(slow, 2 * MIB);
        assert!(all.grow(slow, 16 * MIB) && all.grow(fast, 8 * MIB));
        assert_eq!(all.bytes(), 10 * MIB + RECEIVE_BYTES);
    }
}
