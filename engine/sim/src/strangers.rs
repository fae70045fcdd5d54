//! The stranger scenario: a node of another cluster with the same cluster ID takes over the address
//! of a node that is down. That happens at any time, also before the first start. Half of the
//! clusters begin on a release without cluster UUIDs, and are later upgraded as a whole.
//!
//! Copies of the cluster's own nodes also come at any time, and so do emptied founders.
//!
//! Half of the clusters get a cluster secret and rotate it, while impostors without it come.
//!
//! Half of the runs also lose and repair disks. In the others, a majority founds the cluster.

mod agents;
mod copies;
mod emptied;
mod foreign;
mod impostors;
mod secrets;

use std::collections::BTreeSet;

use net::identity::IdentityPlant;
use net::identity::IdentityState;

pub(crate) use self::agents::IdentityFiles;
use self::agents::{FOREIGN_UUID, Member};
use self::copies::NodeCopy;
use self::emptied::Emptied;
use self::foreign::{Kind, Stranger};
use self::impostors::Impostor;
use self::secrets::Rollout;
use crate::bug::Bug;
use crate::cluster::Cluster;
use crate::faults::Plan;
use crate::plant::Plant;
use crate::queue::Event;
use crate::rng::Rng;
use crate::{NANOS_PER_MS, Scenario};

/// The invariants that this scenario adds.
pub(crate) const INVARIANTS: &[&str] = &[
    "Strangers Are Refused: No node that can check credentials connects to another cluster.",
    "One UUID: All nodes end with the same cluster UUID, which no stranger has and which never \
     changes.",
    "Copies Are Refused: No node accepts a second process of a peer that is not at its address.",
    "No Second Cluster: Copies and emptied founders do not found a cluster, which writes need.",
    "Impostors Are Refused: No node with a secret connects to a process that has a member's ID and \
     no secret, unless that process has the member's directory and address.",
    "No Way Back: A node that has connected to a peer with the secret never does so without it.",
    "Secrets Are Used: Two nodes that have secrets never connect in plaintext.",
    "Rollout Ends: In the end, all nodes are connected with the secret, and admit no plaintext.",
];

/// The time between the steps of the agents.
const TICK_MS: u64 = 20;

/// The statistics of the stranger scenario.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StrangerCounts {
    /// Strangers that took over an address.
    pub arrived: u64,
    /// Those that came before the cluster's first start.
    pub at_first_start: u64,
    /// Those that came before an upgraded cluster had a UUID on all nodes.
    pub during_upgrade: u64,
    /// Connections between a stranger and a node of the cluster.
    pub connections: u64,
    /// Second processes of a node, on a copied or an empty directory.
    pub copies: u64,
    /// Founders that started on an empty directory, and did not list the running nodes.
    pub emptied_founders: u64,
    /// Restarts that gave a node a cluster secret, changed it or left it out.
    pub secret_changes: u64,
    /// Connections in plaintext that a node with a secret has opened.
    pub plaintext_connections: u64,
    /// Processes without the secret that took the ID of a node that was down.
    pub impostors: u64,
}

/// A step of the stranger scenario.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StrangerEvent {
    /// The agents and the stranger take a step.
    Tick,
    Arrive,
    Leave,
    StartCopies,
    StopCopies,
    /// All nodes stop, and restart with the current release.
    Upgrade,
    /// A node restarts with other secrets.
    ChangeSecrets,
}

/// The state of the stranger scenario.
pub(crate) struct Strangers {
    plant: Option<Plant>,
    identity_plant: Option<IdentityPlant>,
    /// The cluster was founded by the earlier release.
    began_earlier: bool,
    /// It runs the current release.
    is_upgraded: bool,
    rng: Rng,
    members: Vec<Member>,
    stranger: Option<Stranger>,
    copies: Vec<NodeCopy>,
    emptied: Option<Emptied>,
    /// `None` if the cluster never has a secret.
    rollout: Option<Rollout>,
    impostor: Option<Impostor>,
    /// The connections of all strangers so far.
    foreign_conns: BTreeSet<u64>,
    /// Every UUID that a node of the cluster has recorded.
    uuids: BTreeSet<u128>,
    pub(crate) counts: StrangerCounts,
}

