//! Runs replicators against a model of the home group, with lost and reordered messages, lost
//! outcomes, late updates, full and hung disks, blocked cores, partitions, restarts and
//! wiped nodes.

use engine::GroupId;
use engine::internal::plant_switch;

use super::batch::TIMEOUT_MS;
use super::*;
use crate::kv::hash;

const NODES: usize = 3;
const STEP_MS: u64 = 5;

#[derive(Default)]
struct Io {
    enforced: Option<(Table, Standing)>,
    disk: Stored,
    is_full: bool,
    is_hung: bool,
    /// It exchanges no reports, but stays connected and can read the table.
    is_blocked: bool,
    /// The write in flight.
    write: Option<Stored>,
    is_cut_off: bool,
    /// The changes acknowledged while it was cut off, each with its standing at that time.
    missed: Vec<(u64, Standing)>,
    outbox: Vec<(NodeId, Report)>,
    request: Option<Option<Update>>,
}

impl Effects for Io {
    fn enforce(&mut self, table: &Table, standing: Standing) {
        self.enforced = Some((table.clone(), standing));
    }

    fn store(&mut self, stored: &Stored) {
        assert!(self.write.replace(stored.clone()).is_none());
    }

    fn send(&mut self, to: NodeId, report: &Report) {
        self.outbox.push((to, report.clone()));
    }

    fn request(&mut self, update: Option<&Update>) {
        assert!(self.request.replace(update.cloned()).is_none());
    }
}

struct Node {
    /// `None` while it is down.
    replicator: Option<Replicator>,
    io: Io,
    /// The changes that were acknowledged before it started.
    required: Vec<u64>,
}

#[derive(Default)]
struct World {
    random: u64,
    now_ms: u64,
    nodes: Vec<Node>,
    connections: u64,
    messages: Vec<(usize, usize, Report)>,
    home: Table,
    /// Updates with an unknown outcome that may still be applied.
    late: Vec<Update>,
    /// The node, the ID and the time of each change without a result.
    open: Vec<(usize, u64, u64, Arc<Proposal>)>,
    acknowledged: Vec<u64>,
    refused: Vec<u64>,
}

/// How often a table has a change, each of which appends a selector to its own user.
fn count(table: &Table, change: u64) -> usize {
    let row = table.rows.get(&change.to_le_bytes()[..]);
    row.map_or(0, |row| row.rules.iter().filter(|byte| **byte == b'(').count())
}

impl World {
    fn below(&mut self, bound: usize) -> usize {
        self.random = hash(self.random, b"step");
        self.random as usize % bound
    }

    fn cluster(&self, node: usize) -> Cluster {
        let peers = (0..NODES).filter(|peer| *peer != node);
        let up = peers.clone().filter(|peer| self.nodes[*peer].replicator.is_some());
        let up = up.filter(|peer| [node, *peer].iter().all(|it| !self.nodes[*it].io.is_cut_off));
        let id = |peer| NodeId(peer as u64);
        let (peers, connected) = (peers.map(id).collect(), up.map(id).collect());
        // Only node 0 has a replica.
        let applied = if node == 0 { self.home.version() } else { Version::default() };
        let connections = self.connections;
        let (has_home, may_block) = (true, node == NODES - 1);
        Cluster {
            peers,
            connected,
            connections,
            applied,
            has_home,
            may_block,
            ..Cluster::default()
        }
    }

    fn start(&mut self, node: usize) {
        let (Node { replicator, io, required }, id) = (&mut self.nodes[node], NodeId(node as u64));
        *replicator = Some(Replicator::new((id, self.now_ms << 20), io.disk.clone(), None));
        (io.enforced, io.request, *required) = (None, None, self.acknowledged.clone());
        (io.write, io.missed) = (None, Vec::new());
        self.connections += 1;
    }

    fn set_cut_off(&mut self, node: usize, is_cut_off: bool) {
        if std::mem::replace(&mut self.nodes[node].io.is_cut_off, is_cut_off) != is_cut_off {
            self.messages.retain(|(from, to, _)| *from != node && *to != node);
            self.connections += u64::from(!is_cut_off);
        }
    }

    fn inject_fault(&mut self, node: usize) {
        let is_any_new = self.nodes.iter().any(|it| it.io.disk.phase == Phase::Unknown);
        match (self.below(400), self.nodes[node].replicator.is_some()) {
            (0..=3, false) => self.start(node),
            (fault @ 0..=2, true) => {
                self.nodes[node].replicator = None;
                self.messages.retain(|(from, to, _)| *from != node && *to != node);
                self.open.retain(|(origin, ..)| *origin != node);
                if fault == 0 && !is_any_new {
                    self.nodes[node].io.disk = Stored::default();
                }
            }
            (4, _) => self.nodes[node].io.is_full = self.below(3) == 0,
            (21..=22, _) => self.nodes[node].io.is_hung = self.below(3) == 0,
            (fault @ 23..=27, _) => self.set_cut_off(node, fault == 23),
            (5..=20, true) => self.propose(node),
            _ => {}
        }
    }

