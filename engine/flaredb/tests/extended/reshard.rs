//! Three nodes split their three groups into many and merge them back, through `flaredb admin`,
//! while redis-py and ioredis run commands and pipelines. The history must be linearizable, no key
//! may be lost, duplicated or revived, and memory must return to near its starting level.
//!
//! `TEST_SCALE` multiplies the splits and the preloaded data, two groups and 2 MiB; the full size
//! is 23. `TEST_SEED` selects the commands, merges and faults, and read leases if it is odd.
//!
//! Partitions need root and nftables. Without them, nodes are only killed and paused.

mod checks;
mod clients;
mod dataset;

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use test_support::hosts::Hosts;
use test_support::resp::Reply;
use test_support::settings::{scaled, seed};

use self::checks::{Memory, assert_keys};
use self::clients::{Client, Driver};
use self::dataset::{Dataset, pipeline};
use crate::support::background::StopOnDrop;
use crate::support::chaos::Rng;
use crate::support::chaos::explain::assert_linearizable;
use crate::support::chaos::history::{Action, Operation};
use crate::support::chaos::nemesis::{Fault, Nemesis};
use crate::support::chaos::operator::{Operator, Progress, assert_groups};
use crate::support::chaos::worker::{Load, Log};
use crate::support::client::Outcome;
use crate::support::cluster::Cluster;

const INITIAL_GROUPS: usize = 3;
/// Clients of the chaos test that join in under faults. They also ask nodes that do not lead, or
/// no longer own a slot, which the libraries avoid.
const RAW_CLIENTS: usize = 3;
const FAULTS: &[Fault] = &[Fault::KillTwo, Fault::Pause, Fault::Bridge, Fault::Isolate];

#[test]
fn clients_see_no_error_while_groups_split_and_merge() {
    let Some(drivers) = clients::drivers() else { return };
    let mut run = Run::start(Cluster::prepare("reshard"), drivers, false);
    run.split_and_merge();
    for client in &run.clients {
        assert!(client.errors().is_empty(), "{}", client.summary());
    }
}

#[test]
fn groups_split_and_merge_under_faults() {
    // Installed first, because the namespaces have no route to a package registry.
    let Some(drivers) = clients::drivers() else { return };
    if let Some(status) = Hosts::rerun() {
        assert!(status.success(), "in network namespaces: {status}");
        return;
    }
    Run::start(Cluster::prepare("reshard-faults").with_hosts(), drivers, true).split_and_merge();
}

struct Run {
    seed: u64,
    groups_max: usize,
    began: Instant,
    nodes: Vec<SocketAddr>,
    // Dropped before the cluster, so that they do not report its shutdown.
    clients: Vec<Client>,
    cluster: Cluster,
    dataset: Dataset,
    nemesis: Option<Nemesis>,
    /// Faults that were injected right after the source reported a handoff in progress.
    faults_in_handoffs: usize,
    progress: Progress,
    log: Log,
}

impl Run {
    fn start(mut cluster: Cluster, drivers: Vec<Driver>, faults: bool) -> Self {
        let seed = seed(if faults { 2 } else { 1 });
        let (groups_max, mib) = (INITIAL_GROUPS + scaled(2_usize), scaled(2_u64));
        cluster.layout.groups = INITIAL_GROUPS;
        // Small enough that snapshots are taken and installed in the middle of handoffs.
        cluster.layout.snapshot_log_bytes = (mib << 20) / 16;
        cluster.layout.segment_bytes = Some(4 << 20);
        cluster.layout.read_leases = seed % 2 == 1;
        cluster.start_all();
        let nodes = cluster.layout.clients.clone();
        let began = Instant::now();
        Self {
            seed,
            groups_max,
            began,
            dataset: Dataset::load(&nodes, (mib << 20) as usize),
            clients: clients::start(drivers, &nodes, faults),
            nodes,
            cluster,
            nemesis: faults.then(|| Nemesis::new(seed, began, FAULTS)),
            faults_in_handoffs: 0,
            progress: Progress::default(),
            log: Log::default(),
        }
    }

