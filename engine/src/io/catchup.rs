//! Throttles WAL reads for lagging followers: small reads, with pauses on a busy node.
//!
//! Otherwise a follower that is hundreds of megabytes behind would saturate the disks and delay all
//! other writes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_core::{GroupId, Index};

/// Bytes per round of reads, unless a single entry is larger. Followers write them as one batch.
const READ_BYTES_MAX: u64 = 256 << 10;
/// Maximum ranges that share a round. A node that was down lags in many groups.
const READS_MAX: usize = 16;
/// The work that a round causes, as a multiple of its read time. The entries are also sent, and the
/// follower writes and applies them.
const WORK_PER_READ: u32 = 4;
/// The longest pause.
const REST_MAX: Duration = Duration::from_millis(50);
/// The pause is skipped once the WAL has grown by this many bytes since the last round. Otherwise
/// followers might never catch up.
const GROWTH_MAX: u64 = READ_BYTES_MAX / 4;

/// A range of a group's entries, inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FetchRange {
    pub(crate) group: GroupId,
    pub(crate) from: Index,
    pub(crate) to: Index,
}

/// The work that catch-up competes with.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Contention {
    /// With the node's [pause ratio](super::foreground).
    Clients(f32),
    /// Entries wait for a peer connection, which would drop many more.
    Network,
}

/// A group and the first index that a follower needs.
type End = (GroupId, Index);

/// The pending reads for lagging followers.
#[derive(Debug, Default)]
pub(crate) struct CatchUp {
    /// The last index of each requested range, keyed by its start.
    waiting: BTreeMap<End, Index>,
    /// The next group in round-robin order.
    next: GroupId,
    /// The groups with a read in flight.
    reading: Vec<GroupId>,
    /// When the current round began.
    since: Option<Instant>,
    rests_until: Option<Instant>,
    /// The bytes appended to the WAL by then.
    log_bytes: u64,
}

impl CatchUp {
    /// Queues a range. A repeated request with the same start replaces the earlier one.
    pub(crate) fn want(&mut self, wanted: FetchRange) {
        self.waiting.insert((wanted.group, wanted.from), wanted.to);
    }

    fn take_next(&mut self) -> Option<FetchRange> {
        let after = self.waiting.range((self.next, Index(0))..).next();
        let end = *after.or_else(|| self.waiting.first_key_value())?.0;
        let to = self.waiting.remove(&end)?;
        self.next = GroupId(end.0.0.saturating_add(1));
        Some(FetchRange { group: end.0, from: end.1, to })
    }

    /// Starts the next round if it is due, calling `read` with each range and its byte limit.
    /// `log_bytes` is the total appended to the WAL.
    pub(crate) fn poll(
        &mut self,
        now: Instant,
        log_bytes: u64,
        mut read: impl FnMut(FetchRange, u64),
    ) {
        let grows = log_bytes >= self.log_bytes + GROWTH_MAX;
        let rests = !grows && self.rests_until.is_some_and(|until| now < until);
        if rests || !self.reading.is_empty() || self.waiting.is_empty() {
            return;
        }
        let count = self.waiting.len().min(READS_MAX);
        for _ in 0..count {
            let Some(wanted) = self.take_next() else { break };
            self.reading.push(wanted.group);
            read(wanted, READ_BYTES_MAX / count as u64);
        }
        (self.since, self.log_bytes) = (Some(now), log_bytes);
    }

    /// Records a completed read.
    pub(crate) fn read(&mut self, group: GroupId, now: Instant, contention: Contention) {
        let Some(place) = self.reading.iter().position(|reading| *reading == group) else { return };
        self.reading.swap_remove(place);
        if self.reading.is_empty() {
            let took = self.since.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
            let rest = match contention {
                Contention::Clients(ratio) => (took * WORK_PER_READ).mul_f64(ratio.into()),
                Contention::Network => REST_MAX,
            };
            self.rests_until = Some(now + rest.min(REST_MAX));
        }
    }