    fn propose(&mut self, node: usize) {
        let id = self.now_ms;
        let change = Change::Set { name: id.to_le_bytes().into(), rules: vec!["()".into()] };
        let proposal = Proposal::new(change, ConnectionWaker::default());
        self.nodes[node].replicator.iter_mut().for_each(|it| it.propose(proposal.clone()));
        self.open.push((node, id, self.now_ms, proposal));
    }

    /// Makes a change while the last node is blocked.
    fn change_while_blocked(&mut self) -> Result<(), &'static str> {
        self.nodes[NODES - 1].io.is_blocked = true;
        self.propose(0);
        while !self.open.is_empty() {
            self.step(false)?;
        }
        let io = &mut self.nodes[NODES - 1].io;
        io.is_blocked = false;
        match &io.enforced {
            Some((table, Standing::Confirmed(_))) if *table != self.home => {
                Err("a blocked node serves without an acknowledged change")
            }
            _ => Ok(()),
        }
    }

    fn perform(&mut self, request: Option<Update>, is_faulty: bool) -> Outcome {
        match (request, is_faulty && self.below(4) == 0) {
            (None, false) => return Outcome::Table(self.home.clone()),
            (None, true) => return Outcome::Failed("no leader".into()),
            (Some(update), false) => self.home.apply(update, GroupId(1)),
            (Some(update), true) => self.late.push(update),
        }
        Outcome::Sent
    }

    fn step(&mut self, is_faulty: bool) -> Result<(), &'static str> {
        self.now_ms += STEP_MS;
        let node = self.below(NODES);
        if is_faulty {
            self.inject_fault(node);
        }
        if !self.late.is_empty() && self.below(20) == 0 {
            self.home.apply(self.late.remove(0), GroupId(1));
        }
        let cluster = self.cluster(node);
        let Some(mut replicator) = self.nodes[node].replicator.take() else { return Ok(()) };
        for (from, to, report) in std::mem::take(&mut self.messages) {
            let is_held = [from, to].iter().any(|it| self.nodes[*it].io.is_blocked);
            match (to == node && !is_held).then(|| self.below(12)) {
                Some(0) if is_faulty => {}
                Some(0..8) => replicator.receive(NodeId(from as u64), report),
                _ => self.messages.push((from, to, report)),
            }
        }
        let (is_written, io) = (self.below(2) == 0, &mut self.nodes[node].io);
        if let Some(stored) = io.write.take_if(|_| is_written && !io.is_hung) {
            if !io.is_full {
                io.disk = stored;
            }
            replicator.stored(!io.is_full, self.now_ms);
        }
        if let Some(request) = io.request.take_if(|_| !io.is_cut_off) {
            replicator.outcome(self.perform(request, is_faulty), &cluster, self.now_ms);
        }
        replicator.poll(&cluster, self.now_ms, &mut self.nodes[node].io);
        self.nodes[node].replicator = Some(replicator);
        let Io { disk, outbox, .. } = &self.nodes[node].io;
        let stored = (disk.phase, disk.table.version());
        if outbox.iter().any(|(_, it)| it.is_stored && (it.phase, it.version) != stored) {
            return Err("a node reports a state as stored that is not on its disk");
        }
        let sent =
            self.nodes[node].io.outbox.drain(..).filter(|it| cluster.connected.contains(&it.0));
        self.messages.extend(sent.map(|(to, report)| (node, to.0 as usize, report)));
        self.check(node)
    }

    fn check(&mut self, node: usize) -> Result<(), &'static str> {
        let Node { io, required, .. } = &mut self.nodes[node];
        if let Some((table, standing @ Standing::Confirmed(_))) = &io.enforced {
            if io.missed.iter().any(|(change, then)| count(table, *change) > 0 && then == standing)
            {
                return Err("a node keeps the logins from the time when it lacked a change");
            }
            if required.drain(..).any(|change| count(table, change) == 0) {
                return Err("a node serves without a change that preceded its start");
            }
        }
        for (origin, id, since_ms, proposal) in std::mem::take(&mut self.open) {
            let lacks = |it: &Node| {
                it.replicator.is_some()
                    && it.io.enforced.as_ref().is_none_or(|it| count(&it.0, id) == 0)
            };
            match proposal.result() {
                None => self.open.push((origin, id, since_ms, proposal)),
                Some(Ok(_)) if count(&self.home, id) != 1 => {
                    return Err("a change is not applied once");
                }
                Some(Ok(_)) => {
                    // A node that has restarted since its report is unconfirmed.
                    let is_serving =
                        |it: &&Node| matches!(it.io.enforced, Some((_, Standing::Confirmed(_))));
                    let connected =
                        self.cluster(origin).connected.into_iter().map(|it| it.0 as usize);
                    let connected = connected.chain([origin]).map(|it| &self.nodes[it]);
                    if self.now_ms < since_ms + TIMEOUT_MS
                        && connected.filter(is_serving).any(lacks)
                    {
                        return Err("a connected node does not enforce an acknowledged change");
                    }
                    for Node { io, .. } in
                        self.nodes.iter_mut().filter(|it| it.io.is_cut_off && lacks(it))
                    {
                        io.missed.extend(io.enforced.as_ref().map(|it| (id, it.1)));
                    }
                    self.acknowledged.push(id);
                }
                Some(Err(text)) => {
                    self.refused.extend(text.starts_with("CLUSTERDOWN").then_some(id))
                }
            }
        }
        Ok(())
    }
}

