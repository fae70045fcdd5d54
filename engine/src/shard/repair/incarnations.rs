//! The state of rollback detection that the shards of a node share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use net::identity::RunStatus;
use raft_core::NodeId;

use super::history::IncarnationHistory;
use crate::api::view::NodeSpec;
use crate::plant::Plant;

/// The incarnation history of a running node. All of its shards share one.
pub struct Incarnations {
    own: u64,
    /// A peer has recorded an incarnation that the history lacks. Stays set until the node stops.
    is_rolled_back: AtomicBool,
    state: Mutex<State>,
}

struct State {
    history: IncarnationHistory,
    /// Whether the stored history includes this run. If not, no peer may record the run.
    is_stored: bool,
    /// What peers record for this run: its incarnation, unless a lost run had a higher one.
    announced: u64,
    /// The incarnation of this node that each peer has reported in this run.
    reports: BTreeMap<NodeId, u64>,
    /// The shards that have not durably stopped their replicas after a rollback.
    shards_left: usize,
    store: Box<dyn FnMut(String) + Send>,
}

impl State {
    fn save(&mut self) {
        (self.store)(self.history.encode());
    }
}

impl Incarnations {
    /// Starts the run `incarnation` of a node with `shards` shards. `history` must include the run,
    /// and `is_stored` says whether it is durable. `store` receives each later version of the
    /// encoded history; it must keep their order, but need not wait for the disk.
    #[must_use]
    pub fn new(
        incarnation: u64,
        (history, is_stored): (IncarnationHistory, bool),
        shards: usize,
        store: impl FnMut(String) + Send + 'static,
    ) -> Self {
        let (reports, store) = (BTreeMap::new(), Box::new(store));
        let announced = incarnation;
        let state = State { history, is_stored, announced, reports, shards_left: shards, store };
        Self { own: incarnation, is_rolled_back: AtomicBool::new(false), state: Mutex::new(state) }
    }

    /// Whether a peer has shown that the data directory is an old copy or was emptied.
    #[must_use]
    pub fn is_rolled_back(&self) -> bool {
        self.is_rolled_back.load(Ordering::Acquire)
    }

    /// Reports that a shard starts without a catalogue. The stored history must be durable before
    /// the new catalogue is.
    pub fn note_missing_catalogue(&self) {
        let mut state = self.state();
        if state.history.note_loss(self.own) {
            state.save();
        }
    }

    /// Whether the node has lost no replica that it has created in the run `incarnation` or later.
    pub(super) fn is_intact_since(&self, incarnation: u64) -> bool {
        let state = self.state();
        self.is_settled(&state) && state.history.is_intact_since(incarnation)
    }

    pub(super) fn own(&self) -> u64 {
        self.own
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The latest recorded incarnation of `peer`; zero if none.
    pub(super) fn seen(&self, peer: NodeId) -> u64 {
        self.state().history.seen(peer)
    }

    /// Records the incarnation of `peer`.
    pub(super) fn see(&self, peer: NodeId, incarnation: u64) {
        let mut state = self.state();
        if state.history.see(peer, incarnation) && !Plant::PeerIncarnationNotStored.is_enabled() {
            state.save();
        }
    }

    /// Checks the incarnation of this node that `peer` has recorded. `peers` are all other nodes.
    pub(super) fn check(&self, peer: NodeId, seen: u64, peers: &[NodeSpec]) {
        let mut state = self.state();
        let is_starting = state.reports.is_empty() || state.history.is_founding;
        state.reports.insert(peer, seen);
        if self.is_rolled_back() {
            return;
        }
        if !state.history.includes(seen) {
            tracing::error!(
                %peer, incarnation = seen,
                "the data directory is an old copy or was emptied: a peer has seen a run of this \
                 node that the directory lacks. All replicas stop and do not vote. They are \
                 rebuilt from peers if on_wal_corruption is \"repair\"; otherwise run `flaredb \
                 admin group add-replica` for each. If no quorum is left, as after restoring every \
                 node, create the file ACCEPT_ROLLBACK in the data directory and restart to run \
                 on this data, which can lose acknowledged writes"
            );
            // The lost run had a clock that was ahead, and a copy from it accepts all lower
            // incarnations. If this process has met peers before, the other one is its successor.
            if is_starting && seen > self.own {
                state.announced = seen.saturating_add(1);
            }
            return self.is_rolled_back.store(true, Ordering::Release);
        }
        // No peer will report an incarnation before the oldest report again.
        let reports = peers.iter().map(|peer| state.reports.get(&peer.id).copied());
        if let Some(oldest) = reports.min().flatten() {
            state.history.raise_floor(oldest);
        }
    }

    /// Returns the peers that must still report before the replicas of a new directory may run.
    pub(super) fn awaited(&self, peers: &[NodeSpec]) -> Vec<NodeId> {
        let mut state = self.state();
        if !state.history.is_founding || self.is_rolled_back() {
            return Vec::new();
        }
        let silent = peers.iter().map(|peer| peer.id).filter(|id| !state.reports.contains_key(id));
        let silent: Vec<NodeId> =
            silent.filter(|_| !Plant::EmptyDirectoryFounds.is_enabled()).collect();
        if silent.is_empty() {
            state.history.is_founding = false;
            state.save();
        }
        silent
    }

    /// Reports that one shard has durably stopped its replicas after a rollback. After the last
    /// shard, no replica relies on the missing runs any more.
    pub(super) fn shard_stopped(&self) {
        let mut state = self.state();
        state.shards_left = state.shards_left.saturating_sub(1);
        if state.shards_left == 0 {
            let floor = state.reports.values().copied().fold(state.announced, u64::max);
            state.history.accept_until(floor);
            state.save();
        }
    }

    /// The incarnation that peers record for this run.
    pub(super) fn announced(&self) -> u64 {
        self.state().announced
    }

    /// Whether a peer whose report was checked may record this run. Doing so replaces its evidence
    /// of a rollback.
    pub(super) fn may_announce(&self) -> bool {
        let state = self.state();
        state.is_stored && !state.history.is_founding && self.is_settled(&state)
    }

    /// Whether there was no rollback, or all shards have stopped their replicas because of it.
    fn is_settled(&self, state: &State) -> bool {
        !self.is_rolled_back() || state.shards_left == 0
    }
}

impl net::identity::History for Incarnations {
    fn seen(&self, peer: NodeId) -> u64 {
        Self::seen(self, peer)
    }

    fn status(&self, incarnation: u64) -> RunStatus {
        let history = &self.state().history;
        match (history.lists(incarnation), history.includes(incarnation)) {
            (true, _) => RunStatus::Listed,
            (false, true) => RunStatus::Unlisted,
            (false, false) => RunStatus::Missing,
        }
    }
}

impl std::fmt::Debug for Incarnations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Incarnations").field("own", &self.own).finish_non_exhaustive()
    }
}
