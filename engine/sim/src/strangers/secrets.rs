//! A cluster gets a secret and then rotates it, each by rolling restarts. Meanwhile an operator
//! sometimes starts a node without it, or with a wrong one.

use net::identity::{AuthenticatedPeers, ClusterIdentity, IdentityPlant, Settings};
use net::{Channel, PlaintextPolicy};
use raft_core::NodeId;

use super::Strangers;
use super::agents::IdentityFiles;
use crate::cluster::Cluster;
use crate::links::Secrets;
use crate::plant::Plant;
use crate::rng::Rng;

/// The secrets that each node has in turn: none, the old one, both, and the new one.
const STAGES: [Secrets; 4] = [Secrets::NONE, Secrets(0b01), Secrets(0b11), Secrets(0b10)];
/// No other node has this secret.
const WRONG: Secrets = Secrets(0b100);
const POLICY: PlaintextPolicy = PlaintextPolicy::UntilAuthenticated;

pub(super) struct Rollout {
    /// The index into [`STAGES`] of each node. No two differ by more than one.
    stages: Vec<usize>,
    /// A node that runs without its secrets, or with [`WRONG`] if it has none yet.
    misconfigured: Option<usize>,
}

impl Rollout {
    /// Some clusters have a secret from their first start with the current release.
    pub(super) fn new(nodes: usize, rng: &mut Rng) -> Self {
        Self { stages: vec![rng.one_in(5).into(); nodes], misconfigured: None }
    }

    /// Changes the secrets of at most one node, and returns it.
    fn advance(&mut self, rng: &mut Rng) -> Option<usize> {
        if let Some(node) = self.misconfigured.take() {
            return Some(node);
        }
        let node = rng.index(self.stages.len());
        if rng.one_in(4) {
            self.misconfigured = Some(node);
            return Some(node);
        }
        let order = (node..self.stages.len()).chain(0..node);
        let last = order.min_by_key(|node| self.stages[*node])?;
        let stage = Some(&mut self.stages[last]).filter(|stage| **stage + 1 < STAGES.len())?;
        *stage += 1;
        Some(last)
    }
}

/// Returns the settings of a process that has `secrets`, and has seen no peer with them.
pub(super) fn with_secrets(settings: Settings, secrets: Secrets) -> Settings {
    IdentityFiles::default().apply(secrets, settings, None)
}

impl IdentityFiles {
    /// Returns the settings of a node that starts with `secrets`. Without any, it deletes its
    /// record of authenticated peers, as in production.
    pub(super) fn apply(
        &mut self,
        secrets: Secrets,
        settings: Settings,
        plant: Option<IdentityPlant>,
    ) -> Settings {
        if secrets == Secrets::NONE {
            self.authenticated = None;
            self.secured.clear();
            return settings;
        }
        let stored =
            self.authenticated.as_ref().map(|it| AuthenticatedPeers::decode(it.as_bytes()));
        let plant = plant.filter(|plant| !super::emptied::has_bug(*plant));
        settings.authenticates(POLICY, stored.unwrap_or_default()).with_plant(plant)
    }
}

impl Strangers {
    /// Returns the secrets with which `node` starts.
    pub(super) fn secrets_of(&self, node: usize) -> Secrets {
        let Some(rollout) = self.rollout.as_ref().filter(|_| self.is_upgraded) else {
            return Secrets::NONE;
        };
        match (rollout.misconfigured == Some(node), rollout.stages[node]) {
            (true, 0) => WRONG,
            (true, _) => Secrets::NONE,
            (false, stage) => STAGES[stage],
        }
    }
}

impl Cluster {
    /// Takes the next step of the rollout.
    pub(super) fn change_secrets(&mut self) {
        // Emptied founders learn of their cluster only from a witness that has their secrets.
        let strangers = self.strangers.as_mut().filter(|it| it.is_upgraded && it.emptied.is_none());
        let Some(Strangers { rollout: Some(rollout), rng, .. }) = strangers else { return };
        if let Some(node) = rollout.advance(rng) {
            self.restart_with_secrets(node);
        }
    }

