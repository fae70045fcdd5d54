//! Detects stalled shards, and tells the peers that this node is busy. See decision 0142, "Groups
//! take turns, and peers wait for a busy node".

use std::io;
use std::sync::Arc;

use net::{BusyNotifier, Hello, LoopProgress, Tls, Watchdog};

use crate::api::config::EngineConfig;
use crate::api::view::NodeView;
use crate::host::mesh::{Mesh, ShardMessage};

/// Starts watching the shards of `mesh`, which must be running. `own` is the hello of shard 0.
pub(super) fn start(
    config: &EngineConfig,
    own: &Hello,
    tls: Option<Tls>,
    view: Arc<NodeView>,
    mesh: Mesh,
) -> io::Result<Watchdog> {
    let ticks = u32::try_from(config.election_timeout_ticks).unwrap_or(u32::MAX);
    let mut shards = vec![LoopProgress::default(); mesh.shards()];
    Watchdog::start(own, tls, config.tick.saturating_mul(ticks), move |notifier| {
        check(&view, &mesh, &mut shards, notifier);
    })
}

fn check(view: &NodeView, mesh: &Mesh, shards: &mut [LoopProgress], notifier: &mut BusyNotifier) {
    for (shard, metrics) in view.shards().iter().enumerate() {
        let is_awake = mesh.waker(shard).is_some_and(|waker| waker.is_awake());
        shards[shard].observe(is_awake.then(|| metrics.loop_iterations.read()));
        if shards[shard].stalled_checks() == 1 {
            metrics.shard_stalls.add(1);
        } else if shards[shard].has_just_timed_out() {
            tracing::warn!(shard, "shard is stalled for longer than an election timeout");
        }
    }
    if shards.iter().any(|shard| shard.is_busy()) {
        for peer in view.nodes().iter() {
            if peer.id != view.node() && view.is_connected(peer.id) {
                notifier.notify(peer.id, view.addrs_of(peer.id, peer.peer_addr).into_iter());
            }
        }
    }
    if shards[0].is_busy() && shards[0].stalled_checks() > 1 {
        // Shard 0 receives the notices of the peers, so any of them may be busy unnoticed.
        for shard in 0..shards.len() {
            // A shard with a full queue gets the next one.
            let _ = mesh.send(shard, ShardMessage::PeerBusy(None));
        }
    }
}
