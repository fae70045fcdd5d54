//! Refuses a change of the voters after which too few of them would work to form a quorum.
//!
//! Only replies that arrive a heartbeat interval after the request count, so a member that has just
//! failed is not taken for a live one. The request is retried meanwhile.

use std::collections::BTreeSet;

use raft_core::{ConfStep, Index, NodeId, PeerState, RaftCore, Storage, Tick};

use super::error::ChangeRefusal;
use super::rpc::Rejection;

/// Heartbeat intervals without a retry after which a request counts as abandoned.
const ABANDONED_AFTER: u64 = 4;

/// The replies that the leader has received since a membership change was first requested.
#[derive(Debug)]
pub(super) struct QuorumCheck {
    step: ConfStep,
    started: Tick,
    /// When the step was last requested.
    requested: Tick,
    /// Replies before this tick may have been in flight when the request arrived.
    counts_from: Tick,
    /// The commit index at the start. A healthy voter has replicated it.
    commit: Index,
    replied: BTreeSet<NodeId>,
}

impl QuorumCheck {
    pub(super) fn record_reply(&mut self, from: NodeId, now: Tick) {
        if now >= self.counts_from {
            self.replied.insert(from);
        }
    }

    /// Decides whether the leader `core` may append `step`, starting a check if none is in `slot`.
    pub(super) fn decide<S: Storage>(
        slot: &mut Option<Self>,
        core: &RaftCore<S>,
        step: ConfStep,
    ) -> Result<(), Rejection> {
        let mut voters: BTreeSet<NodeId> = core.conf().voters.iter().copied().collect();
        let changes_voters = match step {
            ConfStep::AddVoter(id) => voters.insert(id),
            // Adding a voter as a learner demotes it.
            ConfStep::Remove(id) | ConfStep::AddLearner(id) => voters.remove(&id),
        };
        if !changes_voters || voters.is_empty() {
            // The quorum is unaffected, or the core rejects the change.
            return Ok(());
        }
        let (now, timeout) = (core.now(), core.config().election_timeout_ticks);
        let heartbeat = core.config().heartbeat_interval_ticks;
        // The replies to one request say nothing about a later one.
        slot.take_if(|check| now.0 > check.requested.0 + ABANDONED_AFTER * heartbeat);
        let check = slot.get_or_insert_with(|| Self {
            step,
            started: now,
            requested: now,
            counts_from: Tick(now.0 + heartbeat),
            commit: core.commit(),
            replied: BTreeSet::new(),
        });
        if check.step != step {
            return Err(Rejection::Retry);
        }
        check.requested = now;
        let is_over = now.0 >= check.started.0 + timeout;
        let responds = |id: NodeId| id == core.config().id || check.replied.contains(&id);
        // Removing an unresponsive voter takes nothing away, even while others are catching up.
        let accepts_lag = is_over && !responds(step.node());
        let lags = |id: NodeId| {
            let peer = core.peers().find(|peer| peer.id == id);
            peer.is_some_and(|peer| {
                peer.state != PeerState::Replicate || peer.matched < check.commit
            })
        };
        let healthy = voters.iter().filter(|id| responds(**id) && (accepts_lag || !lags(**id)));
        if healthy.count() > voters.len() / 2 {
            *slot = None;
            return Ok(());
        }
        if !is_over {
            return Err(Rejection::Retry);
        }
        tracing::warn!(
            ?step,
            "membership change refused: the healthy voters would not be a quorum"
        );
        *slot = None;
        Err(Rejection::Change(ChangeRefusal::Behind))
    }
}
