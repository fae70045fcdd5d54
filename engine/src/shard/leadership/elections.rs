//! Starts the first elections of a node's groups, so that each is won by its preferred node.

use raft_core::{GroupId, NodeId, Storage, Term, Tick};

use crate::api::quorum::is_majority;
use crate::shard::replicas::replica::Replica;
use crate::shard::{Context, Shard};

/// Maximum preferred groups that campaign immediately.
const CAMPAIGNS_AT_ONCE: usize = 64;

impl<S: Storage> Shard<S> {
    /// Campaigns in the leaderless groups that prefer this node and have a connected quorum. This
    /// cannot disrupt a leader, because its followers reject the pre-vote.
    pub(crate) fn campaign_where_preferred(&mut self, connected: impl Fn(NodeId) -> bool) {
        let quorum_up = |r: &Replica| is_majority(self.ctx.voters(r.id), |node| connected(*node));
        let wanted: Vec<GroupId> = self
            .ctx
            .replicas
            .iter()
            .filter(|r| r.preferred && r.leader.is_none() && !r.stopped && quorum_up(r))
            .map(|r| r.id)
            .collect();
        // These calls cannot fail: the groups exist.
        for (place, group) in wanted.into_iter().enumerate() {
            if place < CAMPAIGNS_AT_ONCE {
                let _ = self.ctx.raft.campaign(group);
            } else {
                // Schedule the rest, to avoid a thundering herd of elections.
                let _ = self.ctx.raft.campaign_at(group, Tick(self.ctx.now.0 + 1));
            }
        }
    }
}

impl<S: Storage> Context<S> {
    /// Postpones the first election of each new group that prefers another node, until that node
    /// has had time to campaign. Otherwise the timers of a node that started early expire first.
    pub(in crate::shard) fn postpone_first_elections(&mut self) {
        let others = self.replicas.iter().filter(|r| !r.preferred && r.leader.is_none());
        let timers = others.filter_map(|r| {
            let core = self.raft.replica(r.id).filter(|core| core.status().hard.term == Term(0))?;
            Some((r.id, core.next_deadline()?, core.config().election_timeout_ticks))
        });
        let timers = Vec::from_iter(timers);
        // About one tick per batch of campaigns. A single batch starts on connecting.
        let batches = (timers.len() / CAMPAIGNS_AT_ONCE) as u64;
        if batches == 0 {
            return;
        }
        for (group, deadline, timeout) in timers {
            // The old deadline is random, which keeps the replicas from splitting the vote.
            let at = Tick(self.now.0 + batches + timeout + deadline.0 % timeout);
            // Cannot fail: the group exists.
            let _ = self.raft.campaign_at(group, at);
        }
    }
}
