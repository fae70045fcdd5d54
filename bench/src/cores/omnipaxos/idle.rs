//! Many idle groups.

use std::mem;

use omnipaxos::messages::Message;

use super::{Command, NODES, Replica, replica};
use crate::cores::{ELECTION_TICKS, IdleGroups, STEPS_MAX, leader_of, unexpected};
use crate::error::BenchError;

/// The heartbeat rounds until every group has its preferred leader.
const ROUNDS: usize = 6;

/// See [`IdleGroups`]. All replicas exchange heartbeats once per election timeout. That detects a
/// failed leader about as quickly as in the other cores, with fewer messages.
pub(crate) struct Idle {
    /// The replicas of each node, by group.
    nodes: Vec<Vec<Replica>>,
    /// The messages in flight to each node, with their group.
    inboxes: [Vec<(usize, Message<Command>)>; 3],
    outgoing: Vec<Message<Command>>,
}

impl Idle {
    /// Creates the groups, with their leaders assigned round-robin.
    pub(crate) fn new(groups: usize) -> Result<Self, BenchError> {
        let ticks = ELECTION_TICKS as u64;
        let node = |pid| {
            let group = |group| replica(pid, NODES[leader_of(group)], 1, ticks, 0);
            (0..groups).map(group).collect::<Result<_, _>>()
        };
        let nodes = NODES.into_iter().map(node).collect::<Result<_, _>>()?;
        let mut idle = Self { nodes, inboxes: Default::default(), outgoing: Vec::new() };
        for _ in 0..ROUNDS * ELECTION_TICKS {
            idle.tick()?;
        }
        idle.check()?;
        Ok(idle)
    }

    /// Sends the outgoing messages of a replica.
    fn send(&mut self, at: usize, group: usize) {
        self.nodes[at][group].take_outgoing_messages(&mut self.outgoing);
        for message in self.outgoing.drain(..) {
            self.inboxes[message.get_receiver() as usize - 1].push((group, message));
        }
    }
}

impl IdleGroups for Idle {
    fn tick(&mut self) -> Result<(), BenchError> {
        for at in 0..NODES.len() {
            for group in 0..self.nodes[at].len() {
                self.nodes[at][group].tick();
                self.send(at, group);
            }
        }
        for _ in 0..STEPS_MAX {
            if self.inboxes.iter().all(Vec::is_empty) {
                return Ok(());
            }
            for at in 0..NODES.len() {
                let mut inbox = mem::take(&mut self.inboxes[at]);
                for (group, message) in inbox.drain(..) {
                    self.nodes[at][group].handle_incoming(message);
                    self.send(at, group);
                }
                // No node sends to itself, so this overwrites no message.
                self.inboxes[at] = inbox;
            }
        }
        Err(unexpected("the groups did not become idle"))
    }

    fn trim(&mut self) {
        self.inboxes = Default::default();
        self.outgoing = Vec::new();
    }

    fn check(&self) -> Result<(), BenchError> {
        for group in 0..self.nodes[0].len() {
            let leader = Some((NODES[leader_of(group)], true));
            if self.nodes.iter().any(|node| node[group].get_current_leader() != leader) {
                let what = format!("group {group} is not led by {leader:?}");
                return Err(BenchError::Core(what));
            }
        }
        Ok(())
    }
}
