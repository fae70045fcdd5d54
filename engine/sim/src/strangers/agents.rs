//! The host's part in the cluster identity: the `CLUSTER` file, and the agent with its polls.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::BytesMut;
use net::identity::{Acceptor, ClusterIdentity, Dialer, IdentityState, Inquiry, Settings};
use net::{Channel, Hello, NodeVersions, Session};
use raft_core::NodeId;

use crate::Nanos;
use crate::cluster::Cluster;
use crate::links::Secrets;
use crate::plant::Plant;

/// The digest of the initial groups, which are the same in every cluster here.
pub(super) const GROUPS: Option<u64> = Some(1);
/// The feature bits of a release without cluster UUIDs.
pub(super) const EARLIER_FEATURES: u32 =
    net::identity::ENGINE_FEATURES & !net::identity::FEATURE_IDENTITY;
/// The UUIDs that strangers propose have this bit.
pub(super) const FOREIGN_UUID: u128 = 1 << 127;

/// The files of a data directory that belong to the cluster identity.
#[derive(Clone, Default)]
pub(crate) struct IdentityFiles {
    pub(super) cluster: Option<String>,
    pub(super) authenticated: Option<String>,
    /// For the checks: the peers that `authenticated` must list, because they have connected.
    pub(super) secured: BTreeSet<NodeId>,
}

impl IdentityFiles {
    pub(super) fn state(&self) -> Option<IdentityState> {
        IdentityState::decode(self.cluster.as_ref()?.as_bytes())
    }
}

/// A running node, as an inquiry finds it.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) hello: Hello,
    /// `None` in the earlier release.
    pub(super) identity: Option<ClusterIdentity>,
    pub(super) secrets: Secrets,
    pub(super) started: Nanos,
}

impl Process {
    pub(super) fn uptime(&self, now: Nanos) -> Duration {
        Duration::from_nanos(now - self.started)
    }

    /// Returns the channel of the first dial of `target` that gets as far as a hello.
    fn channel_to(&self, target: &Self) -> Option<Channel> {
        if self.secrets.shares(target.secrets) {
            return Some(Channel::Authenticated);
        }
        self.identity.as_ref()?.admits_plaintext(target.hello.node).then_some(Channel::Plaintext)
    }

    /// Runs a poll of this process by `asker`, with the real bytes but without delay.
    pub(super) fn answer_poll(&self, asker: &Self) -> Option<()> {
        let (channel, mut request) = (asker.channel_to(self)?, Vec::new());
        let mut inquiry =
            Inquiry::new(asker.identity.clone()?, self.hello.node, channel, &mut request);
        let hello = net::read_hello(&mut std::mem::take(&mut request)[..].into()).ok()??;
        let mut acceptor = Acceptor::new(self.identity.clone()?, hello, channel).ok()?;
        let (mut input, mut reply) = (BytesMut::new(), Vec::new());
        while !acceptor.on_bytes(&mut request[..].into(), &mut reply).ok()? {
            input.extend_from_slice(&std::mem::take(&mut reply));
            inquiry.on_bytes(&mut input, &mut request).ok()?;
        }
        reply.append(&mut self.hello.reply_to_inquiry(&hello, &NodeVersions::default())?);
        input.extend_from_slice(&reply);
        inquiry.on_bytes(&mut input, &mut request).ok()?.then_some(())
    }

    /// Runs the handshake of a connection from `dialer` likewise. Returns whether this process has
    /// accepted it, which it does only after the dialer has accepted this process.
    pub(super) fn accepts(&self, dialer: &Self) -> bool {
        let identities = self.identity.clone().zip(dialer.identity.clone());
        let Some(((own, theirs), channel)) = identities.zip(dialer.channel_to(self)) else {
            return false;
        };
        let Ok(mut acceptor) = Acceptor::new(own, dialer.hello, channel) else { return false };
        let session = Session::dial(dialer.hello, self.hello.node);
        let mut dialer = Dialer::new(theirs, session, self.hello.node, channel, &mut Vec::new());
        let mut request = Vec::new();
        loop {
            let (mut input, mut reply) = (BytesMut::from(&request[..]), Vec::new());
            let step = acceptor.on_bytes(&mut input, &mut reply);
            request.clear();
            let is_refused = dialer.on_bytes(&mut reply[..].into(), &mut request).is_err();
            if step != Ok(false) || is_refused {
                return step == Ok(true);
            }
        }
    }
}

/// A node of the simulated cluster.
#[derive(Default)]
pub(super) struct Member {
    /// Its latest run.
    process: Option<Process>,
    /// The peers that were connected at the last step of its agent.
    connected: BTreeSet<NodeId>,
    /// Its last attempt to store the authenticated peers has failed.
    pub(super) cannot_store: bool,
}

impl Member {
    pub(super) fn process(&self) -> Option<&Process> {
        self.process.as_ref()
    }

    pub(super) fn is_connected(&self, peer: NodeId) -> bool {
        self.connected.contains(&peer)
    }

    pub(super) fn uuid(&self) -> Option<u128> {
        self.process.as_ref()?.identity.as_ref()?.state().uuid()
    }
}

impl Cluster {
    pub(super) fn upgrade(&mut self) {
        let Some(strangers) = &mut self.strangers else { return };
        if !std::mem::replace(&mut strangers.is_upgraded, true) {
            self.trace.note(self.now, &[72], || "all nodes stop for an upgrade".to_owned());
            (0..self.plan.nodes).for_each(|node| self.kill(node, false));
        }
    }

