//! The founders of a cluster that has grown start on empty directories, with their first
//! configuration. It does not list the other nodes, which keep running.
//!
//! The founders run the real agent. They cannot commit anything until they have a UUID. With a
//! secret they find the cluster, and must then restart without their initial replicas.

use net::Hello;
use net::identity::{ClusterIdentity, IdentityPlant, IdentityState, Settings};
use raft_core::NodeId;

use super::agents::{GROUPS, Process};
use super::foreign::foreign_history;
use super::secrets::with_secrets;
use crate::NANOS_PER_MS;
use crate::cluster::Cluster;
use crate::links::Secrets;
use crate::queue::Event;

/// The first nodes are the founders.
const FOUNDERS: usize = 2;

pub(super) struct Emptied {
    /// A later node. No founder could know of a cluster without one in reach, so the episode lasts
    /// only while this one is.
    witness: usize,
    /// Empty until the witness has noticed that the founders are down.
    founders: Vec<Process>,
}

/// Returns whether a bug is planted in the emptied founders. The others are in the running nodes.
pub(super) fn has_bug(plant: IdentityPlant) -> bool {
    matches!(plant, IdentityPlant::IntroductionInPlaintext | IdentityPlant::InitialReplicasKept)
}

impl Cluster {
    /// Whether `node` has joined the cluster later, remembers the founders, and can reach them.
    fn is_witness(&mut self, node: usize) -> bool {
        let identity = self.member_process(node).and_then(|process| process.identity);
        let state = identity.map(|identity| identity.state());
        let has_joined = state.is_some_and(|it| it.uuid().is_some() && it.groups().is_none());
        let Some(run) = self.repair.run_of(node).filter(|_| has_joined) else { return false };
        (0..FOUNDERS).all(|founder| {
            run.history.seen(NodeId(founder as u64 + 1)) > 0 && self.network.connects(node, founder)
        })
    }

    /// Stops the founders, if the cluster has a witness. Returns whether it has.
    pub(super) fn empty_founders(&mut self) -> bool {
        let Some(witness) = (FOUNDERS..self.plan.nodes).find(|node| self.is_witness(*node)) else {
            return false;
        };
        self.trace.note(self.now, &[75], || "FAULT the founders get empty directories".to_owned());
        (0..FOUNDERS).for_each(|node| self.kill(node, false));
        if let Some(strangers) = &mut self.strangers {
            strangers.emptied = Some(Emptied { witness, founders: Vec::new() });
        }
        true
    }

    /// Gives the founders their directories back.
    pub(super) fn restore_founders(&mut self) {
        if self.strangers.as_mut().and_then(|it| it.emptied.take()).is_some() {
            self.trace.note(self.now, &[76], || "the founders get their data back".to_owned());
            for node in 0..FOUNDERS {
                self.queue.push(self.now + NANOS_PER_MS, Event::Start { node });
            }
        }
    }

    /// Whether `node` stays down, because it runs on an empty directory instead.
    pub(crate) fn is_emptied(&self, node: usize) -> bool {
        node < FOUNDERS && self.strangers.as_ref().is_some_and(|it| it.emptied.is_some())
    }

    pub(super) fn emptied_process(&self, node: usize) -> Option<Process> {
        self.strangers.as_ref()?.emptied.as_ref()?.founders.get(node).cloned()
    }

    pub(super) fn run_emptied(&mut self) {
        let Some(emptied) = self.strangers.as_ref().and_then(|it| it.emptied.as_ref()) else {
            return;
        };
        let (witness, founders) = (emptied.witness, emptied.founders.clone());
        if !self.is_witness(witness) {
            return self.restore_founders();
        }
        if founders.is_empty() {
            return self.start_emptied(witness);
        }
        for process in &founders {
            let (Some(identity), now) = (&process.identity, process.uptime(self.now)) else {
                continue;
            };
            if let Some(state) = identity.advance(now) {
                identity.stored(state, now);
                self.check_not_founded("an emptied founder", state);
                self.check_rejoining(process, state);
            }
            for peer in identity.take_polls(now) {
                let founder = founders.iter().find(|founder| founder.hello.node == peer).cloned();
                let (from, to) = (process.hello.node.0 as usize - 1, peer.0 as usize - 1);
                let is_found =
                    identity.introduced_addr(peer).is_some() && self.network.connects(from, to);
                let target = founder.or_else(|| self.member_process(to).filter(|_| is_found));
                identity.poll_ended(peer, target.and_then(|it| it.answer_poll(process)).is_some());
            }
        }
    }

    fn check_rejoining(&mut self, founder: &Process, state: IdentityState) {
        if state.joins() && founder.secrets == Secrets::NONE {
            self.fail(
                "Strangers Are Refused: an emptied founder has joined without TLS".to_owned(),
            );
        } else if state.joins() && !state.needs_restart() {
            self.fail("No Second Cluster: emptied founders have kept their replicas".to_owned());
        }
    }

    fn start_emptied(&mut self, witness: usize) {
        let Some(Process { hello: witness_hello, secrets, .. }) = self.member_process(witness)
        else {
            return;
        };
        let Some(strangers) = &mut self.strangers else { return };
        let ids = Vec::from_iter((1..=FOUNDERS as u64).map(NodeId));
        if ids.iter().any(|founder| strangers.members[witness].is_connected(*founder)) {
            return;
        }
        let plant = strangers.identity_plant.filter(|plant| has_bug(*plant));
        let start = |node: &NodeId| {
            let hello = Hello { node: *node, incarnation: self.now + 4, ..witness_hello };
            let history = foreign_history(hello.incarnation, &[], self.now, &mut strangers.rng);
            let settings = Settings::new(hello, strangers.rng.next().into(), ids.clone());
            let settings =
                with_secrets(settings.has_initial_replicas(true), secrets).with_plant(plant);
            let state = IdentityState::empty(GROUPS);
            let identity = ClusterIdentity::new(settings.checks_addresses(true), state, history);
            identity.set_members(ids.clone());
            Process { hello, identity: Some(identity), secrets, started: self.now }
        };
        let founders = ids.iter().map(start).collect();
        strangers.emptied = Some(Emptied { witness, founders });
        strangers.counts.emptied_founders += FOUNDERS as u64;
    }
}
