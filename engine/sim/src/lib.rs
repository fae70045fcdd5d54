//! Deterministic simulation of a FlareDB cluster. All nodes run on one thread in virtual time, with
//! fault injection, and a seed reproduces a run exactly.
//!
//! The simulator runs the production code of `raft-core`, `multi-raft`, the shard loop
//! (`engine::internal::bare`), the write path and recovery of `wal`, the handshake and framing of
//! `net`, and the state machine of `flaredb`. Time, disks, connections, processes and clients are
//! simulated: it uses no io_uring, file, socket or system clock.
//!
//! A run first injects faults that Raft must tolerate. It then heals them, and every group must
//! elect a leader, serve requests and converge within a bounded time. Invariants are checked on
//! every loop iteration, and each object's history is checked for linearizability at the end.
//!
//! ```
#![doc = include_str!("../tests/system/example.rs")]
//! ```
//!
//! A [`Scenario`] can add request forwarding, pipelines and mail between groups to a run. It
//! can also replace the clients with Redis connections, move slots between groups, and run
//! transactions across them.
//!
//! A [`Simulation`] runs your own [`ranges::Service`] and workload under the same faults.
//!
//! The default feature `scenarios` adds [`run`], [`Scenario`] and the `sim` command, which build
//! FlareDB. A [`Simulation`] needs none of them, and a seed gives the same run without them:
//!
//! ```toml
//! [dev-dependencies]
//! sim = { git = "URL of this repository", default-features = false }
//! ```
//!
//! In the source, a *turn* is one iteration of a shard's loop, a *place* is the index of a shard
//! among those of all nodes, and a *plant* is a deliberate bug that the checks must detect.
//!
//! Start reading at [`run`], then `cluster.rs` (event loop), `turn.rs` (one iteration of a node),
//! `oracle.rs` (invariants) and `bug.rs` (planted bugs). See also
//! `engine/docs/internals/TESTING.md`.

#![allow(clippy::needless_doctest_main, reason = "the system tier runs the example as a function")]
#![cfg_attr(
    not(feature = "scenarios"),
    allow(dead_code, unreachable_pub, reason = "only a `Scenario` uses all parts of the cluster"),
    allow(unreachable_code, reason = "the events of the disabled workloads have no values")
)]

mod bandwidth;
mod beyond;
mod boot;
#[cfg_attr(not(feature = "scenarios"), path = "disabled/bug.rs")]
mod bug;
mod calls;
mod catalogue;
mod cluster;
mod cores;
mod corruption;
mod counts;
mod cut_requests;
mod degraded;
mod destroyed;
mod disk;
mod effects;
mod events;
mod faults;
mod final_checks;
mod injection;
#[cfg_attr(not(feature = "scenarios"), path = "disabled/key_value.rs")]
mod key_value;
mod leases;
mod lifecycle;
mod links;
mod machine;
mod machine_faults;
mod messaging;
mod network;
mod new_disk;
mod node;
mod on_disk;
mod operator;
mod oracle;
mod plant;
mod queue;
#[cfg(feature = "scenarios")]
mod range_workload;
mod repair;
#[cfg_attr(not(feature = "scenarios"), path = "disabled/reshard.rs")]
mod reshard;
mod rng;
mod scenario;
mod service;
mod snapshots;
mod splits;
mod stalls;
mod strangers;
mod trace;
mod turn;

use std::cell::RefCell;
use std::collections::BTreeMap;

pub use bandwidth::BandwidthCounts;
pub use cores::CoresCounts;
pub use faults::Fault;
pub use messaging::MessagingCounts;
pub use repair::RepairCounts;
#[cfg(feature = "scenarios")]
#[doc(hidden)]
pub use reshard::ManualCluster;
#[cfg(not(feature = "scenarios"))]
use scenario::Scenario;
pub use scenario::ScenarioReport;
pub use service::{Backup, ServiceCounts, Simulation, Task, World};
pub use splits::SplitCounts;
pub use strangers::StrangerCounts;
#[cfg(feature = "scenarios")]
pub use {
    bug::Bug,
    plant::Plant,
    reshard::{CollectionCounts, ReshardCounts, TransactionCounts},
    scenario::Scenario,
    scenario::run::{INVARIANTS, run, run_elsewhere},
};

