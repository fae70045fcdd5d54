//! Injects one fault after another: first those that a test plans, then random ones.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use test_support::process::resident_bytes;

use super::Rng;
use crate::support::cluster::Cluster;

/// The kinds of fault. A pause may outlast an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    Kill,
    Pause,
    KillTwo,
    PauseTwo,
    KillPaused,
    KillDuringPause,
    KillAll,
    /// One node is partitioned from its peers, but not from clients.
    Isolate,
    /// One node loses all inbound peer traffic.
    Deafen,
    /// One node loses all outbound peer traffic.
    Mute,
    /// The link between two nodes is cut. Both still reach the third.
    Bridge,
    /// One node is isolated and another is killed, so there is no quorum.
    KillDuringIsolation,
    /// The disks of one, two or all nodes are full.
    Fill,
    FillTwo,
    FillAll,
    KillFull,
}

const CRASHES: [Fault; 10] = [
    Fault::Kill,
    Fault::Kill,
    Fault::Pause,
    Fault::Pause,
    Fault::Pause,
    Fault::KillTwo,
    Fault::PauseTwo,
    Fault::KillPaused,
    Fault::KillDuringPause,
    Fault::KillAll,
];

const PARTITIONS: [Fault; 8] = [
    Fault::Isolate,
    Fault::Isolate,
    Fault::Isolate,
    Fault::Deafen,
    Fault::Mute,
    Fault::Bridge,
    Fault::Bridge,
    Fault::KillDuringIsolation,
];

const FULL_DISKS: [Fault; 4] = [Fault::Fill, Fault::FillTwo, Fault::FillAll, Fault::KillFull];

const KILLS: [Fault; 4] = [Fault::Kill, Fault::Kill, Fault::KillTwo, Fault::KillAll];

const PAUSES: [Fault; 5] =
    [Fault::Pause, Fault::Pause, Fault::PauseTwo, Fault::KillPaused, Fault::KillDuringPause];

/// The fault injector.
pub(crate) struct Nemesis {
    rng: Rng,
    began: Instant,
    plan: &'static [Fault],
    done: BTreeMap<Fault, u64>,
    resident: u64,
}

impl Nemesis {
    /// A planned fault hits the busiest leader, and a planned pause or partition outlasts an
    /// election. If it needs hosts or disks that the cluster lacks, a random one replaces it.
    pub(crate) fn new(seed: u64, began: Instant, plan: &'static [Fault]) -> Self {
        Self { rng: Rng::new(seed, 0), began, plan, done: BTreeMap::new(), resident: 0 }
    }

    /// Returns the count of each injected fault.
    pub(crate) fn summary(&self) -> String {
        format!("{:?}", self.done)
    }

    /// Returns the highest resident memory seen on any node, in bytes.
    pub(crate) fn resident(&self) -> u64 {
        self.resident
    }

    /// Injects and undoes one fault. Afterwards every node runs, but may not be ready.
    pub(crate) fn strike(&mut self, cluster: &mut Cluster) {
        let mut kinds = vec![&CRASHES[..]];
        kinds.extend(cluster.hosts.is_some().then_some(&PARTITIONS[..]));
        kinds.extend(cluster.disks.is_some().then_some(&FULL_DISKS[..]));
        self.inject(cluster, &kinds);
        if self.rng.below(2) == 0 {
            cluster.wait_until_ready();
            self.log("ready");
        }
        self.wait(0, 1500);
    }

    /// Injects and undoes a kill, a pause or a partition.
    pub(crate) fn strike_in_rotation(&mut self, cluster: &mut Cluster) {
        let mut kinds = vec![&KILLS[..], &PAUSES[..]];
        kinds.extend(cluster.hosts.is_some().then_some(&PARTITIONS[..]));
        self.inject(cluster, &kinds);
    }

