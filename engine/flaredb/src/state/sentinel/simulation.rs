//! A seeded simulation of the [`Election`], with delayed reports, cut links and restarts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use engine::NodeId;

use super::election::{Election, Observation, Report};
use crate::kv::hash;
use crate::plant::SentinelPlant as Plant;

const INTERVAL_MS: u64 = 250;
/// The polls after which a node without a majority notices that it is cut off.
const NOTICE_POLLS: u64 = 12;
/// The rounds of polls in which the nodes must agree, and for which a fault lasts at most.
const ROUNDS: u64 = 40;

#[derive(Default)]
struct Node {
    election: Election,
    polls_without_majority: u64,
    /// It runs a release that sends no reports.
    is_downgraded: bool,
}

struct World {
    seed: u64,
    nodes: BTreeMap<NodeId, Node>,
    /// The reports in flight from one node to another. A link that is cut has no entry.
    links: BTreeMap<(NodeId, NodeId), VecDeque<Report>>,
}

impl World {
    fn random(&mut self, bound: u64) -> u64 {
        self.seed = hash(self.seed, b"election");
        self.seed % bound
    }

    fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    fn random_node(&mut self) -> NodeId {
        NodeId(1 + self.random(self.nodes.len() as u64))
    }

    fn cut(&mut self, a: NodeId, b: NodeId) {
        self.links.retain(|link, _| ![(a, b), (b, a)].contains(link));
    }

    fn isolate(&mut self, node: NodeId) {
        self.ids().into_iter().for_each(|peer| self.cut(node, peer));
    }

    fn restart(&mut self, node: NodeId) {
        self.isolate(node);
        self.nodes.insert(node, Node::default());
    }

    fn heal(&mut self) {
        for (from, to) in self
            .ids()
            .iter()
            .flat_map(|a| self.ids().into_iter().map(|b| (*a, b)))
            .collect::<Vec<_>>()
        {
            if from != to && !self.links.contains_key(&(from, to)) {
                self.links.insert((from, to), VecDeque::new());
                self.nodes.get_mut(&from).unwrap().election.repeat_report();
            }
        }
    }

    fn poll(&mut self, own: NodeId) {
        let connected = self.links.keys().filter(|(from, _)| *from == own).map(|(_, to)| *to);
        let (connected, node_count) = (Vec::from_iter(connected), self.nodes.len());
        let node = self.nodes.get_mut(&own).unwrap();
        let has_majority = 2 * (connected.len() + 1) > node_count;
        node.polls_without_majority =
            if has_majority { 0 } else { node.polls_without_majority + 1 };
        let is_serving = node.polls_without_majority < NOTICE_POLLS;
        node.election.keep_reports_of(&connected);
        let eligible = [&connected[..], &[own]].concat();
        let seen = Observation { own, is_serving, node_count, connected, eligible };
        if let Some(report) = node.election.poll(&seen, INTERVAL_MS).filter(|_| !node.is_downgraded)
        {
            let links = self.links.iter_mut().filter(|((from, _), _)| *from == own);
            links.for_each(|(_, reports)| reports.push_back(report));
        }
    }

    /// Polls every node once per round. A link delivers after one poll in two.
    fn run(&mut self, rounds: u64) {
        for own in (0..rounds).flat_map(|_| self.ids()).collect::<Vec<_>>() {
            self.poll(own);
            for (from, to) in Vec::from_iter(self.links.keys().copied()) {
                if self.random(2) == 0 {
                    let election = &mut self.nodes.get_mut(&to).unwrap().election;
                    let reports = self.links.get_mut(&(from, to)).unwrap().drain(..);
                    reports.for_each(|report| election.receive(from, report));
                }
            }
        }
    }

    /// Returns the master on which all nodes but `excluded` agree, and its epoch.
    fn agreement(&self, excluded: Option<NodeId>) -> Result<(NodeId, u64), &'static str> {
        let nodes = self.nodes.iter().filter(|(id, _)| Some(**id) != excluded);
        let choices = nodes.map(|(_, node)| (node.election.master(), node.election.epoch()));
        match Vec::from_iter(BTreeSet::from_iter(choices))[..] {
            [(Some(master), epoch)] => Ok((master, epoch)),
            _ => Err("no agreement"),
        }
    }

    fn settle(&mut self) -> Result<(NodeId, u64), &'static str> {
        self.heal();
        self.run(ROUNDS);
        self.agreement(None)
    }

    /// Any faults at all, after which the nodes must agree again.
    fn disturb(&mut self) {
        for _ in 0..8 {
            let (a, b) = (self.random_node(), self.random_node());
            match self.random(4) {
                0 => self.restart(a),
                1 => self.isolate(a),
                2 => self.cut(a, b),
                _ => self.heal(),
            }
            let rounds = self.random(12);
            self.run(rounds);
        }
    }

    /// Downgrades all nodes but the master and one other, which must then replace the master.
    fn lose_master_after_downgrade(&mut self) -> Result<(), &'static str> {
        let (master, _) = self.settle()?;
        let mut others = self.ids().into_iter().filter(|node| *node != master);
        let survivor = others.next().unwrap();
        for node in others {
            self.restart(node);
            self.nodes.get_mut(&node).unwrap().is_downgraded = true;
            self.run(1);
            self.heal();
        }
        self.isolate(master);
        self.run(ROUNDS);
        let is_replaced = self.nodes[&survivor].election.master() == Some(survivor);
        is_replaced.then_some(()).ok_or("a lost master was kept")
    }

    /// A fault after which a majority still reaches the master.
    fn disturb_minority(&mut self, master: NodeId) {
        let other = NodeId(1 + master.0 % self.nodes.len() as u64);
        match self.random(3) {
            0 => self.restart(other),
            1 => self.isolate(other),
            _ => self.cut(other, master),
        }
        let rounds = self.random(ROUNDS);
        self.run(rounds);
    }
}

fn run(seed: u64) -> Result<(), &'static str> {
    let nodes = (1..=3 + seed % 3).map(|id| (NodeId(id), Node::default())).collect();
    let mut world = World { seed, nodes, links: BTreeMap::new() };
    for _ in 0..5 {
        world.disturb();
        let before = world.settle()?;
        world.disturb_minority(before.0);
        if world.settle()? != before {
            return Err("a healthy master was replaced");
        }
        world.isolate(before.0);
        world.run(ROUNDS);
        let after = world.agreement(Some(before.0))?;
        if after.0 == before.0 {
            return Err("a lost master was kept");
        } else if world.settle()? != after {
            return Err("a healthy master was replaced");
        }
    }
    world.lose_master_after_downgrade()
}

#[test]
fn the_nodes_agree_on_a_master_and_replace_only_a_lost_one() {
    for seed in test_support::settings::seeds(60) {
        assert_eq!(run(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn every_planted_bug_is_found() {
    for (plant, expected) in [
        (Plant::TieNotBroken, "no agreement"),
        (Plant::ReportNotRepeated, "no agreement"),
        (Plant::OneVoteSuffices, "a healthy master was replaced"),
        (Plant::StaleReportKept, "a lost master was kept"),
        (Plant::MinorityDoesNotWait, "a healthy master was replaced"),
    ] {
        engine::internal::plant_switch::set(Some(plant));
        assert!((0..200).any(|seed| run(seed) == Err(expected)), "{plant:?}");
    }
}