impl Strangers {
    /// Returns the state for `scenario`, if it includes strangers.
    pub(crate) fn new(scenario: Scenario, plan: &Plan, rng: &mut Rng) -> Option<Self> {
        scenario.strangers.then(|| {
            let is_upgraded = rng.one_in(2);
            Self {
                plant: scenario.plant(),
                identity_plant: scenario.bug.and_then(Bug::in_identity),
                began_earlier: !is_upgraded,
                is_upgraded,
                rng: Rng::new(rng.next()),
                members: (0..plan.nodes).map(|_| Member::default()).collect(),
                stranger: None,
                copies: Vec::new(),
                emptied: None,
                rollout: rng.one_in(2).then(|| Rollout::new(plan.nodes, rng)),
                impostor: None,
                foreign_conns: BTreeSet::new(),
                uuids: BTreeSet::new(),
                counts: StrangerCounts::default(),
            }
        })
    }
}

impl Cluster {
    /// Call it before the nodes start.
    pub(crate) fn start_strangers(&mut self) {
        let Some(strangers) = &mut self.strangers else { return };
        let rng = &mut strangers.rng;
        let mut events = vec![(0, StrangerEvent::Tick)];
        events.push((rng.between(0, 2000), StrangerEvent::StartCopies));
        events.push((rng.between(500, 12_000), StrangerEvent::Upgrade));
        events.push((rng.between(1000, 5000), StrangerEvent::ChangeSecrets));
        match rng.one_in(2) {
            true => self.stranger_event(StrangerEvent::Arrive),
            false => events.push((rng.between(0, 3000), StrangerEvent::Arrive)),
        }
        events.into_iter().for_each(|(ms, event)| self.stranger_after(ms, event));
    }

    fn stranger_after(&mut self, ms: u64, event: StrangerEvent) {
        self.queue.push(self.now + ms * NANOS_PER_MS, Event::Stranger(event));
    }

    pub(crate) fn stranger_event(&mut self, event: StrangerEvent) {
        match event {
            StrangerEvent::Tick => {
                self.run_emptied();
                self.run_copies();
                self.run_agents();
                self.run_stranger();
                self.run_impostor();
                self.stranger_after(TICK_MS, event);
            }
            StrangerEvent::StartCopies => {
                self.start_copies();
                let stay = self.rng.between(100, 5000);
                self.stranger_after(stay, StrangerEvent::StopCopies);
            }
            // Copies also come after the faults have ended, because the cluster must not need them
            // to stop.
            StrangerEvent::StopCopies => {
                self.strangers.iter_mut().for_each(|strangers| strangers.copies.clear());
                let pause = self.rng.between(100, 5000);
                self.stranger_after(pause, StrangerEvent::StartCopies);
            }
            _ if self.healed.is_some() => {}
            StrangerEvent::Arrive => self.admit_stranger(),
            StrangerEvent::Leave => {
                self.dismiss_stranger();
                self.restore_founders();
                self.dismiss_impostor();
                let pause = self.rng.between(100, 4000);
                self.stranger_after(pause, StrangerEvent::Arrive);
            }
            StrangerEvent::Upgrade => self.upgrade(),
            StrangerEvent::ChangeSecrets => {
                self.change_secrets();
                let pause = self.rng.between(100, 2500);
                self.stranger_after(pause, event);
            }
        }
    }

