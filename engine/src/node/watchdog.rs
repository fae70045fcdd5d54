//! A thread that detects stalled shards, and tells the peers that this node is busy, not dead.
//!
//! A stalled shard cannot send, so each notice takes a connection of its own to the peer port. See
//! decision 0142.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender};
use net::{Hello, Tls};
use raft_core::NodeId;

use crate::api::config::EngineConfig;
use crate::api::view::{NodeSpec, NodeView};
use crate::host::mesh::{Mesh, ShardMessage};
use crate::shard::BUSY_GRACE_TIMEOUTS;

/// Checks per election timeout. A stall is detected by the second check.
const CHECKS_PER_TIMEOUT: u32 = 8;
const INTERVAL_MIN: Duration = Duration::from_millis(5);

/// The running thread. Dropping this stops it.
pub(super) struct Watchdog {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    /// Starts watching the shards of `mesh`, which must be running. `own` is the hello of shard 0.
    pub(super) fn start(
        config: &EngineConfig,
        own: &Hello,
        tls: Option<Tls>,
        view: Arc<NodeView>,
        mesh: Mesh,
    ) -> io::Result<Self> {
        let ticks = u32::try_from(config.election_timeout_ticks).unwrap_or(u32::MAX);
        let interval = (config.tick.saturating_mul(ticks) / CHECKS_PER_TIMEOUT).max(INTERVAL_MIN);
        let shards = vec![Progress::default(); mesh.shards()];
        let notice = own.busy_notice();
        let mut watch = Watch { view, mesh, tls, notice, shards, senders: BTreeMap::new() };
        let (stop, stopped) = crossbeam_channel::bounded(1);
        let run = move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                watch.check();
            }
        };
        let thread =
            thread::Builder::new().name(format!("n{}-watchdog", config.node)).spawn(run)?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        if self.stop.send(()).is_err() || self.thread.take().is_some_and(|t| t.join().is_err()) {
            tracing::error!("watchdog thread exited abnormally");
        }
    }
}

/// What the checks have seen of one shard.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// Its number of turns, unless it was asleep.
    turns: Option<u64>,
    /// The consecutive checks that found it awake in the same turn as the one before.
    stalled_checks: u32,
}

impl Progress {
    fn observe(&mut self, turns: Option<u64>) {
        let is_stalled = turns.is_some() && turns == self.turns;
        self.stalled_checks = if is_stalled { self.stalled_checks.saturating_add(1) } else { 0 };
        self.turns = turns;
    }

    /// A shard that is stalled for longer than the grace period is hung, not busy.
    fn is_busy(self) -> bool {
        (1..=BUSY_GRACE_TIMEOUTS * CHECKS_PER_TIMEOUT).contains(&self.stalled_checks)
    }
}

struct Watch {
    view: Arc<NodeView>,
    mesh: Mesh,
    tls: Option<Tls>,
    notice: Hello,
    shards: Vec<Progress>,
    /// The notices in flight. Each has a thread, so that a slow peer delays no other.
    senders: BTreeMap<NodeId, JoinHandle<()>>,
}

impl Watch {
    fn check(&mut self) {
        for (shard, metrics) in self.view.shards().iter().enumerate() {
            let is_awake = self.mesh.waker(shard).is_some_and(|waker| waker.is_awake());
            self.shards[shard].observe(is_awake.then(|| metrics.turns.read()));
            match self.shards[shard].stalled_checks {
                1 => metrics.stalls().shard_stalls.add(1),
                CHECKS_PER_TIMEOUT => {
                    tracing::warn!(shard, "shard is stalled for longer than an election timeout");
                }
                _ => {}
            }
        }
        self.senders.retain(|_, sender| !sender.is_finished());
        if self.shards.iter().any(|shard| shard.is_busy()) {
            self.view.nodes().iter().for_each(|peer| self.notify(peer));
        }
        if self.shards[0].is_busy() && self.shards[0].stalled_checks > 1 {
            // Shard 0 receives the notices of the peers, so any of them may be busy unnoticed.
            for shard in 0..self.shards.len() {
                // A shard with a full queue gets the next one.
                let _ = self.mesh.send(shard, ShardMessage::PeerBusy(None));
            }
        }
    }

    fn notify(&mut self, peer: &NodeSpec) {
        let node = peer.id;
        let is_peer = node != self.view.node() && self.view.is_connected(node);
        if !is_peer || self.senders.contains_key(&node) {
            return;
        }
        let addrs = self.view.addrs_of(node, peer.peer_addr);
        let (notice, tls) = (self.notice, self.tls.clone());
        let send = move || {
            for addr in addrs {
                match net::inquire(&notice, node, addr, tls.as_ref()) {
                    Ok(_) => return,
                    Err(error) => tracing::debug!(%node, %addr, %error, "busy notice failed"),
                }
            }
        };
        match thread::Builder::new().name("busy-notice".into()).spawn(send) {
            Ok(sender) => drop(self.senders.insert(node, sender)),
            Err(error) => tracing::warn!(%node, %error, "failed to start a busy notice thread"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_is_busy_while_it_is_awake_in_one_turn_until_it_counts_as_hung() {
        let mut shard = Progress::default();
        let mut is_busy = |turns| {
            shard.observe(turns);
            shard.is_busy()
        };
        let checks = [None, None, Some(1), Some(2), Some(2), Some(3), None, Some(3)];
        assert_eq!(checks.map(&mut is_busy), [0, 0, 0, 0, 1, 0, 0, 0].map(|busy| busy == 1));
        assert_eq!((0..1000).filter(|_| is_busy(Some(3))).count(), 80);
    }
}