    /// The kinds rotate, so that even a short run has each of them.
    fn inject(&mut self, cluster: &mut Cluster, kinds: &[&[Fault]]) {
        let injected: u64 = self.done.values().sum();
        let is_possible = |fault: &&Fault| kinds.iter().any(|kind| kind.contains(fault));
        let random = *self.rng.pick(kinds[injected as usize % kinds.len()]);
        let fault = self.plan.first().filter(is_possible).map_or(random, |planned| *planned);
        *self.done.entry(fault).or_default() += 1;
        let first = self.victim(cluster);
        let second = (first + self.rng.below(2) as usize) % 3 + 1;
        self.log(&format!("{fault:?}: node {first} (then {second})"));
        match fault {
            Fault::Kill => self.kill(cluster, &[first]),
            Fault::KillTwo => self.kill(cluster, &[first, second]),
            Fault::KillAll => self.kill(cluster, &[1, 2, 3]),
            Fault::Pause => self.pause(cluster, &[first], &[]),
            Fault::PauseTwo => self.pause(cluster, &[first, second], &[]),
            Fault::KillPaused => self.pause(cluster, &[first], &[first]),
            Fault::KillDuringPause => self.pause(cluster, &[first], &[second]),
            Fault::Fill => self.fill(cluster, &[first], &[]),
            Fault::FillTwo => self.fill(cluster, &[first, second], &[]),
            Fault::FillAll => self.fill(cluster, &[1, 2, 3], &[]),
            Fault::KillFull => self.fill(cluster, &[first], &[first]),
            _ => self.partition(cluster, fault, first, second),
        }
        self.plan = self.plan.get(1..).unwrap_or_default();
        self.log("undone");
        self.sample_memory(cluster);
    }

    fn kill(&mut self, cluster: &mut Cluster, nodes: &[usize]) {
        for &node in nodes {
            cluster.kill(node);
        }
        for &node in nodes {
            self.wait(0, 2500 / nodes.len() as u64);
            cluster.start_node(node);
        }
    }

    /// Pauses `nodes`. The `killed` nodes are killed halfway, and restarted at the end.
    fn pause(&mut self, cluster: &mut Cluster, nodes: &[usize], killed: &[usize]) {
        for &node in nodes {
            cluster.process(node).pause();
        }
        let (from, to) = self.half_duration(150, [450, 1000, 2000]);
        self.wait(from, to);
        for &node in killed {
            cluster.kill(node);
        }
        self.wait(from, to);
        for &node in nodes.iter().filter(|node| !killed.contains(node)) {
            cluster.process(node).resume();
        }
        for &node in killed {
            cluster.start_node(node);
        }
    }

    /// Cuts links between nodes, and heals them later.
    fn partition(&mut self, cluster: &mut Cluster, fault: Fault, first: usize, second: usize) {
        let third = 6 - first - second;
        let cuts = match fault {
            Fault::Deafen => vec![(second, first), (third, first)],
            Fault::Mute => vec![(first, second), (first, third)],
            Fault::Bridge => vec![(first, second), (second, first)],
            _ => vec![(first, second), (second, first), (first, third), (third, first)],
        };
        let hosts = cluster.hosts.clone().unwrap();
        for (from, to) in cuts {
            hosts.cut(from, to);
        }
        let (from, to) = self.half_duration(300, [750, 1500, 3000]);
        self.wait(from, to);
        if fault == Fault::KillDuringIsolation {
            self.kill(cluster, &[second]);
        }
        self.wait(from, to);
        hosts.heal();
    }

    /// Fills the disks of `nodes` for a while. The `killed` nodes are restarted halfway.
    fn fill(&mut self, cluster: &mut Cluster, nodes: &[usize], killed: &[usize]) {
        let disks = cluster.disks.as_ref().unwrap();
        nodes.iter().for_each(|&node| disks.of(node).fill());
        self.wait(1000, 4000);
        self.kill(cluster, killed);
        self.wait(500, 2000);
        let disks = cluster.disks.as_ref().unwrap();
        nodes.iter().for_each(|&node| disks.of(node).empty());
    }

    fn sample_memory(&mut self, cluster: &mut Cluster) {
        for node in 1..=3 {
            self.resident = self.resident.max(resident_bytes(cluster.process(node).pid()));
        }
    }

    /// Returns the node that leads the most groups, or a random one.
    fn victim(&mut self, cluster: &Cluster) -> usize {
        let any = 1 + self.rng.below(3) as usize;
        if self.plan.is_empty() && self.rng.below(2) == 0 {
            return any;
        }
        let groups = (1..=3).find_map(|node| cluster.groups(node)).unwrap_or_default();
        let led = |node: usize| groups.values().filter(|g| g.leader == node as u64).count();
        (0..3).map(|n| (any + n) % 3 + 1).max_by_key(|&node| led(node)).unwrap_or(any)
    }

    /// Returns the bounds of each half of a pause or partition, in milliseconds.
    fn half_duration(&mut self, from: u64, limits: [u64; 3]) -> (u64, u64) {
        if self.plan.is_empty() { (from, *self.rng.pick(&limits)) } else { (1200, 1500) }
    }

    fn wait(&mut self, from: u64, to: u64) {
        thread::sleep(Duration::from_millis(from + self.rng.below(to - from)));
    }

    fn log(&self, what: &str) {
        println!("{:11.6} {what}", self.began.elapsed().as_secs_f64());
    }
}
