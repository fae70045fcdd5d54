//! Tracks the groups that recently sent entries to a peer, so that a disconnect notifies only them.
//!
//! Entries sent within the connection's silence timeout may be lost. Older ones have had time to be
//! acknowledged or retransmitted. The cost of a disconnect thus scales with the active groups
//! rather than with all groups.

use std::time::{Duration, Instant};

use raft_core::GroupId;

/// How long entries count as in flight. Equal to the silence timeout of a connection.
const KEPT: Duration = Duration::from_secs(4);
/// The list length at which group IDs are first deduplicated.
const NAMES: usize = 1024;

/// At least the groups that sent entries to one peer within the last [`KEPT`].
#[derive(Debug, Default)]
pub(crate) struct RecentAppends {
    groups: Vec<GroupId>,
    /// The groups of the previous period.
    older: Vec<GroupId>,
    since: Option<Instant>,
    /// The list length that triggers the next deduplication.
    merge_at: usize,
}

impl RecentAppends {
    /// Records that a group sent entries.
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

    /// Starts a new period every [`KEPT`] and drops the oldest one.
    pub(crate) fn forget(&mut self, now: Instant) {
        if self.groups.is_empty() && self.older.is_empty() {
            self.since = None;
        } else if now >= *self.since.get_or_insert(now) + KEPT {
            std::mem::swap(&mut self.groups, &mut self.older);
            self.groups.clear();
            self.since = Some(now);
        }
    }

    /// Takes all groups, sorted and deduplicated.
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