/// Virtual time, in nanoseconds since the start of the run.
pub type Nanos = u64;

/// Nanoseconds per millisecond.
pub const NANOS_PER_MS: Nanos = 1_000_000;

/// Settings of a run. The default is a complete run without a text trace.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Corrupt, roll back or wipe a majority of the disks, which exceeds Raft's fault model.
    pub beyond: bool,
    /// Force membership changes; otherwise about half of the seeds have them.
    pub members: bool,
    /// Read on every replica under leases, and add clock drift and faults that target them.
    pub leases: bool,
    /// Inject no fault except a crash at this WAL operation, counted from 1 across all nodes.
    /// `Some(0)` only counts the operations, in [`Report::log_operations`].
    pub dies_at: Option<u64>,
    /// The time from which [`Report::trace`] is recorded.
    pub trace_from: Nanos,
    /// The time at which the run and its trace stop.
    pub until: Nanos,
}

impl Default for Options {
    fn default() -> Self {
        let (trace_from, until) = (Nanos::MAX, Nanos::MAX);
        let (beyond, members, leases, dies_at) = (false, false, false, None);
        Self { beyond, members, leases, dies_at, trace_from, until }
    }
}

/// An invariant violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The time at which it was detected.
    pub at: Nanos,
    /// The message, as `Invariant Name: details`.
    pub what: String,
}

impl Failure {
    /// Returns the invariant's name: the message up to its first colon, without digits.
    #[must_use]
    pub fn law(&self) -> String {
        let law = self.what.split(':').next().unwrap_or_default();
        law.chars().filter(|c| !c.is_ascii_digit()).collect()
    }
}

/// The outcome and statistics of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// Hash of the event sequence; equal for equal runs.
    pub hash: u64,
    /// Elapsed virtual time.
    pub simulated: Nanos,
    /// Events processed.
    pub events: u64,
    /// Faults injected, by kind.
    pub faults: BTreeMap<Fault, u64>,
    /// Client operations started.
    pub operations: u64,
    /// Client operations with a known outcome.
    pub answered: u64,
    /// Elections won.
    pub elections: u64,
    /// Snapshots installed from other nodes.
    pub installs: u64,
    /// Membership changes requested.
    pub wishes: u64,
    /// Configuration changes that took effect.
    pub configurations: u64,
    /// Replicas removed, counted by durable tombstones.
    pub buried: u64,
    /// Groups destroyed.
    pub destroyed: u64,
    /// Starts refused and replicas stopped because a disk was corrupt or had lost data.
    pub refusals: u64,
    /// Whether a majority of the disks lost data, so that acknowledged writes may be lost.
    pub lost: bool,
    /// WAL operations during the fault phase; counted only if [`Options::dies_at`] is set.
    pub log_operations: u64,
    /// Entries committed.
    pub committed: u64,
    /// Observations checked against the invariants.
    pub checked: u64,
    /// Histories for which the linearizability check reached its search limit.
    pub undecided: u64,
    /// The first invariant violation, if any.
    pub failure: Option<Failure>,
    /// Trace lines between [`Options::trace_from`] and [`Options::until`].
    pub trace: Vec<String>,
}

thread_local! {
    static PANICKED_AT: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Installs a process-wide panic hook that prints nothing and adds the panic's location to
/// [`Report::failure`]. Call it only in programs that just run simulations.
pub fn panic_into_reports() {
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        PANICKED_AT.set(place);
    }));
}

/// Returns the message of a caught panic, and its location if the hook has recorded one.
fn describe_panic(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("{} {}", text.unwrap_or_default(), PANICKED_AT.take())
}

/// A checksum of bytes.
fn hash(bytes: &[u8]) -> u64 {
    u64::from(crc32c::crc32c(bytes)) << 24 ^ bytes.len() as u64
}
