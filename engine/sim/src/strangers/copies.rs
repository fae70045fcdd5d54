//! Second processes of the cluster's nodes, on copied or empty directories. No address leads to
//! them, but their configuration names the originals. They run the real handshake and agent.

use net::Hello;
use net::identity::{ClusterIdentity, ENGINE_FEATURES, IdentityState, Settings};
use raft_core::NodeId;

use super::agents::{GROUPS, Process};
use super::foreign::foreign_history;
use super::secrets::with_secrets;
use crate::cluster::Cluster;
use crate::plant::Plant;

/// A copy dials its peers in one of this many steps.
const STEPS_PER_DIAL: u64 = 5;

pub(super) struct NodeCopy {
    node: usize,
    process: Process,
    /// Its configuration has its own address for this node. Only a running original then tells it
    /// from a node that has moved, so it stops when the original is out of reach.
    has_own_address: bool,
}

impl Cluster {
    /// Starts copies of some of the nodes, or of all.
    pub(super) fn start_copies(&mut self) {
        let nodes = Vec::from_iter(self.all_nodes());
        let Some(strangers) = &mut self.strangers else { return };
        let (is_whole, is_empty) = (strangers.rng.one_in(2), strangers.rng.one_in(2));
        for (node, member) in strangers.members.iter().enumerate() {
            let Some((original, run)) = member.process().zip(self.repair.run_of(node)) else {
                continue;
            };
            if !is_whole && strangers.rng.one_in(2) {
                continue;
            }
            let incarnation = self.now + 3;
            let hello = Hello { incarnation, features: ENGINE_FEATURES, ..original.hello };
            let (state, history) = if is_empty {
                let history = foreign_history(incarnation, &[], self.now, &mut strangers.rng);
                (IdentityState::empty(GROUPS), history)
            } else {
                (run.files.state().unwrap_or_default(), run.history)
            };
            let settings = Settings::new(hello, strangers.rng.next().into(), nodes.clone());
            let (settings, secrets) = (settings.checks_addresses(true), original.secrets);
            let identity = ClusterIdentity::new(with_secrets(settings, secrets), state, history);
            identity.set_members(nodes.clone());
            let process = Process { hello, identity: Some(identity), secrets, started: self.now };
            let has_own_address = strangers.rng.one_in(3);
            strangers.copies.push(NodeCopy { node, process, has_own_address });
            strangers.counts.copies += 1;
            self.trace.note(self.now, &[74, node as u64], || {
                format!(
                    "FAULT a copy of node {} starts (empty {is_empty}, own address \
                     {has_own_address})",
                    node + 1
                )
            });
        }
    }

    /// Whether every node has the UUID and the secrets of `node`, and would find the current run of
    /// `node` at its address.
    fn is_found_by_all(&self, node: usize) -> bool {
        let Some(strangers) = &self.strangers else { return false };
        let has_uuids = strangers.members.iter().all(|member| member.uuid().is_some());
        let is_reachable = (0..self.plan.nodes).all(|other| self.network.connects(other, node));
        let secrets = |node: usize| strangers.members[node].process().map(|it| it.secrets);
        let has_secrets = (0..self.plan.nodes).all(|other| secrets(other) == secrets(node));
        has_uuids && has_secrets && is_reachable && self.member_process(node).is_some()
    }

    pub(super) fn run_copies(&mut self) {
        let Some(strangers) = &mut self.strangers else { return };
        let (mut copies, plant) = (std::mem::take(&mut strangers.copies), strangers.plant);
        copies.retain(|copy| !copy.has_own_address || self.is_found_by_all(copy.node));
        for copy in &copies {
            let finds_itself = copy.has_own_address || plant == Some(Plant::OwnAddressNotChecked);
            self.run_copy(copy, finds_itself);
        }
        if let Some(strangers) = &mut self.strangers {
            strangers.copies = copies;
        }
    }

    fn run_copy(&mut self, NodeCopy { node, process, .. }: &NodeCopy, finds_itself: bool) {
        let (Some(identity), now) = (&process.identity, process.uptime(self.now)) else { return };
        if let Some(state) = identity.advance(now) {
            identity.stored(state, now);
            self.check_not_founded("a copy", state);
        }
        identity.unstored_peers().into_iter().for_each(|it| identity.peers_stored(Some(it)));
        for peer in identity.take_polls(now) {
            let target = match peer == process.hello.node && finds_itself {
                true => Some(process.clone()),
                false => self.process_at(peer),
            };
            identity.poll_ended(peer, target.and_then(|it| it.answer_poll(process)).is_some());
        }
        let dials = self.strangers.as_mut().is_some_and(|it| it.rng.one_in(STEPS_PER_DIAL));
        for peer in (0..self.plan.nodes).filter(|peer| dials && peer != node) {
            if self.member_process(peer).is_some_and(|member| member.accepts(process)) {
                let (peer, node) = (NodeId(peer as u64 + 1), node + 1);
                self.fail(format!(
                    "Copies Are Refused: node {peer} accepted a copy of node {node}"
                ));
            }
        }
    }
}
