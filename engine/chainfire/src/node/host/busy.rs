//! Keeps the leader while a slow command or read stalls the event loop. See decision 0142, "Groups
//! take turns, and peers wait for a busy node".

use std::io;
use std::net::ToSocketAddrs;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use net::{BUSY_GRACE_TIMEOUTS, Hello, LoopProgress, Watchdog};
use raft_core::{NodeId, Tick};

use super::Host;
use crate::node::config::NodeConfig;
use crate::node::state_machine::StateMachine;

/// The state that the watchdog thread reads.
#[derive(Default)]
struct Shared {
    /// Twice the number of the loop's iteration, plus one while it is awake.
    state: AtomicU64,
    /// The connected peers, with their addresses as `host:port`.
    peers: Mutex<Vec<(NodeId, Vec<String>)>>,
}

/// Sends busy notices while this node is stalled, and remembers those of its peers.
pub(super) struct Stalls {
    shared: Arc<Shared>,
    /// When each peer was last known to be busy. Usually empty.
    busy_peers: Vec<(NodeId, Tick)>,
    _watchdog: Watchdog,
}

impl Stalls {
    pub(super) fn start(config: &NodeConfig, own: &Hello) -> io::Result<Self> {
        let ticks = u32::try_from(config.election_timeout_ticks).unwrap_or(u32::MAX);
        let (shared, timeout) = (Arc::<Shared>::default(), config.tick.saturating_mul(ticks));
        let (watched, mut progress) = (Arc::clone(&shared), LoopProgress::default());
        let watchdog = Watchdog::start(own, config.tls.clone(), timeout, move |notifier| {
            progress.observe(Some(watched.state.load(Relaxed)).filter(|state| state % 2 == 1));
            if progress.has_just_timed_out() {
                tracing::warn!("event loop is stalled for longer than an election timeout");
            }
            if progress.is_busy() {
                let peers = watched.peers.lock().unwrap_or_else(PoisonError::into_inner).clone();
                for (peer, names) in peers {
                    let resolved = names.into_iter().filter_map(|it| it.to_socket_addrs().ok());
                    notifier.notify(peer, resolved.flatten());
                }
            }
        })?;
        Ok(Self { shared, busy_peers: Vec::new(), _watchdog: watchdog })
    }

    /// Records that the loop begins to work, or to wait.
    pub(super) fn set_awake(&self, is_awake: bool) {
        let next = (self.shared.state.load(Relaxed) | 1) + 1;
        self.shared.state.store(next + u64::from(is_awake), Relaxed);
    }
}

impl<M: StateMachine> Host<M> {
    /// Tells the watchdog where to send its notices.
    pub(super) fn publish_peers(&self) {
        let peers = self.io.transport.connected_peers();
        *self.stalls.shared.peers.lock().unwrap_or_else(PoisonError::into_inner) = peers;
    }

    /// Records that `peer` is alive, although it may be silent.
    pub(super) fn peer_busy(&mut self, peer: NodeId) {
        let now = self.now();
        self.stalls.busy_peers.retain(|(other, _)| *other != peer);
        self.stalls.busy_peers.push((peer, now));
        self.observe_leader_at(peer, now);
    }

    /// Advances Raft time. The silence of a busy peer counts only after the grace period.
    pub(super) fn advance_time(&mut self) {
        let NodeConfig { election_timeout_ticks, heartbeat_interval_ticks, .. } = self.config;
        // The loop wakes at least once per heartbeat interval.
        let stall_ticks = (election_timeout_ticks / 2).max(heartbeat_interval_ticks + 2);
        if self.now().0.saturating_sub(self.replica.core().now().0) >= stall_ticks {
            // The peers had nothing to reply to, and their messages are unread.
            for (peer, _) in self.io.transport.connected_peers() {
                self.peer_busy(peer);
            }
        }
        let (now, busy) = (self.now(), &mut self.stalls.busy_peers);
        let grace_ticks = election_timeout_ticks.saturating_mul(BUSY_GRACE_TIMEOUTS.into());
        busy.retain(|(_, at)| now.0 <= at.0.saturating_add(grace_ticks));
        if !busy.is_empty() {
            let busy_at = |node| busy.iter().find(|(peer, _)| *peer == node).map(|(_, at)| *at);
            self.replica.excuse_busy(now, grace_ticks, busy_at);
        }
        self.replica.handle_time(now);
    }
}