    fn admit_stranger(&mut self) {
        if self.rng.one_in(3) && self.empty_founders() || self.admit_impostor() {
            let stay = self.rng.between(500, 3000);
            return self.stranger_after(stay, StrangerEvent::Leave);
        }
        let node = self.rng.index(self.plan.nodes);
        self.kill(node, false);
        // An empty node cannot tell its cluster from one that had the same addresses.
        let may_share_addresses = !self.repair.loses_disks() && self.is_witnessed();
        let Some(strangers) = &mut self.strangers else { return };
        let lacks_uuid = strangers.members.iter().any(|member| member.uuid().is_none());
        // Two nodes of the earlier release know each other only by the cluster ID.
        let kinds = if strangers.is_upgraded { &Kind::ALL[..] } else { &Kind::ALL[1..] };
        let kind = kinds[strangers.rng.index(kinds.len())];
        let shares_addresses =
            may_share_addresses && kind != Kind::Founding && strangers.rng.one_in(2);
        let is_checking = strangers.plant != Some(Plant::CredentialsNotChecked);
        let settings = (kind, shares_addresses, is_checking);
        strangers.stranger =
            Some(Stranger::new(node, settings, &self.plan, self.now, &mut strangers.rng));
        strangers.counts.arrived += 1;
        strangers.counts.at_first_start += u64::from(self.now == 0);
        strangers.counts.during_upgrade += u64::from(strangers.began_earlier && lacks_uuid);
        let stay = strangers.rng.between(100, 7000);
        self.trace.note(self.now, &[70, node as u64, kind as u64], || {
            format!("FAULT a stranger takes the address of node {}: {settings:?}", node + 1)
        });
        self.stranger_after(stay, StrangerEvent::Leave);
    }

    fn dismiss_stranger(&mut self) {
        let Some(stranger) = self.strangers.as_mut().and_then(|it| it.stranger.take()) else {
            return;
        };
        let node = stranger.node();
        self.trace.note(self.now, &[71], || "the stranger leaves".to_owned());
        for (conn, side) in stranger.connections() {
            self.network.close(self.now, conn, side, false, &mut self.queue);
        }
        self.queue.push(self.now + NANOS_PER_MS, Event::Start { node });
    }

    /// Whether a stranger has the address of the node at `place`, which then stays down.
    pub(crate) fn is_occupied(&self, place: usize) -> bool {
        let stranger = self.strangers.as_ref().and_then(|it| it.stranger.as_ref());
        stranger.is_some_and(|stranger| stranger.node() == place % self.plan.nodes)
    }

    /// Sends the stranger away, and completes the upgrade.
    pub(crate) fn heal_strangers(&mut self) {
        self.dismiss_stranger();
        self.restore_founders();
        self.dismiss_impostor();
        self.upgrade();
        self.complete_rollout();
    }

    /// Checks a connection that `node` has just established.
    pub(crate) fn check_connection(&mut self, node: usize, conn: u64) {
        let Some(strangers) = &self.strangers else { return };
        if strangers.foreign_conns.contains(&conn) && strangers.is_upgraded {
            self.fail(format!("Strangers Are Refused: node {} connected to a stranger", node + 1));
        }
    }

    /// Checks a state that `who`, which is no node of the cluster, has stored.
    fn check_not_founded(&mut self, who: &str, state: IdentityState) {
        let is_known = |uuid| self.strangers.as_ref().is_some_and(|it| it.uuids.contains(&uuid));
        if state.uuid().is_some_and(|uuid| !is_known(uuid) && uuid & FOREIGN_UUID == 0) {
            self.fail(format!("No Second Cluster: {who} has recorded a new UUID: {state:?}"));
        }
    }

    /// Returns the nodes that have ended without the cluster's UUID.
    pub(crate) fn without_uuid(&self) -> Vec<String> {
        // Without a majority of its disks, a cluster may be founded again.
        let strangers = self.strangers.iter().filter(|_| self.repair.counts.majorities == 0);
        let members = strangers.flat_map(|strangers| strangers.members.iter().enumerate());
        let lacking = members.filter(|(_, member)| member.uuid().is_none());
        lacking.map(|(node, _)| format!("One UUID: node {} has no UUID", node + 1)).collect()
    }
}
