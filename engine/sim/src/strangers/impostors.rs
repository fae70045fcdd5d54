//! A process without the cluster secret takes the ID of a node that is down. It runs the real
//! handshake, accepts everyone, and knows the cluster UUID, which members without a secret tell.
//!
//! It has an empty directory, or a copy of the node's and another address. With both the directory
//! and the address, it would be that node.

use net::Hello;
use net::identity::{ClusterIdentity, Settings};
use raft_core::NodeId;

use super::agents::Process;
use super::foreign::foreign_history;
use crate::NANOS_PER_MS;
use crate::cluster::Cluster;
use crate::links::Secrets;
use crate::queue::Event;

/// An impostor and the members dial each other in one of this many steps.
const STEPS_PER_DIAL: u64 = 3;

pub(super) struct Impostor {
    node: usize,
    process: Process,
    is_at_address: bool,
}

impl Cluster {
    /// May replace a node with an impostor, once a member has a secret. Returns whether it has.
    pub(super) fn admit_impostor(&mut self) -> bool {
        let Some(strangers) = &mut self.strangers else { return false };
        let (lacking, having): (Vec<usize>, Vec<usize>) =
            (0..self.plan.nodes).partition(|node| strangers.secrets_of(*node) == Secrets::NONE);
        if having.is_empty() || strangers.rng.one_in(4) {
            return false;
        }
        // The peers of a node without the secret may still admit plaintext in its name.
        let candidates = if lacking.is_empty() { having } else { lacking };
        let node = candidates[strangers.rng.index(candidates.len())];
        let Some((original, run)) = strangers.members[node].process().zip(self.repair.run_of(node))
        else {
            return false;
        };
        let Some(state) = run.files.state().filter(|it| it.uuid().is_some()) else { return false };
        let hello = Hello { incarnation: self.now + 5, ..original.hello };
        let is_empty = !strangers.rng.one_in(3);
        let history = match is_empty {
            true => foreign_history(hello.incarnation, &[], self.now, &mut strangers.rng),
            false => run.history,
        };
        let identity = ClusterIdentity::new(Settings::new(hello, 0, Vec::new()), state, history);
        // Without members, it would pass for a whole cluster with a founder that has no secret.
        identity.set_members((1..=self.plan.nodes as u64).map(NodeId));
        let process =
            Process { hello, identity: Some(identity), secrets: Secrets::NONE, started: self.now };
        let is_at_address = is_empty && !strangers.rng.one_in(3);
        strangers.impostor = Some(Impostor { node, process, is_at_address });
        strangers.counts.impostors += 1;
        self.trace.note(self.now, &[78, node as u64], || {
            let node = node + 1;
            format!("FAULT an impostor of node {node} (empty {is_empty}, address {is_at_address})")
        });
        self.kill(node, false);
        true
    }

    pub(super) fn dismiss_impostor(&mut self) {
        if let Some(impostor) = self.strangers.as_mut().and_then(|it| it.impostor.take()) {
            self.trace.note(self.now, &[79], || "the impostor leaves".to_owned());
            self.queue.push(self.now + NANOS_PER_MS, Event::Start { node: impostor.node });
        }
    }

    fn impostor(&self) -> Option<&Impostor> {
        self.strangers.as_ref()?.impostor.as_ref()
    }

    /// Whether `node` stays down, because an impostor has its ID.
    pub(crate) fn is_impersonated(&self, node: usize) -> bool {
        self.impostor().is_some_and(|impostor| impostor.node == node)
    }

    pub(super) fn impostor_at(&self, node: usize) -> Option<Process> {
        let impostor = self.impostor().filter(|it| it.node == node && it.is_at_address)?;
        Some(impostor.process.clone())
    }

    /// Runs handshakes between the impostor and each member that has a secret.
    pub(super) fn run_impostor(&mut self) {
        let Some(strangers) = &mut self.strangers else { return };
        let Some(Impostor { node, process, is_at_address }) = &strangers.impostor else { return };
        let (name, impostor, is_dialed) = (node + 1, process.clone(), *is_at_address);
        if !strangers.rng.one_in(STEPS_PER_DIAL) {
            return;
        }
        let connects = |member: &Process| {
            member.secrets != Secrets::NONE
                && (member.accepts(&impostor) || is_dialed && impostor.accepts(member))
        };
        let deceived = (0..self.plan.nodes).filter_map(|it| self.member_process(it)).find(connects);
        if let Some(peer) = deceived.map(|member| member.hello.node) {
            self.fail(format!("Impostors Are Refused: node {peer} accepted one of node {name}"));
        }
    }
}
