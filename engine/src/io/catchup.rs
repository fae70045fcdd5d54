//! Followers that need entries the log holds on the disk alone: little is read at a time, and a
//! pause follows, so that whoever catches up is in nobody's way.
//!
//! Without it a node that was away for a few hundred megabytes gets them as fast as the disks can
//! read and write, and every other write waits behind that.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_core::{GroupId, Index};

/// What is read at once, in bytes, unless single entries are larger: the followers write it in one
/// go.
const READ_BYTES_MAX: u64 = 256 << 10;
/// So many followers share it, if as many wait: a node that was away is behind in many groups.
const READS_MAX: usize = 16;
/// The pause is so many times as long as the reads before it: a busy disk takes longer, and is left
/// alone for longer.
const REST: u32 = 8;
/// The longest pause.
const REST_MAX: Duration = Duration::from_millis(50);
/// There is none when the log has grown by so many bytes since the reads before: it would grow
/// faster than the followers that are behind get it, and they would stay so.
const GROWTH_MAX: u64 = READ_BYTES_MAX / 4;

/// Entries of a group, the first and the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FetchRange {
    pub(crate) group: GroupId,
    pub(crate) from: Index,
    pub(crate) to: Index,
}

/// Where a follower's log ends.
type End = (GroupId, Index);

/// What followers wait for.
#[derive(Debug, Default)]
pub(crate) struct CatchUp {
    /// The last entry wanted, by the first one.
    waiting: BTreeMap<End, Index>,
    /// The groups have their turns in order, from this one on.
    next: GroupId,
    /// Whose entries are being read.
    reading: Vec<GroupId>,
    /// When that began.
    since: Option<Instant>,
    rests_until: Option<Instant>,
    /// The length of the log then, in bytes.
    log_bytes: u64,
}

impl CatchUp {
    /// A leader needs entries for a follower. It asks again for the same when others have come.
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

    /// Has the next entries read, so many bytes of each group, when their time has come.
    /// `log_bytes` is what was ever appended.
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

    /// Entries of a group were read.
    pub(crate) fn read(&mut self, group: GroupId, now: Instant) {
        let Some(place) = self.reading.iter().position(|reading| *reading == group) else { return };
        self.reading.swap_remove(place);
        if self.reading.is_empty() {
            let took = self.since.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
            self.rests_until = Some(now + (took * REST).min(REST_MAX));
        }
    }

    /// When [`CatchUp::poll`] has something to do, if no read ends before.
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

    /// What is read now, and how much of each.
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
        catchup.read(GroupId(3), after(1));
        catchup.read(GroupId(2), after(1));
        catchup.want(wanted(2, 20));
        assert_eq!((poll(&mut catchup, after(1), 0), catchup.next_deadline()), (vec![], None));
        catchup.read(GroupId(1), after(2));
        assert_eq!(catchup.next_deadline(), Some(after(18)));
        assert_eq!(poll(&mut catchup, after(17), 0), []);
        assert_eq!(poll(&mut catchup, after(18), 0), [(wanted(2, 20), READ_BYTES_MAX)]);
        catchup.read(GroupId(2), after(1018));
        assert_eq!((poll(&mut catchup, after(2000), 0), catchup.next_deadline()), (vec![], None));
        catchup.want(wanted(2, 30));
        assert_eq!(catchup.next_deadline(), Some(after(1068)));
    }

    #[test]
    fn thousands_of_groups_are_read_some_at_a_time() {
        let (mut catchup, now) = (CatchUp::default(), Instant::now());
        (1..=1000).for_each(|group| catchup.want(wanted(group, 1)));
        let mut rounds = 0;
        while catchup.next_deadline().is_some() || rounds == 0 {
            let now = now + rounds * REST_MAX;
            for (wanted, _) in poll(&mut catchup, now, 0) {
                catchup.read(wanted.group, now);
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
                catchup.read(group, now);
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
            catchup.read(GroupId(1), now + Duration::from_millis(5));
            catchup.want(wanted(1, from + 1));
            assert_eq!(poll(&mut catchup, now, log_bytes + GROWTH_MAX - 1), []);
            log_bytes += GROWTH_MAX;
        }
    }
}