/// Returns the number of acknowledged changes.
fn run(seed: u64) -> Result<usize, &'static str> {
    let node = |_| Node { replicator: None, io: Io::default(), required: Vec::new() };
    let mut world =
        World { random: seed, nodes: (0..NODES).map(node).collect(), ..World::default() };
    (0..NODES).for_each(|node| world.start(node));
    (0..800).try_for_each(|_| world.step(true))?;
    for node in 0..NODES {
        world.set_cut_off(node, false);
        world.nodes[node].io.is_full = false;
        // One disk may hang for ever. Only the first change needs it.
        world.nodes[node].io.is_hung = node as u64 == seed % 6 && world.home.version().is_set();
        if world.nodes[node].replicator.is_none() {
            world.start(node);
        }
    }
    (0..600).try_for_each(|_| world.step(false))?;
    if seed.is_multiple_of(4) {
        world.change_while_blocked()?;
        (0..600).try_for_each(|_| world.step(false))?;
    }
    let World { home, nodes, open, acknowledged, refused, .. } = &world;
    let is_current =
        |it: &Node| matches!(&it.io.enforced, Some((own, Standing::Confirmed(_))) if own == home);
    if !open.is_empty() || !nodes.iter().all(is_current) {
        return Err("the nodes do not converge");
    } else if acknowledged.iter().any(|id| count(home, *id) != 1) {
        return Err("a change is not applied once");
    } else if refused.iter().any(|id| count(home, *id) != 0) {
        return Err("a refused change is applied");
    }
    Ok(acknowledged.len())
}

const SEEDS: std::ops::Range<u64> = 0..60;

#[test]
fn changes_are_applied_once_and_every_node_enforces_them() {
    let counts = SEEDS.map(|seed| run(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}")));
    assert!(counts.sum::<usize>() > 500);
}

#[test]
fn planted_bugs_are_detected() {
    for (plant, expected) in [
        (UserPlant::StoredTableTrusted, "preceded its start"),
        (UserPlant::FirstChangeUnannounced, "preceded its start"),
        (UserPlant::ResentWithNewId, "not applied once"),
        (UserPlant::PeersNotAwaited, "does not enforce"),
        (UserPlant::EnforcementAwaitsDisk, "does not enforce"),
        (UserPlant::EarlierWriteCounted, "not on its disk"),
        (UserPlant::CutOffLoginsKept, "keeps the logins"),
        (UserPlant::BlockedCoreIgnored, "a blocked node serves"),
    ] {
        plant_switch::set(Some(plant));
        let mut errors = SEEDS.filter_map(|seed| run(seed).err());
        assert!(errors.any(|error| error.contains(expected)), "{plant:?}");
    }
}

#[test]
fn joining_nodes_do_not_confirm_each_other_and_a_sole_member_confirms_itself() {
    for (peers, is_outside, is_confirmed) in [(&[1, 2][..], true, false), (&[], false, true)] {
        let mut replicator = Replicator::new((NodeId(0), 0), Stored::default(), None);
        let peers = Vec::from_iter(peers.iter().copied().map(NodeId));
        peers.last().into_iter().for_each(|peer| replicator.receive(*peer, Report::default()));
        replicator.poll(
            &Cluster { peers, is_outside, ..Cluster::default() },
            0,
            &mut Io::default(),
        );
        assert_eq!(matches!(replicator.current().1, Standing::Confirmed(_)), is_confirmed);
    }
}

#[test]
fn a_change_without_effect_awaits_no_reports_before_the_first_user() {
    let (peers, io) = (vec![NodeId(1), NodeId(2)], &mut Io::default());
    let cluster = Cluster { connected: peers.clone(), peers, has_home: true, ..Cluster::default() };
    let stored = Stored { phase: Phase::NoUsers, ..Stored::default() };
    let mut replicator = Replicator::new((NodeId(0), 0), stored, None);
    let change = Change::Delete(vec![b"nobody".to_vec()]);
    let proposal = Proposal::new(change, ConnectionWaker::default());
    replicator.propose(Arc::clone(&proposal));
    replicator.poll(&cluster, 0, io);
    replicator.outcome(Outcome::Table(Table::default()), &cluster, 0);
    replicator.poll(&cluster, 0, io);
    assert_eq!(proposal.result(), Some(&Ok(Some(0))));
}