    /// Gives a shard that has just started the identity of its node. Shard 0 starts first.
    pub(crate) fn enable_identity(&mut self, place: usize) {
        let (nodes, shard) = (Vec::from_iter(self.all_nodes()), &mut self.nodes[place]);
        let (Some(strangers), Some(host)) = (&mut self.strangers, &mut shard.host) else { return };
        let Some(run) = self.repair.run_of(shard.node) else { return };
        let secrets = strangers.secrets_of(shard.node);
        let member = &mut strangers.members[shard.node];
        if shard.shard == 0 {
            let own = host.links.own();
            let features = if strangers.is_upgraded { own.features } else { EARLIER_FEATURES };
            let hello = Hello { incarnation: run.incarnation, features, ..own };
            let identity = strangers.is_upgraded.then(|| {
                let absent =
                    if run.is_first { IdentityState::empty(GROUPS) } else { <_>::default() };
                let state = run.files.state().unwrap_or(absent);
                run.files.cluster = Some(state.encode());
                let settings = Settings::new(hello, strangers.rng.next().into(), nodes.clone())
                    .needs_all_founders(run.is_automatic)
                    // The simulated network needs only the node's ID.
                    .peer_addr(([127, 0, 0, 1], 1).into())
                    .checks_addresses(strangers.plant != Some(Plant::AddressNotChecked))
                    // An upgraded cluster makes a founder restart and join unless it has met it.
                    .has_initial_replicas(!strangers.began_earlier);
                let settings = run.files.apply(secrets, settings, strangers.identity_plant);
                let identity = ClusterIdentity::new(settings, state, run.history);
                identity.set_members(nodes);
                identity
            });
            member.process = Some(Process { hello, identity, secrets, started: self.now });
            member.connected.clear();
            member.cannot_store = false;
        }
        let Some(process) = &member.process else { return };
        let is_checking = strangers.plant != Some(Plant::CredentialsNotChecked);
        host.links.set_secrets(process.secrets);
        host.links.identify(&process.hello, process.identity.clone().filter(|_| is_checking));
    }

    /// Returns the run of a node of the cluster, unless it is down or paused.
    pub(super) fn member_process(&self, node: usize) -> Option<Process> {
        let is_awake = self.nodes[node].host.is_some() && self.nodes[node].paused_until <= self.now;
        self.strangers.as_ref()?.members[node].process.clone().filter(|_| is_awake)
    }

    /// Returns the process that answers at the address of `node`.
    pub(super) fn process_at(&self, node: NodeId) -> Option<Process> {
        let node = node.0 as usize - 1;
        let intruder = self.stranger_process(node).or_else(|| self.emptied_process(node));
        intruder.or_else(|| self.impostor_at(node)).or_else(|| self.member_process(node))
    }

    /// Reports the connections that `node` has gained or lost since the last call.
    fn report_connections(&mut self, node: usize, identity: &ClusterIdentity) {
        let Some(host) = &self.nodes[node].host else { return };
        let connected = self.all_nodes().into_iter().filter(|it| host.links.is_up(*it)).collect();
        let Some(strangers) = &mut self.strangers else { return };
        let member = &mut strangers.members[node];
        let former = std::mem::replace(&mut member.connected, connected);
        member.connected.difference(&former).for_each(|it| identity.set_connected(*it, true));
        if strangers.plant != Some(Plant::LostPeerNotPolled) {
            former.difference(&member.connected).for_each(|it| identity.set_connected(*it, false));
        }
    }

    /// Runs one step of each node's agent.
    pub(super) fn run_agents(&mut self) {
        for node in 0..self.plan.nodes {
            let Some(process) = self.member_process(node) else { continue };
            let (Some(identity), now) = (&process.identity, process.uptime(self.now)) else {
                continue;
            };
            self.report_connections(node, identity);
            if let Some(state) = identity.advance(now).filter(|_| !self.nodes[node].disk_full) {
                self.store_identity(node, state);
                if self.healed.is_none() && self.rng.one_in(20) {
                    self.kill(node, false);
                    continue;
                }
                identity.stored(state, now);
            }
            if !self.store_authenticated(node, identity) {
                continue;
            }
            for peer in identity.take_polls(now) {
                let to = peer.0 as usize - 1;
                let is_reachable = to == node || self.network.connects(node, to);
                let target = self.process_at(peer).filter(|_| is_reachable);
                identity.poll_ended(peer, target.and_then(|it| it.answer_poll(&process)).is_some());
            }
        }
    }

    fn store_identity(&mut self, node: usize, state: IdentityState) {
        let (text, name) = (state.encode(), node + 1);
        self.trace.note(self.now, &[73, node as u64, crate::hash(text.as_bytes())], || {
            format!("node {name} stores {state:?}")
        });
        let (Some(strangers), Some(run)) = (&mut self.strangers, self.repair.run_of(node)) else {
            return;
        };
        run.files.cluster = match strangers.plant {
            Some(Plant::UuidNotStored) => None,
            _ => Some(text),
        };
        strangers.uuids.extend(state.uuid());
        let is_foreign = state.uuid().is_some_and(|uuid| uuid & FOREIGN_UUID != 0);
        if is_foreign || state.needs_restart() {
            self.fail(format!("One UUID: node {name} has joined another cluster: {state:?}"));
        } else if strangers.uuids.len() > 1 && self.repair.counts.majorities == 0 {
            self.fail(format!("One UUID: node {name} has recorded a second UUID: {state:?}"));
        }
    }
}