    fn split_and_merge(&mut self) {
        self.verify(INITIAL_GROUPS);
        let start = Memory::of(&self.cluster);
        println!("memory at the start: {start}");
        self.dataset.write_brief_keys();
        for groups in [self.groups_max, INITIAL_GROUPS] {
            self.reshard_under_load(groups);
            self.verify(groups);
            println!("memory with {groups} groups: {}", Memory::of(&self.cluster));
        }
        for client in &self.clients {
            println!("{}", client.summary());
        }
        if let Some(nemesis) = &self.nemesis {
            println!("faults: {}", nemesis.summary());
            println!(
                "{} faults began during a handoff; {} admin commands failed",
                self.faults_in_handoffs,
                self.progress.repeated()
            );
        }
        assert_linearizable(&self.log.histories);
        self.on_client_keys("DEL");
        assert_keys(&self.nodes, &self.dataset.keys());
        println!("memory at the end: {}", start.wait_for_return(&self.cluster));
    }

    /// Changes the number of groups while clients run and records are replaced.
    fn reshard_under_load(&mut self, groups: usize) {
        let (faults, seed) = (self.nemesis.is_some(), self.seed + groups as u64);
        let raw_clients = if faults { RAW_CLIENTS } else { 0 };
        let mut load = Load::resume(&self.cluster, seed, raw_clients, self.began);
        let steps = 2 * (self.groups_max - INITIAL_GROUPS);
        let Self { nodes, clients, cluster, dataset, nemesis, progress, log, .. } = self;
        let (nodes, progress) = (&*nodes, &*progress);
        let mut struck = progress.started();
        let shared = load.shared();
        thread::scope(|scope| {
            let stop = StopOnDrop(&shared.end);
            let clients = clients.iter_mut().zip(RAW_CLIENTS..);
            let clients: Vec<_> =
                clients.map(|(client, id)| scope.spawn(move || client.work(id, shared))).collect();
            scope.spawn(move || {
                // Half of the records are replaced, an equal share during each step.
                while !shared.end.load(Ordering::Relaxed) {
                    dataset.replace(dataset.records() * progress.started() / steps / 2);
                    thread::sleep(Duration::from_millis(20));
                }
            });
            let operator =
                scope.spawn(move || Operator::new(nodes, progress, seed, faults).reshard(groups));
            // Faults are injected here, because a node dies with the thread that started it.
            let mut rng = Rng::new(seed, 2000);
            while !operator.is_finished() {
                thread::sleep(Duration::from_millis(5));
                let Some(nemesis) = nemesis.as_mut() else { continue };
                // One fault per step, so that the operator always gets ahead. A step that ended
                // before its handoff was seen gets its fault late.
                let (step, node) = (progress.started(), *rng.pick(nodes));
                if step > struck && (progress.is_handing_off(node) || step > struck + 1) {
                    thread::sleep(Duration::from_millis(rng.below(2) * rng.below(200)));
                    self.faults_in_handoffs += usize::from(progress.is_handing_off(node));
                    nemesis.strike_in_rotation(cluster);
                    cluster.wait_until_ready();
                    struck = step.max(progress.started() - 1);
                }
            }
            operator.join().unwrap();
            drop(stop);
            clients.into_iter().for_each(|client| log.merge(client.join().unwrap()));
        });
        log.merge(load.stop());
    }

    /// Checks the groups, the data set and the set of all keys.
    fn verify(&mut self, groups: usize) {
        self.cluster.wait_until_ready();
        assert_groups(&self.nodes, groups);
        let mut expected = self.dataset.keys();
        // These reads join the history, so the checker finds lost or revived client keys.
        let now = |began: Instant| u64::try_from(began.elapsed().as_nanos()).unwrap();
        let started = now(self.began);
        let values = self.on_client_keys("GET");
        let ended = now(self.began);
        for (key, value) in values {
            if value != Reply::Nil {
                expected.insert(key.clone());
            }
            let read = Operation::new(0, started, Action::Get);
            self.log.record(&key, read, Outcome::Known(value), ended);
        }
        assert_keys(&self.nodes, &expected);
        self.dataset.verify();
        let (keys, elapsed) = (expected.len(), self.began.elapsed());
        println!("{groups} groups after {elapsed:.1?}: all {keys} keys are present once");
    }

    /// Runs a command on every key that a client has used. Returns the keys with their replies.
    fn on_client_keys(&self, name: &str) -> Vec<(String, Reply)> {
        let keys = self.log.histories.keys();
        let commands: Vec<_> = keys.clone().map(|key| format!("{name} {key}")).collect();
        keys.cloned().zip(pipeline(&self.nodes, &commands)).collect()
    }
}