    /// Brings all nodes to the latest stage that has begun, and at least to the first secret.
    pub(super) fn complete_rollout(&mut self) {
        let Some(Strangers { rollout: Some(rollout), .. }) = &mut self.strangers else { return };
        let latest = rollout.stages.iter().copied().fold(1, usize::max);
        let (misconfigured, mut changed) = (rollout.misconfigured.take(), Vec::new());
        for (node, stage) in rollout.stages.iter_mut().enumerate() {
            if std::mem::replace(stage, latest) != latest || misconfigured == Some(node) {
                changed.push(node);
            }
        }
        changed.into_iter().for_each(|node| self.restart_with_secrets(node));
    }

    fn restart_with_secrets(&mut self, node: usize) {
        let Some(strangers) = &mut self.strangers else { return };
        strangers.counts.secret_changes += 1;
        let secrets = strangers.secrets_of(node);
        self.trace.note(self.now, &[77, node as u64, secrets.0.into()], || {
            format!("node {} restarts with {secrets:?}", node + 1)
        });
        self.kill(node, false);
    }

    /// Stores the peers that `node` has seen with the secret. Returns false if it crashes instead.
    pub(super) fn store_authenticated(&mut self, node: usize, identity: &ClusterIdentity) -> bool {
        let Some(peers) = identity.unstored_peers() else { return true };
        let stored = (!self.nodes[node].disk_full).then_some(peers);
        if stored.is_some() && self.healed.is_none() && self.rng.one_in(20) {
            self.kill(node, false);
            return false;
        }
        let (Some(strangers), Some(run)) = (&mut self.strangers, self.repair.run_of(node)) else {
            return true;
        };
        strangers.members[node].cannot_store = stored.is_none();
        if strangers.plant != Some(Plant::AuthenticatedNotStored) {
            stored.iter().for_each(|peers| run.files.authenticated = Some(peers.encode()));
        }
        if strangers.plant != Some(Plant::AuthenticatedNotReported) {
            identity.peers_stored(stored);
        }
        true
    }

    /// Checks the channel of a connection that `node` has just established to a run of `peer`.
    pub(crate) fn check_channel(&mut self, node: usize, peer: NodeId, to: Option<(Channel, u64)>) {
        let (Some(strangers), Some((channel, incarnation))) = (&mut self.strangers, to) else {
            return;
        };
        let Some(run) = self.repair.run_of(node) else { return };
        let has_secret = |node: usize| {
            strangers.members[node].process().filter(|process| process.secrets != Secrets::NONE)
        };
        if channel == Channel::Authenticated {
            run.files.secured.extend((!strangers.members[node].cannot_store).then_some(peer));
        } else if has_secret(node).is_some() {
            let theirs = has_secret(peer.0 as usize - 1);
            let violated = match theirs.is_some_and(|it| it.hello.incarnation == incarnation) {
                true => Some("Secrets Are Used"),
                false => run.files.secured.contains(&peer).then_some("No Way Back"),
            };
            strangers.counts.plaintext_connections += 1;
            if let Some(invariant) = violated {
                let node = node + 1;
                self.fail(format!("{invariant}: node {node} connected to {peer} in plaintext"));
            }
        }
    }

    /// Returns the pairs of nodes that have not completed the rollout at the end of the run.
    pub(crate) fn unsecured_pairs(&self) -> Vec<String> {
        let strangers = self.strangers.as_ref().filter(|it| it.rollout.is_some());
        // Without a majority of its disks, a cluster may be founded again.
        let Some(strangers) = strangers.filter(|_| self.repair.counts.majorities == 0) else {
            return Vec::new();
        };
        let mut violations = Vec::new();
        for (own, member) in self.all_nodes().into_iter().zip(&strangers.members) {
            let Some(identity) = member.process().and_then(|it| it.identity.as_ref()) else {
                continue;
            };
            let peers = self.all_nodes().into_iter().filter(|peer| *peer != own);
            let unsecured =
                peers.filter(|it| !member.is_connected(*it) || identity.admits_plaintext(*it));
            violations.extend(unsecured.map(|peer| {
                format!("Rollout Ends: node {own} lacks node {peer}, or admits it in plaintext")
            }));
        }
        violations
    }
}
