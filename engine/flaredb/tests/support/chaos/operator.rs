//! Splits and merges groups through `flaredb admin`, repeating commands that a fault interrupted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use test_support::resp::{Reply, ask};
use test_support::wait::wait_for;

use super::Rng;
use crate::support::node::info;
use crate::support::tools::{self, command_at};

/// How long one split or merge may take, including repetitions.
const STEP_TIMEOUT: Duration = Duration::from_secs(240);

/// What the operator is doing, for other threads to follow.
#[derive(Default)]
pub(crate) struct Progress {
    started: AtomicUsize,
    source: AtomicU64,
    repeated: AtomicUsize,
}

impl Progress {
    /// Returns the number of splits and merges that have started.
    pub(crate) fn started(&self) -> usize {
        self.started.load(Ordering::SeqCst)
    }

    /// Returns the number of commands that failed and were repeated.
    pub(crate) fn repeated(&self) -> usize {
        self.repeated.load(Ordering::SeqCst)
    }

    /// Returns whether the source of the latest step reports a handoff in progress.
    pub(crate) fn is_handing_off(&self, node: SocketAddr) -> bool {
        let source = self.source.load(Ordering::SeqCst).to_string();
        query(node, &["OWNERSHIP", &source]).is_ok_and(|state| !state["outgoing"].is_null())
    }
}

pub(crate) struct Operator<'a> {
    nodes: &'a [SocketAddr],
    progress: &'a Progress,
    rng: Rng,
    /// Without faults, a command must succeed the first time.
    faults: bool,
}

impl<'a> Operator<'a> {
    pub(crate) fn new(
        nodes: &'a [SocketAddr],
        progress: &'a Progress,
        seed: u64,
        faults: bool,
    ) -> Self {
        Self { nodes, progress, rng: Rng::new(seed, 1000), faults }
    }

    /// Splits or merges one group at a time until there are `target` groups.
    pub(crate) fn reshard(&mut self, target: usize) {
        loop {
            let owners = self.owners();
            let groups: Vec<u64> = owners.keys().copied().collect();
            if groups.len() == target {
                return;
            }
            if groups.len() < target {
                let (&source, _) = owners.iter().max_by_key(|(_, slots)| **slots).unwrap();
                self.step(source, &format!("group split {source}"), groups.len() + 1);
            } else {
                // Random pairs also retire initial groups, and return slots to earlier owners.
                let source = *self.rng.pick(&groups[1..]);
                let others: Vec<u64> = groups.iter().copied().filter(|g| *g != source).collect();
                let command = format!("group merge {source} {}", self.rng.pick(&others));
                self.step(source, &command, groups.len() - 1);
            }
        }
    }

    /// Runs a command until `expected` groups own slots.
    fn step(&mut self, source: u64, command: &str, expected: usize) {
        self.progress.source.store(source, Ordering::SeqCst);
        self.progress.started.fetch_add(1, Ordering::SeqCst);
        let started = Instant::now();
        while let Err(output) = self.run(command) {
            assert!(self.faults && started.elapsed() < STEP_TIMEOUT, "{command}: {output}");
            println!("{command} failed: {}", output.lines().last().unwrap_or_default());
            self.progress.repeated.fetch_add(1, Ordering::SeqCst);
            // A job that has started continues without the command.
            wait_for("the job ends", || match self.owners().contains_key(&source) {
                true if self.is_busy(source)? => Err(format!("{command}: still in progress")),
                _ => Ok(()),
            });
            if self.owners().len() == expected {
                break;
            }
            thread::sleep(Duration::from_millis(200));
        }
        wait_for("the step takes effect", || match self.owners().len() {
            groups if groups == expected => Ok(()),
            groups => Err(format!("{command}: {groups} groups own slots, expected {expected}")),
        });
        println!("{command}: {expected} groups after {:.1?}", started.elapsed());
    }

    fn is_busy(&self, group: u64) -> Result<bool, String> {
        let state = query(self.nodes[0], &["OWNERSHIP", &group.to_string()])?;
        Ok(!state["outgoing"].is_null())
    }

    fn run(&mut self, words: &str) -> Result<(), String> {
        run_at(*self.rng.pick(self.nodes), "admin", &words.split(' ').collect::<Vec<_>>())
    }

    /// Waits until all nodes agree on the owner of every slot. Returns each owner's slot count.
    fn owners(&self) -> BTreeMap<u64, u64> {
        let table = wait_for("the nodes agree on the slots", || {
            let tables = self.nodes.iter().map(|&node| query(node, &["SLOTS"]));
            let mut tables = tables.collect::<Result<Vec<_>, _>>()?;
            tables.dedup();
            let settled = |table: &Value| ranges(table).all(|range| range["in_transit"] == false);
            match &tables[..] {
                [table] if settled(table) => Ok(table.clone()),
                _ => Err(format!("slots are in transit, or the nodes disagree: {tables:?}")),
            }
        });
        let mut owners = BTreeMap::new();
        for range in ranges(&table) {
            let end = |name| range["slots"][name].as_u64().unwrap();
            let slots = end("last") - end("first") + 1;
            *owners.entry(range["group"].as_u64().unwrap()).or_default() += slots;
        }
        owners
    }
}

/// Runs a `flaredb` subcommand against a node, which may be on another host. The error is the
/// command's output.
pub(crate) fn run_at(node: SocketAddr, subcommand: &str, words: &[&str]) -> Result<(), String> {
    let output = tools::run(&mut command_at(node, subcommand, words), "", STEP_TIMEOUT);
    if output.status.success() { Ok(()) } else { Err(tools::text(&output)) }
}

/// Waits until every node knows exactly this many groups, so that none is left without slots.
pub(crate) fn assert_groups(nodes: &[SocketAddr], expected: usize) {
    for &node in nodes {
        wait_for("the node knows the groups", || {
            let fields = info(node).map_err(|error| format!("{node}: {error}"))?;
            let groups: Vec<_> = fields.iter().filter(|(n, _)| n.starts_with("group")).collect();
            let found = groups.contains(&&("groups".to_owned(), expected.to_string()));
            found.then_some(()).ok_or(format!("{node} should have {expected} groups: {groups:?}"))
        });
    }
}

fn ranges(table: &Value) -> impl Iterator<Item = &Value> {
    table.as_array().unwrap().iter()
}

/// Runs a `FLARE.ADMIN` subcommand that replies with JSON.
fn query(node: SocketAddr, words: &[&str]) -> Result<Value, String> {
    match ask(node, &[&["FLARE.ADMIN"], words].concat()) {
        Ok(Reply::Text(json)) => Ok(serde_json::from_str(&json).unwrap()),
        other => Err(format!("{words:?} at {node}: {other:?}")),
    }
}
