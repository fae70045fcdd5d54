//! The settings of a simulated service, and the ways to run it.

use std::marker::PhantomData;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt, io};

use ranges::bare::Store;
use ranges::storage::Storage;
use ranges::{Placement, Service};

use super::damage::Victim;
use super::{ServiceCounts, World};
use crate::{NANOS_PER_MS, Options, ScenarioReport};

/// The environment variable that selects one seed.
const SEED_VARIABLE: &str = "SIM_SEED";

type OpenStore = dyn Fn(Arc<dyn Storage>, u64) -> io::Result<Store> + Send + Sync;

#[derive(Clone)]
pub(super) struct Settings {
    open_store: Arc<OpenStore>,
    pub(super) service_name: &'static str,
    pub(super) command_version: u8,
    pub(super) nodes: usize,
    pub(super) spare_nodes: usize,
    pub(super) placement: Placement,
    pub(super) faults_for: Duration,
    pub(super) retention: Duration,
    pub(super) entry_bytes: usize,
    pub(super) options: Options,
    pub(super) victim: Option<Victim>,
    /// The sum of all calls of [`World::advance_time`].
    pub(super) skipped_ms: u64,
    /// During the faults, some requests of a round arrive long after the others.
    pub(super) delays_requests: bool,
    /// These two are for the [`ServicePlan`](super::ServicePlan).
    pub(super) upgrading_nodes: usize,
    pub(super) write_set_bytes: Option<usize>,
}

impl Settings {
    /// Opens a store with a new instance of the service.
    pub(super) fn open_store(&self, storage: impl Storage) -> Store {
        let opened = (self.open_store)(Arc::new(storage), self.placement.split_bytes);
        opened.unwrap_or_else(|error| panic!("a database does not open: {error}"))
    }
}

/// Runs a [`Service`] on a simulated cluster under crashes, partitions, splits and merges. The
/// manual is `docs/ranges/TESTING.md`.
///
/// Depend on this crate with `default-features = false`, so that your tests do not build FlareDB.
///
/// ```
#[doc = include_str!("../../tests/system/bank.rs")]
/// ```
#[must_use]
pub struct Simulation<S> {
    settings: Settings,
    service: PhantomData<fn() -> S>,
}

impl<S: Service> Simulation<S> {
    /// Creates a simulation of three nodes. Each start of a node calls `service`.
    pub fn new(service: impl Fn() -> S + Send + Sync + 'static) -> Self {
        let mut placement = Placement::default();
        placement.split_bytes = 4096;
        placement.merge_bytes = 16;
        placement.min_ranges = 4;
        placement.grace_ms = 3000;
        placement.cooldown_ms = 500;
        let settings = Settings {
            open_store: Arc::new(move |storage, split_bytes| {
                Store::new(Arc::new(service()), storage, split_bytes)
            }),
            service_name: S::name(),
            command_version: S::VERSION,
            nodes: 3,
            spare_nodes: 0,
            placement,
            faults_for: Duration::from_secs(60),
            retention: Duration::from_secs(600),
            entry_bytes: 32 << 10,
            options: Options::default(),
            victim: None,
            skipped_ms: 0,
            delays_requests: false,
            upgrading_nodes: 0,
            write_set_bytes: None,
        };
        Self { settings, service: PhantomData }
    }

    #[cfg(feature = "scenarios")]
    pub(crate) fn with_victim(mut self, victim: Victim) -> Self {
        self.settings.victim = Some(victim);
        self
    }

    #[cfg(feature = "scenarios")]
    pub(crate) fn delaying_requests(mut self) -> Self {
        self.settings.delays_requests = true;
        self
    }

    /// Has the leaders on this many nodes log commands. The service must be deterministic.
    #[cfg(feature = "scenarios")]
    pub(crate) fn upgrading(mut self, nodes: usize) -> Self {
        self.settings.upgrading_nodes = nodes;
        self
    }

    /// Has write sets come in parts of this size, if there is one.
    #[cfg(feature = "scenarios")]
    pub(crate) fn dividing_write_sets(mut self, bytes: Option<usize>) -> Self {
        self.settings.write_set_bytes = bytes;
        self
    }

