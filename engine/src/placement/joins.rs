//! Follows the replicas that a placement change has created.
//!
//! The planner replaces a stopped replica, and would do so for ever if each new one fails. And the
//! size of a state is unknown, so the number of concurrent transfers follows their speed.

use std::collections::BTreeMap;

use raft_core::{GroupId, Index, NodeId};

use super::plan::Seen;

/// A transfer is quick if it is seen in progress at most this many times.
const QUICK_ROUNDS: u32 = 10;
const EXTRA_WIDTH_MAX: usize = 31;
/// A change gives up once a replica that it has created this often stops again.
const ATTEMPTS_MAX: u32 = 3;

#[derive(Debug, Default)]
struct Join {
    attempts: u32,
    transfer_rounds: u32,
}

/// The new replicas that are not voters yet.
#[derive(Debug, Default)]
pub(super) struct Joins {
    pending: BTreeMap<(GroupId, NodeId), Join>,
    extra_width: usize,
}

impl Joins {
    pub(super) fn note_created(&mut self, group: GroupId, node: NodeId) {
        self.pending.entry((group, node)).or_default().attempts += 1;
    }

    /// Returns a replica that has stopped in its last attempt.
    pub(super) fn failed(&self, seen: &BTreeMap<GroupId, Seen>) -> Option<(GroupId, NodeId)> {
        self.pending.iter().find_map(|(&(group, node), join)| {
            let report = seen.get(&group)?.reports.get(&node)?;
            (report.stopped && join.attempts >= ATTEMPTS_MAX).then_some((group, node))
        })
    }

    /// Returns how many more transfers may run beside each other. Each quick transfer adds one, and
    /// a slow one takes all away.
    pub(super) fn update_width(&mut self, seen: &BTreeMap<GroupId, Seen>) -> usize {
        let mut has_slow = false;
        self.pending.retain(|(group, node), join| {
            let Some(seen) = seen.get(group) else { return false };
            let Some((_, leader)) = seen.leader() else { return true };
            let has_state = seen.reports.get(node).is_some_and(|it| it.applied > Index(0));
            let is_voter = leader.conf.voters.contains(node) && has_state;
            join.transfer_rounds += u32::from(leader.conf.learners.contains(node));
            has_slow |= join.transfer_rounds > QUICK_ROUNDS;
            self.extra_width += usize::from(is_voter);
            !is_voter
        });
        self.extra_width = if has_slow { 0 } else { self.extra_width.min(EXTRA_WIDTH_MAX) };
        self.extra_width
    }
}
