//! Moves leadership away from a replica that is replaying its log or shutting down. See decision
//! 0034, "A replica that is replaying its log avoids leadership".

use std::cmp::Reverse;

use raft_core::{Index, NodeId, RaftCore, Role, Storage, Tick};

/// Decides when a leader offers its leadership, and to which voter.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The last committed entry that the replica has to read from its log in order to apply it.
    replay_end: Index,
    is_stopping: bool,
    /// The targets of this leader's offers, oldest first.
    offered: Vec<NodeId>,
    next_offer: Tick,
}

impl Handover {
    pub(super) fn note_replay(&mut self, end: Index) {
        self.replay_end = end;
    }

    pub(super) fn is_replaying(&self, applied: Index) -> bool {
        applied < self.replay_end
    }

    pub(super) fn begin_shutdown(&mut self) {
        (self.is_stopping, self.next_offer) = (true, Tick(0));
    }

    /// Starts a transfer if one is due: first to the voter with the longest log, then to the others
    /// in turn, one per heartbeat interval.
    pub(super) fn poll<S: Storage>(&mut self, core: &mut RaftCore<S>, applied: Index) {
        let later = Tick(core.now().0 + core.config().heartbeat_interval_ticks);
        if core.role() != Role::Leader || !self.is_stopping && !self.is_replaying(applied) {
            self.offered.clear();
            self.next_offer = later;
            return;
        }
        if core.now() < self.next_offer || core.status().transfer.is_some() {
            return;
        }
        self.next_offer = later;
        let turn = |node| self.offered.iter().position(|offered| *offered == node);
        let voters = core.peers().filter(|peer| peer.voter && peer.active);
        if let Some(target) = voters.max_by_key(|peer| (Reverse(turn(peer.id)), peer.matched)) {
            self.offered.retain(|node| *node != target.id);
            self.offered.push(target.id);
            // Cannot fail: this node leads, and the target is another voter.
            let _ = core.handle_transfer(target.id);
        }
    }
}