    /// Sets the number of nodes at the start. Each range has up to three replicas.
    pub fn nodes(mut self, nodes: usize) -> Self {
        self.settings.nodes = nodes;
        self
    }

    /// Sets how many nodes [`World::add_node`] can add. Default: none.
    pub fn spare_nodes(mut self, nodes: usize) -> Self {
        self.settings.spare_nodes = nodes;
        self
    }

    /// Changes the thresholds. By default, ranges split at 4 KiB, and at 64 bytes while there are
    /// fewer than four. A node is replaced after 3 seconds.
    ///
    /// # Panics
    /// If the result is [invalid](Placement::validate).
    #[track_caller]
    pub fn placement(mut self, adjust: impl FnOnce(&mut Placement)) -> Self {
        adjust(&mut self.settings.placement);
        if let Err(error) = self.settings.placement.validate() {
            panic!("invalid placement: {error}");
        }
        self
    }

    /// Sets how long the faults last, unless the workload [heals](World::heal) them earlier.
    /// Default: one minute.
    pub fn faults_for(mut self, duration: Duration) -> Self {
        self.settings.faults_for = duration;
        self
    }

    /// Sets how long the replies to writes are kept. Default: 10 minutes.
    pub fn retention(mut self, retention: Duration) -> Self {
        self.settings.retention = retention;
        self
    }

    /// Raises the size limit of a log entry from 32 KiB, up to the real 4 MiB. An entry holds a
    /// batch of requests, or whole keys of a merge. A higher limit makes runs slower.
    pub fn entry_bytes(mut self, bytes: usize) -> Self {
        self.settings.entry_bytes = bytes.clamp(32 << 10, 4 << 20);
        self
    }

    /// Sets the time span of the trace, and turns on leases. The other options do not apply.
    pub fn options(mut self, Options { leases, trace_from, until, .. }: Options) -> Self {
        self.settings.options = Options { leases, trace_from, until, ..Options::default() };
        self
    }

    /// Runs one seed. When `workload` returns, its tasks are cancelled, the faults end, and the
    /// final checks run. A panic in it or in one of its tasks is reported as a failure.
    ///
    /// # Panics
    /// Unless the cluster has 1 to 16 nodes, including the spare ones.
    #[must_use = "the report has the failure"]
    pub fn run<F>(&self, seed: u64, workload: impl FnOnce(World<S>) -> F) -> ScenarioReport
    where
        F: Future<Output = ()> + 'static,
    {
        World::run(seed, self.settings.clone(), workload)
    }

    /// Runs these seeds, for a test. If the environment variable `SIM_SEED` is set, runs that seed
    /// instead and prints its trace. Returns the sum of their counts.
    ///
    /// # Panics
    /// At the first failure, with its seed.
    #[track_caller]
    pub fn check<F>(&self, seeds: Range<u64>, workload: impl Fn(World<S>) -> F) -> ServiceCounts
    where
        F: Future<Output = ()> + 'static,
    {
        let (mut settings, mut counts) = (self.settings.clone(), ServiceCounts::default());
        let replayed = env::var(SEED_VARIABLE).ok().map(|text| {
            settings.options.trace_from = 0;
            text.parse().unwrap_or_else(|_| panic!("{SEED_VARIABLE} must be a number: {text:?}"))
        });
        for seed in seeds.take_while(|_| replayed.is_none()).chain(replayed) {
            let run = World::run(seed, settings.clone(), &workload);
            run.report.trace.iter().for_each(|line| println!("{line}"));
            if let Some(failure) = run.report.failure {
                let (ms, what) = (failure.at / NANOS_PER_MS, failure.what);
                panic!(
                    "seed {seed} fails at {ms} ms: {what}\nReplay it with {SEED_VARIABLE}={seed}"
                );
            }
            counts.merge(&run.service);
        }
        counts
    }
}

impl<S> fmt::Debug for Simulation<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(std::any::type_name::<Self>())
            .field("nodes", &self.settings.nodes)
            .finish_non_exhaustive()
    }
}
