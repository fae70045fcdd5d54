//! Tracks the groups that recently sent entries to a peer, so that a disconnect notifies only them.
//!
//! Entries sent within the connection's silence timeout may be lost. Older ones have had time to be
//! acknowledged or retransmitted. The cost of a disconnect thus scales with the active groups
//! rather than with all groups.

use std::time::{Duration, Instant};

use raft_core::GroupId;

/// How long entries count as in flight. Equal to the silence timeout of a connection.
const KEPT: Duration = Duration::from_secs(4);
const BITS: usize = u64::BITS as usize;

/// At least the groups that sent entries to one peer within the last [`KEPT`].
#[derive(Debug, Default)]
pub(crate) struct RecentAppends {
    /// One bit per group number. Numbers are dense, as the shard's list of replicas requires too.
    groups: Vec<u64>,
    /// The groups of the previous period.
    older: Vec<u64>,
    since: Option<Instant>,
}

impl RecentAppends {
    /// Records that a group sent entries.
    #[inline]
    pub(crate) fn note(&mut self, group: GroupId) {
        let (word, bit) = (group.number() as usize / BITS, group.number() as usize % BITS);
        if self.groups.len() <= word {
            self.groups.resize(word + 1, 0);
        }
        self.groups[word] |= 1 << bit;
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

    /// Takes all groups in ascending order, as IDs of generation 0.
    pub(crate) fn take(&mut self) -> Vec<GroupId> {
        let Self { groups, older, .. } = std::mem::take(self);
        let has = |words: &[u64], number: usize| {
            words.get(number / BITS).is_some_and(|word| word >> (number % BITS) & 1 == 1)
        };
        let numbers = 0..groups.len().max(older.len()) * BITS;
        let recent = numbers.filter(|number| has(&groups, *number) || has(&older, *number));
        recent.map(|number| GroupId(number as u64)).collect()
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
        assert_eq!((&lately.groups[..], &lately.older[..]), (&[1 << 2][..], &[1 << 1][..]));
        lately.forget(start + 2 * KEPT);
        assert_eq!(lately.take(), [GroupId(2)]);
    }

    #[test]
    fn a_hundred_thousand_groups_are_held_once_each() {
        let mut lately = RecentAppends::default();
        for _ in 0..3 {
            (0..100_000).for_each(|group| lately.note(GroupId(group)));
        }
        assert!(lately.groups.len() <= 100_000 / BITS + 1);
        assert_eq!(lately.take().len(), 100_000);
    }
}
