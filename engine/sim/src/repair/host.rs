//! The host's part in repair: the `INCARNATIONS` file and the repair messages.

use std::sync::{Arc, PoisonError};

use engine::internal::bare::{IncarnationHistory, Incarnations};
use multi_raft::PeerShard;
use net::Bulk;
use raft_core::NodeId;

use super::{NodeState, Repair};
use crate::cluster::Cluster;
use crate::node::Host;
use crate::strangers::IdentityFiles;

/// The kind of the message that tells a peer to record the sender's incarnation.
const RUNNING: u8 = 2;

impl NodeState {
    pub(super) fn read_file(&self) -> Option<String> {
        self.file.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Starts a run whose incarnation comes from the clock.
    fn begin_run(&mut self, now: u64, shards: usize, awaits_peers: bool) {
        self.incarnation = now.max(self.incarnation + 1);
        let stored = self.read_file().and_then(|text| IncarnationHistory::decode(text.as_bytes()));
        self.is_first_run = stored.is_none();
        let mut history = stored.unwrap_or_else(|| match awaits_peers {
            true => IncarnationHistory::founding(),
            false => IncarnationHistory::since(self.incarnation),
        });
        history.add(self.incarnation);
        let file = Arc::clone(&self.file);
        let store = move |text| *file.lock().unwrap_or_else(PoisonError::into_inner) = Some(text);
        store(history.encode());
        let running = Incarnations::new(self.incarnation, (history, true), shards, store);
        self.running = Some(Arc::new(running));
    }
}

/// The latest run of a node, for its cluster identity.
pub(crate) struct Run<'a> {
    pub(crate) incarnation: u64,
    pub(crate) is_first: bool,
    pub(crate) is_automatic: bool,
    pub(crate) history: Arc<dyn net::identity::History>,
    pub(crate) files: &'a mut IdentityFiles,
}

impl Repair {
    pub(crate) fn run_of(&mut self, node: usize) -> Option<Run<'_>> {
        let state = self.nodes.get_mut(node)?;
        Some(Run {
            incarnation: state.incarnation,
            is_first: state.is_first_run,
            is_automatic: self.is_automatic,
            history: state.running.clone()?,
            files: &mut state.identity_files,
        })
    }
}

impl Host {
    /// Puts the shard's repair messages on their connections.
    pub(crate) fn flush_repair(&mut self) {
        self.shard.flush_repair(|to, group, bytes| {
            let is_for = |peer: PeerShard| peer.node() == to && group.is_none_or(|g| peer.holds(g));
            self.links.push_bulk(is_for, &Bulk::Note(bytes));
            true
        });
    }
}

impl Cluster {
    /// Enables repair on a shard that has just started. Shard 0 starts first.
    pub(crate) fn enable_repair(&mut self, place: usize) {
        let shard = &mut self.nodes[place];
        let Some(state) = self.repair.nodes.get_mut(shard.node) else { return };
        if shard.shard == 0 {
            // A simulated service loses no disk, and its added nodes start as with `join`.
            let awaits_peers = self.repair.is_automatic && self.plan.service.is_none();
            state.begin_run(self.now, self.plan.shards_of(place), awaits_peers);
        }
        let (Some(host), Some(running)) = (&mut shard.host, &state.running) else { return };
        if host.is_catalogue_new {
            running.note_missing_catalogue();
        }
        host.shard.enable_repair(Arc::clone(running), self.repair.is_automatic);
        let is_here = |group| self.plan.place_of(shard.node, group) == place;
        self.repair.tainted.retain(|(node, group)| {
            *node != shard.node || !is_here(*group) || host.shard.machine(*group).is_some()
        });
    }

    pub(crate) fn receive_repair(&mut self, host: &mut Host, from: NodeId, bytes: &[u8]) {
        if let (Some(RUNNING), Some(word)) = (bytes.get(1).copied(), bytes.last_chunk()) {
            let witnessed = &mut self.repair.nodes[host.view.node().0 as usize - 1].witnessed;
            witnessed.insert(from.0 as usize - 1, u64::from_le_bytes(*word));
        }
        if !host.with_shard(|s, io| s.receive_repair(from, bytes, io)) {
            host.output.fail("Whole Frames: malformed repair message");
        }
    }
}
