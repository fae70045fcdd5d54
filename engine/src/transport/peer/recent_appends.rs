//! Which groups were sent entries lately, so that only they are looked at when a lane breaks.
//!
//! What a broken connection lost is not known. Whoever was sent entries within the time after which
//! a silent lane is given up may miss some; whoever was not has had time to answer, or to be asked
//! again. So the cost of a break goes with the groups that were busy, not with all there are.

use std::time::{Duration, Instant};

use raft_core::GroupId;

/// How long entries count as on their way: a lane that is silent that long is given up.
const KEPT: Duration = Duration::from_secs(4);
/// Names gathered before the same ones are merged, at first.
const NAMES: usize = 1024;

/// The groups that were sent entries over one lane within the last [`KEPT`], at least.
#[derive(Debug, Default)]
pub(crate) struct RecentAppends {
    groups: Vec<GroupId>,
    /// Those before, until the others have become as old.
    older: Vec<GroupId>,
    since: Option<Instant>,
    /// Names are merged when there are so many.
    merge_at: usize,
}

impl RecentAppends {
    /// A group is sent entries.
    pub(crate) fn note(&mut self, group: GroupId) {
        if self.groups.last() == Some(&group) {
            return;
        }
        if self.groups.len() >= self.merge_at.max(NAMES) {
            self.groups.sort_unstable();
            self.groups.dedup();
            self.merge_at = 2 * self.groups.len();
        }
        self.groups.push(group);
    }

    /// Time goes on.
    pub(crate) fn forget(&mut self, now: Instant) {
        if self.groups.is_empty() && self.older.is_empty() {
            self.since = None;
        } else if now >= *self.since.get_or_insert(now) + KEPT {
            std::mem::swap(&mut self.groups, &mut self.older);
            self.groups.clear();
            self.since = Some(now);
        }
    }

    /// All of them, in ascending order, each once; none is left.
    pub(crate) fn take(&mut self) -> Vec<GroupId> {
        let mut all = std::mem::take(&mut self.groups);
        all.append(&mut self.older);
        all.sort_unstable();
        all.dedup();
        *self = Self::default();
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_sent_something_lately_is_named_once() {
        let (mut lately, start) = (RecentAppends::default(), Instant::now());
        lately.forget(start);
        for round in 0..50_000 {
            lately.note(GroupId(round % 7));
        }
        assert!(lately.groups.len() <= 2 * NAMES, "{} names", lately.groups.len());
        assert_eq!(lately.take(), (0..7).map(GroupId).collect::<Vec<_>>());
        assert_eq!(lately.take(), []);
    }

    #[test]
    fn who_was_sent_nothing_for_long_is_not_named() {
        let (mut lately, start) = (RecentAppends::default(), Instant::now());
        lately.note(GroupId(1));
        lately.forget(start);
        lately.forget(start + KEPT);
        lately.note(GroupId(2));
        lately.forget(start + KEPT * 3 / 2);
        assert_eq!(lately.groups, [GroupId(2)]);
        assert_eq!(lately.older, [GroupId(1)]);
        lately.forget(start + 2 * KEPT);
        assert_eq!(lately.take(), [GroupId(2)]);
    }

    #[test]
    fn a_hundred_thousand_groups_are_held_once_each() {
        let mut lately = RecentAppends::default();
        for _ in 0..3 {
            (0..100_000).for_each(|group| lately.note(GroupId(group)));
        }
        assert!(lately.groups.len() <= 2 * 100_000);
        assert_eq!(lately.take().len(), 100_000);
    }
}