    /// Returns the end of the pause, if ranges are waiting for it.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.rests_until.filter(|_| self.reading.is_empty() && !self.waiting.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(group: u64, from: u64) -> FetchRange {
        FetchRange { group: GroupId(group), from: Index(from), to: Index(from + 9) }
    }

    /// Returns the ranges whose reads start now, each with its size.
    fn poll(catchup: &mut CatchUp, now: Instant, log_bytes: u64) -> Vec<(FetchRange, u64)> {
        let mut begun = Vec::new();
        catchup.poll(now, log_bytes, |wanted, bytes| begun.push((wanted, bytes)));
        begun
    }

    #[test]
    fn little_is_read_and_then_there_is_a_pause() {
        let (mut catchup, start) = (CatchUp::default(), Instant::now());
        let after = |millis| start + Duration::from_millis(millis);
        for group in [1, 2, 1] {
            catchup.want(wanted(group, 10));
        }
        let half = READ_BYTES_MAX / 2;
        assert_eq!(poll(&mut catchup, start, 0), [(wanted(1, 10), half), (wanted(2, 10), half)]);
        catchup.read(GroupId(3), after(1), Contention::Clients(2.0));
        catchup.read(GroupId(2), after(1), Contention::Clients(2.0));
        catchup.want(wanted(2, 20));
        assert_eq!((poll(&mut catchup, after(1), 0), catchup.next_deadline()), (vec![], None));
        catchup.read(GroupId(1), after(2), Contention::Clients(2.0));
        assert_eq!(catchup.next_deadline(), Some(after(18)));
        assert_eq!(poll(&mut catchup, after(17), 0), []);
        assert_eq!(poll(&mut catchup, after(18), 0), [(wanted(2, 20), READ_BYTES_MAX)]);
        catchup.read(GroupId(2), after(1018), Contention::Clients(2.0));
        assert_eq!((poll(&mut catchup, after(2000), 0), catchup.next_deadline()), (vec![], None));
        catchup.want(wanted(2, 30));
        assert_eq!(catchup.next_deadline(), Some(after(1068)));
    }

    #[test]
    fn an_idle_node_pauses_only_for_a_full_connection() {
        for (contention, rest) in
            [(Contention::Clients(0.0), Duration::ZERO), (Contention::Network, REST_MAX)]
        {
            let (mut catchup, start) = (CatchUp::default(), Instant::now());
            let end = start + Duration::from_millis(1);
            catchup.want(wanted(1, 10));
            poll(&mut catchup, start, 0);
            catchup.read(GroupId(1), end, contention);
            catchup.want(wanted(1, 20));
            assert_eq!(catchup.next_deadline(), Some(end + rest));
        }
    }

    #[test]
    fn thousands_of_groups_are_read_some_at_a_time() {
        let (mut catchup, now) = (CatchUp::default(), Instant::now());
        (1..=1000).for_each(|group| catchup.want(wanted(group, 1)));
        let mut rounds = 0;
        while catchup.next_deadline().is_some() || rounds == 0 {
            let now = now + rounds * REST_MAX;
            for (wanted, _) in poll(&mut catchup, now, 0) {
                catchup.read(wanted.group, now, Contention::Clients(2.0));
            }
            rounds += 1;
        }
        assert_eq!(rounds, 1000_u32.div_ceil(READS_MAX as u32));
    }

    #[test]
    fn a_group_that_wants_much_waits_for_the_others() {
        let (mut catchup, now) = (CatchUp::default(), Instant::now());
        (1..=2 * READS_MAX as u64).for_each(|group| catchup.want(wanted(group, 1)));
        for _ in 0..2 {
            for (FetchRange { group, from, .. }, _) in poll(&mut catchup, now, 0) {
                assert_eq!(from, Index(1), "group {group} has its second turn too early");
                catchup.read(group, now, Contention::Clients(2.0));
                catchup.want(wanted(group.0, 2));
            }
        }
    }

    #[test]
    fn nobody_rests_while_the_log_grows_as_fast() {
        let (mut catchup, now) = (CatchUp::default(), Instant::now());
        let mut log_bytes = 1 << 40;
        for from in 1..=5 {
            catchup.want(wanted(1, from));
            assert_eq!(poll(&mut catchup, now, log_bytes).len(), 1);
            catchup.read(GroupId(1), now + Duration::from_millis(5), Contention::Clients(2.0));
            catchup.want(wanted(1, from + 1));
            assert_eq!(poll(&mut catchup, now, log_bytes + GROWTH_MAX - 1), []);
            log_bytes += GROWTH_MAX;
        }
    }
}
