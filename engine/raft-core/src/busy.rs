//! Timeouts that wait for a busy node: one that is alive but temporarily cannot send.
//!
//! Only timers move. Nothing here counts as contact, so votes, reads and leases are unaffected.

use crate::ids::{NodeId, Tick};
use crate::raft::RaftCore;
use crate::state::Role;
use crate::storage::Storage;
use crate::timer::Timer;

impl<S: Storage> RaftCore<S> {
    /// Reports that the local disk last completed a write at tick `at`, for any group. A leader
    /// then does not step down for a write that merely waits in a long queue. Call it before
    /// [`RaftCore::handle_time`], after the receipts.
    #[inline]
    pub fn note_disk_progress(&mut self, at: Tick) {
        if self.role == Role::Leader {
            self.persist.note_progress(at);
        }
    }

    /// Postpones the election, or the leader's step-down, that advancing the clock to `now` would
    /// cause, if it is due to the silence of busy nodes. Call it before [`RaftCore::handle_time`].
    ///
    /// `busy_at` returns when a node was last known to be busy. The timeout then counts from that
    /// tick, but from at most `grace_ticks` after the node's last message in this group.
    #[cold]
    pub fn excuse_busy(
        &mut self,
        now: Tick,
        grace_ticks: u64,
        busy_at: impl Fn(NodeId) -> Option<Tick>,
    ) {
        let excused = |node, heard: Tick| {
            let at = busy_at(node).unwrap_or(heard).0;
            at.clamp(heard.0, heard.0.saturating_add(grace_ticks))
        };
        let (timer, heard, excused, timeout) = match (self.role, self.leader) {
            (Role::Leader, _) if self.timers.is_due(Timer::CheckQuorum, now) => {
                let excused = self.members.quorum_value(|position| match self.position {
                    Some(own) if own == position => now.0,
                    _ => excused(self.members.id(position), self.lead.progress[position].heard),
                });
                let heard = self.quorum_value(now.0, |progress| progress.heard.0);
                (Timer::CheckQuorum, heard, excused, self.config.election_timeout_ticks)
            }
            // An election that the host has asked for is not a timeout.
            (Role::Follower, Some(leader)) if self.campaign_request != self.leader_heard => {
                let heard = self.leader_heard;
                (Timer::Election, heard.0, excused(leader, heard), self.randomized_timeout)
            }
            _ => return,
        };
        let has_expired = self.timers.is_due(timer, now) && heard.saturating_add(timeout) <= now.0;
        let until = Tick(excused.saturating_add(timeout));
        if has_expired && until > now {
            self.timers.set(timer, until);
        }
    }
}
