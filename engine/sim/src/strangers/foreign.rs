//! A node of another cluster. It runs the real handshake and agent, and has no replicas.

use std::sync::Arc;
use std::time::Duration;

use engine::internal::bare::{IncarnationHistory, Incarnations};
use net::Hello;
use net::identity::{ClusterIdentity, ENGINE_FEATURES, History, IdentityState, Settings};
use raft_core::NodeId;

use super::agents::{EARLIER_FEATURES, FOREIGN_UUID, GROUPS, Process};
use crate::Nanos;
use crate::boot::CLUSTER;
use crate::cluster::Cluster;
use crate::faults::Plan;
use crate::links::{PeerLinks, Secrets, Wire};
use crate::network::Side;
use crate::node::Input;
use crate::rng::Rng;

/// The state of the stranger's own cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// It runs a release without cluster UUIDs, which is below the floor of the handshake.
    Earlier,
    /// It is being upgraded, and has no UUID yet.
    Upgrading,
    /// It is starting for the first time.
    Founding,
    Running,
}

impl Kind {
    pub(super) const ALL: [Self; 4] =
        [Self::Earlier, Self::Upgrading, Self::Founding, Self::Running];
}

pub(super) struct Stranger {
    node: usize,
    process: Process,
    /// Its cluster had the addresses of this one, so it also dials them.
    shares_addresses: bool,
    /// By shard.
    links: Vec<PeerLinks>,
}

/// Returns a history with a run of each of `peers`, which may be before or after `now`.
pub(super) fn foreign_history(
    own: u64,
    peers: &[NodeId],
    now: Nanos,
    rng: &mut Rng,
) -> Arc<dyn History> {
    let mut text = format!("founding false\nfloor 0\nown {own}\n");
    for peer in peers {
        text += &format!("peer {peer} {}\n", rng.between(2, 2 * now + 1000));
    }
    text += &format!("crc32c {:08x}\n", crc32c::crc32c(text.as_bytes()));
    let history = IncarnationHistory::decode(text.as_bytes()).unwrap_or_default();
    Arc::new(Incarnations::new(own, (history, true), 1, drop))
}

/// Returns the state of a node whose cluster has chosen the UUID that `settings` propose.
fn decided(own: NodeId, settings: Settings, history: Arc<dyn History>) -> IdentityState {
    let alone = ClusterIdentity::new(settings, IdentityState::empty(GROUPS).with_data(), history);
    alone.set_members([own]);
    alone.advance(Duration::ZERO).unwrap_or_default()
}

impl Stranger {
    pub(super) fn new(
        node: usize,
        (kind, shares_addresses, is_checking): (Kind, bool, bool),
        plan: &Plan,
        now: Nanos,
        rng: &mut Rng,
    ) -> Self {
        let (own, incarnation) = (NodeId(node as u64 + 1), now + 2);
        let nodes = Vec::from_iter((1..=plan.nodes as u64).map(NodeId));
        let hello = Hello {
            incarnation,
            shards: plan.shards_of(node) as u32,
            features: if kind == Kind::Earlier { EARLIER_FEATURES } else { ENGINE_FEATURES },
            ..Hello::inquiry(CLUSTER, own)
        };
        let met = if kind == Kind::Founding { &[] } else { &nodes[..] };
        let history = foreign_history(incarnation, met, now, rng);
        let settings = Settings::new(hello, FOREIGN_UUID | u128::from(rng.next()), nodes.clone());
        let state = match kind {
            Kind::Earlier => None,
            Kind::Upgrading => Some(IdentityState::default()),
            Kind::Founding => Some(IdentityState::empty(GROUPS)),
            Kind::Running => Some(decided(own, settings.clone(), Arc::clone(&history))),
        };
        let identity =
            state.map(|state| ClusterIdentity::new(settings, state, Arc::clone(&history)));
        identity.iter().for_each(|identity| identity.set_members(nodes.clone()));
        let links = (0..hello.shards).map(|shard| {
            let mut links = PeerLinks::new(Hello { shard, ..hello }, plan.nodes, now);
            links.identify(&hello, identity.clone().filter(|_| is_checking));
            links
        });
        let links = links.collect();
        let process = Process { hello, identity, secrets: Secrets::NONE, started: now };
        Self { node, process, shares_addresses, links }
    }

    pub(super) fn node(&self) -> usize {
        self.node
    }

    pub(super) fn connections(&self) -> Vec<(u64, Side)> {
        self.links.iter().flat_map(PeerLinks::connections).collect()
    }
}

impl Cluster {
    /// Returns the stranger at the address of `node`.
    pub(super) fn stranger_process(&self, node: usize) -> Option<Process> {
        let stranger = self.strangers.as_ref()?.stranger.as_ref()?;
        (stranger.node == node).then(|| stranger.process.clone())
    }

    /// Runs one step of the stranger. The rest of its cluster is out of reach.
    pub(super) fn run_stranger(&mut self) {
        let Some(stranger) = self.strangers.as_mut().and_then(|it| it.stranger.as_mut()) else {
            return;
        };
        let wire = &mut Wire { now: self.now, network: &mut self.network, queue: &mut self.queue };
        for links in stranger.links.iter_mut().filter(|_| stranger.shares_addresses) {
            links.advance_to(self.now, wire);
        }
        let (node, process, dials) =
            (stranger.node, stranger.process.clone(), stranger.shares_addresses);
        let (Some(identity), now) = (&process.identity, process.uptime(self.now)) else { return };
        if let Some(state) = identity.advance(now) {
            identity.stored(state, now);
            if state.uuid().is_some() {
                self.fail(format!("One UUID: a stranger has recorded a UUID: {state:?}"));
            }
        }
        for peer in identity.take_polls(now) {
            let to = peer.0 as usize - 1;
            let target =
                self.member_process(to).filter(|_| dials && self.network.connects(node, to));
            identity.poll_ended(peer, target.and_then(|it| it.answer_poll(&process)).is_some());
        }
    }

    /// Passes an event of a connection to the stranger at `place`.
    pub(crate) fn give_stranger(&mut self, place: usize, input: Input) {
        let Some(strangers) = &mut self.strangers else { return };
        let Some(stranger) = &mut strangers.stranger else { return };
        let Some(links) = stranger.links.get_mut(place / self.plan.nodes) else { return };
        let wire = &mut Wire { now: self.now, network: &mut self.network, queue: &mut self.queue };
        let (conn, established) = match input {
            Input::Accepted { conn } => {
                links.accepted(conn);
                (conn, None)
            }
            Input::Connected { conn } => {
                links.connected(conn, self.now, wire);
                (conn, None)
            }
            Input::Bytes { conn, bytes } => (conn, links.received(conn, &bytes, self.now, wire)),
            Input::Closed { conn } => {
                links.closed(conn, self.now);
                return;
            }
            _ => return,
        };
        strangers.counts.connections += u64::from(strangers.foreign_conns.insert(conn));
        let Some((peer, true)) = established else { return };
        if stranger.process.identity.is_some() {
            self.fail(format!(
                "Strangers Are Refused: a stranger connected to node {}",
                peer.node()
            ));
        }
    }
}
