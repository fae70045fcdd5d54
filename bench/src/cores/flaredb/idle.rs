//! Many idle groups.

use std::mem;

use multi_raft::{BeatConfig, MultiRaft, MultiReady};
use raft_core::{Applied, Config, GroupId, Message, NodeId, NodeMessage};

use super::{Arena, NODES};
use crate::cores::{ELECTION_TICKS, HEARTBEAT_TICKS, IdleGroups, STEPS_MAX, leader_of, unexpected};
use crate::error::BenchError;

/// The groups that hold elections at once. More would leave the buffers large.
const ELECTION_BATCH: usize = 64;
/// A lower bound of the groups that quiesce per election timeout.
const QUIESCED_PER_TIMEOUT: usize = 10_000;

/// See [`IdleGroups`].
#[derive(Debug)]
pub(crate) struct Idle {
    nodes: Vec<MultiRaft<Arena>>,
    groups: usize,
    ready: MultiReady,
    inboxes: [Vec<(NodeId, GroupId, Message)>; 3],
    /// Node-level messages in flight, with their sender and recipient.
    node_messages: Vec<(NodeId, NodeId, NodeMessage)>,
}

impl Idle {
    /// Creates the groups, with their leaders assigned round-robin.
    pub(crate) fn new(groups: usize) -> Result<Self, BenchError> {
        let mut idle = Self {
            nodes: NODES.map(node).into(),
            groups,
            ready: MultiReady::default(),
            inboxes: Default::default(),
            node_messages: Vec::new(),
        };
        for first in (0..groups).step_by(ELECTION_BATCH) {
            for group in first..groups.min(first + ELECTION_BATCH) {
                for (node, id) in idle.nodes.iter_mut().zip(NODES) {
                    let config = Config {
                        heartbeat_interval_ticks: HEARTBEAT_TICKS as u64,
                        election_timeout_ticks: ELECTION_TICKS as u64,
                        ..Config::new(id)
                    };
                    node.create(id_of(group), config, Arena::new(1)).map_err(unexpected)?;
                }
                idle.nodes[leader_of(group)].campaign(id_of(group)).map_err(unexpected)?;
            }
            idle.run_until_idle()?;
        }
        // Tick until the followers have learned the first commit and all groups have quiesced.
        for _ in 0..2 * HEARTBEAT_TICKS + ELECTION_TICKS * (1 + groups / QUIESCED_PER_TIMEOUT) {
            idle.tick()?;
        }
        idle.check()?;
        let quiesced: usize = idle.nodes.iter().map(quiesced).sum();
        if quiesced < NODES.len() * groups {
            return Err(BenchError::Core(format!("only {quiesced} replicas quiesced")));
        }
        Ok(idle)
    }

    /// Delivers messages until no node has more output.
    fn run_until_idle(&mut self) -> Result<(), BenchError> {
        for _ in 0..STEPS_MAX {
            let mut is_idle = true;
            for at in 0..NODES.len() {
                is_idle &= !self.step(at)?;
            }
            for (from, to, message) in self.node_messages.drain(..) {
                is_idle = false;
                self.nodes[to.0 as usize - 1].step_node(from, message);
            }
            if is_idle {
                return Ok(());
            }
        }
        Err(unexpected("the groups did not become idle"))
    }

    /// Handles the inbox and output of one node. Returns whether it had output.
    fn step(&mut self, at: usize) -> Result<bool, BenchError> {
        let node = &mut self.nodes[at];
        let mut inbox = mem::take(&mut self.inboxes[at]);
        for (from, group, message) in inbox.drain(..) {
            node.step(group, from, message).map_err(unexpected)?;
        }
        self.inboxes[at] = inbox;
        if !node.has_ready() {
            return Ok(false);
        }
        node.poll_ready(&mut self.ready);
        let node_messages = self.ready.nodes.drain(..);
        self.node_messages.extend(node_messages.map(|(to, message)| (NODES[at], to, message)));
        for batch in &mut self.ready.messages {
            let inbox = &mut self.inboxes[batch.to.0 as usize - 1];
            inbox.extend(batch.messages.drain(..).map(|(group, m)| (NODES[at], group, m)));
        }
        for (group, entries) in self.ready.entries_to_persist.drain(..) {
            if let Some(replica) = node.replica(group) {
                replica.storage().append(&entries);
            }
        }
        if let Some(receipt) = self.ready.receipt.take() {
            node.persisted(receipt);
        }
        for (group, entries) in self.ready.committed_entries.drain(..) {
            for entry in &entries {
                node.applied(group, Applied(entry.id.index)).map_err(unexpected)?;
            }
        }
        Ok(true)
    }
}

impl IdleGroups for Idle {
    fn tick(&mut self) -> Result<(), BenchError> {
        self.nodes.iter_mut().for_each(MultiRaft::tick);
        self.run_until_idle()
    }

    fn trim(&mut self) {
        self.ready = MultiReady::default();
        self.inboxes = Default::default();
        self.node_messages = Vec::new();
    }

    fn check(&self) -> Result<(), BenchError> {
        for group in 0..self.groups {
            let leader = NODES[leader_of(group)];
            let agreed = self.nodes.iter().all(|n| n.leader(id_of(group)) == Some(leader));
            if !agreed {
                return Err(BenchError::Core(format!("group {group} is not led by {leader}")));
            }
        }
        Ok(())
    }
}

/// Returns a node with coalesced heartbeats and no groups.
fn node(id: NodeId) -> MultiRaft<Arena> {
    let mut node = MultiRaft::new(id);
    node.share_beats(BeatConfig {
        incarnation: 1,
        interval_ticks: HEARTBEAT_TICKS as u64,
        patience_ticks: ELECTION_TICKS as u64,
        elections_max: 64,
    });
    NODES.iter().filter(|other| **other != id).for_each(|other| node.peer_up(*other));
    node
}

/// Returns the number of quiesced replicas on a node.
fn quiesced(node: &MultiRaft<Arena>) -> usize {
    let (followers, leaders) = node.quiet_groups();
    followers + leaders
}

fn id_of(group: usize) -> GroupId {
    GroupId(group as u64 + 1)
}
