//! Runs with optional workloads.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

use crate::cluster::Cluster;
use crate::{
    CoresCounts, CoresPlant, CutPlant, MessagingCounts, MessagingPlant, Options, Report,
    ReshardCounts, ReshardPlant, TransactionCounts, TransactionPlant,
};

/// [`Options`] together with the optional workloads. Create it with `Scenario::from(options)`.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Scenario {
    /// The settings that every run has.
    pub options: Options,
    /// Give the nodes different shard counts, and change them at restarts.
    pub cores: bool,
    /// The bug to plant in the handling of shard counts, if any. Implies `cores`.
    pub cores_plant: Option<CoresPlant>,
    /// Also run request forwarding, pipelines and mail between groups.
    pub messaging: bool,
    /// The messaging bug to plant, if any. Implies `messaging`.
    pub messaging_plant: Option<MessagingPlant>,
    /// Run the resharding workload instead of the others.
    pub reshard: bool,
    /// The bug to plant in `flaredb`, if any. Implies `reshard`; a bug in transactions also needs
    /// `transactions`.
    pub reshard_plant: Option<ReshardPlant>,
    /// Run the resharding workload, and take consistent cuts during it.
    pub cuts: bool,
    /// The bug to plant in those cuts, if any. Implies `cuts`.
    pub cut_plant: Option<CutPlant>,
    /// Run the resharding workload with clients that send transactions across groups.
    pub transactions: bool,
    /// The bug to plant in the simulated state machine, if any. Implies `transactions`.
    pub transaction_plant: Option<TransactionPlant>,
    /// Run the transaction workload, and send most of its requests as Lua scripts.
    pub scripts: bool,
    /// The bug to plant in the evaluation of scripts, if any. Implies `scripts`.
    pub script_plant: Option<crate::ScriptPlant>,
    /// Also corrupt, empty and roll back disks, which the nodes repair by themselves.
    pub repair: bool,
    /// The bug to plant in repair, if any. Implies `repair`.
    pub repair_plant: Option<crate::RepairPlant>,
    /// Run the resharding workload with the autopilot in place of the operator.
    pub autopilot: bool,
    /// The bug to plant in the autopilot, if any. Implies `autopilot`.
    pub autopilot_plant: Option<crate::AutopilotPlant>,
    /// Run the resharding workload with clients of queues, some of which block.
    pub collections: bool,
    /// The bug to plant in collections or blocking, if any. Implies `collections`.
    pub collection_plant: Option<crate::CollectionPlant>,
    /// Run short turns between messages and between durable batches, as busy shards do.
    pub short_turns: bool,
    /// Also stall single shards, and end time slices after a few entries or reads.
    pub stalls: bool,
    /// The bug to plant in the handling of stalls, if any. Implies `stalls`.
    pub stall_plant: Option<crate::StallPlant>,
    /// With `messaging`, the clients that are forwarded read on followers.
    pub follower_reads: bool,
    /// Keep the state machines on disk. Has no effect on the resharding workload.
    pub on_disk: bool,
    /// Replace the usual faults with those of on-disk state machines. Implies `on_disk`.
    pub machine_faults: bool,
    /// The bug to plant in on-disk state machines, if any. Implies `on_disk`.
    pub disk_plant: Option<crate::DiskPlant>,
    /// Run health checks and relays. Without another workload, the run has one lasting fault.
    pub degraded: bool,
    /// The bug to plant in the handling of lasting faults, if any. Implies `degraded`.
    pub degraded_plant: Option<crate::DegradedPlant>,
    /// In the resharding workload, make log entries so small that most writes are staged.
    pub staging: bool,
    /// Let nodes of another cluster take over addresses, and upgrade the cluster in some runs.
    pub strangers: bool,
    /// The bug to plant in the use of the cluster identity, if any. Implies `strangers`.
    pub stranger_plant: Option<crate::StrangerPlant>,
    /// Run flow control on slow links. Without another workload, a saturated link is the one fault.
    pub bandwidth: bool,
    /// The bug to plant in flow control, if any. Implies `bandwidth`.
    pub bandwidth_plant: Option<crate::BandwidthPlant>,
    /// Split groups in place and recover them, instead of the other workloads. Of the other
    /// settings, only `repair`, `on_disk`, `short_turns`, leases and the trace apply.
    pub splits: bool,
    /// The bug to plant in that workload, if any. Implies `splits`.
    pub split_plant: Option<crate::SplitPlant>,
    /// Run a service on the crate `ranges`, instead of the other workloads. Of the other settings,
    /// only leases and the trace apply.
    pub ranges: bool,
    /// The bug to plant in that crate or service, if any. Implies `ranges`.
    pub range_plant: Option<crate::RangePlant>,
    /// The bug to plant in read leases, if any. Implies [`Options::leases`].
    pub lease_plant: Option<crate::LeasePlant>,
}

/// The outcome and statistics of a [`Scenario`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ScenarioReport {
    /// The outcome, and the statistics that every run has.
    pub report: Report,
    /// The statistics of changed shard counts; all zero without [`Scenario::cores`].
    pub cores: CoresCounts,
    /// The statistics of the messaging workload; all zero without it.
    pub messaging: MessagingCounts,
    /// The statistics of the resharding workload; all zero without it.
    pub reshard: ReshardCounts,
    /// The statistics of the transaction workload; all zero without it.
    pub transactions: TransactionCounts,
    /// The statistics of repair; all zero without it.
    pub repair: crate::RepairCounts,
    /// The statistics of the stranger scenario; all zero without it.
    pub strangers: crate::StrangerCounts,
    /// The statistics of the collection workload; all zero without it.
    pub collections: crate::CollectionCounts,
    /// The statistics of flow control; all zero without [`Scenario::bandwidth`].
    pub bandwidth: crate::BandwidthCounts,
    /// The statistics of the split workload; all zero without it.
    pub splits: crate::SplitCounts,
    /// The statistics of a [`Simulation`](crate::Simulation); empty in other runs.
    pub service: crate::ServiceCounts,
    /// The linearizable reads that needed no message; zero in a [`Simulation`](crate::Simulation).
    pub local_reads: u64,
}

impl ScenarioReport {
    /// Returns each feature of [`Scenario::combined`], and how often it took effect in the run.
    pub fn features(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let sum = |area: &str, labels: &[&str]| {
            let counts = self.reshard.iter().chain(self.transactions.iter());
            counts.filter(|count| count.0 == area && labels.contains(&count.1)).map(|c| c.2).sum()
        };
        let changes = ["moves off dead nodes", "moves for balance", "splits", "merges"];
        [
            ("rebuilt replicas", self.repair.rebuilt),
            ("autopilot changes", sum("autopilot", &changes)),
            ("core changes", self.cores.changes),
            ("handoffs", sum("steps", &["owned"])),
            ("transactions", sum("locks", &["end"])),
            ("scripts", sum("scripts", &["in one slot", "across slots"])),
        ]
        .into_iter()
    }
}

impl From<Options> for Scenario {
    fn from(options: Options) -> Self {
        Self { options, ..Self::default() }
    }
}

impl Scenario {
    /// Turns unequal and changing shard counts on or off.
    #[must_use]
    pub fn with_cores(self, cores: bool) -> Self {
        Self { cores, ..self }
    }

    /// Turns the messaging workload on or off.
    #[must_use]
    pub fn with_messaging(self, messaging: bool) -> Self {
        Self { messaging, ..self }
    }

    /// Turns the resharding workload on or off.
    #[must_use]
    pub fn with_reshard(self, reshard: bool) -> Self {
        Self { reshard, ..self }
    }

    /// Turns the cuts during the resharding workload on or off.
    #[must_use]
    pub fn with_cuts(self, cuts: bool) -> Self {
        Self { cuts, ..self }
    }

    /// Turns the transaction workload on or off.
    #[must_use]
    pub fn with_transactions(self, transactions: bool) -> Self {
        Self { transactions, ..self }
    }

    pub(crate) fn has_collections(self) -> bool {
        self.collections || self.collection_plant.is_some()
    }

    /// Turns the loss and repair of disks on or off.
    #[must_use]
    pub fn with_repair(self, repair: bool) -> Self {
        Self { repair, ..self }
    }

    /// Turns on repair, the autopilot, changing shard counts, handoffs, transactions and scripts.
    #[must_use]
    pub fn combined(self) -> Self {
        Self {
            repair: true,
            autopilot: true,
            cores: true,
            transactions: true,
            scripts: true,
            ..self
        }
    }

    pub(crate) fn has_transactions(self) -> bool {
        self.transactions || self.transaction_plant.is_some() || self.has_scripts()
    }

    pub(crate) fn has_follower_reads(self) -> bool {
        self.follower_reads
            || self.messaging_plant.and_then(MessagingPlant::in_follower_reads).is_some()
    }

    pub(crate) fn is_on_disk(self) -> bool {
        self.on_disk || self.machine_faults || self.disk_plant.is_some()
    }

    pub(crate) fn has_machine_faults(self) -> bool {
        self.machine_faults || self.disk_plant.is_some_and(crate::DiskPlant::needs_machine_faults)
    }

    pub(crate) fn has_strangers(self) -> bool {
        self.strangers || self.stranger_plant.is_some()
    }

    pub(crate) fn has_scripts(self) -> bool {
        self.scripts || self.script_plant.is_some()
    }

    /// Returns the bug to plant in the engine, which takes one at a time.
    fn engine_plant(self) -> Option<engine::plant::Plant> {
        self.messaging_plant
            .and_then(MessagingPlant::in_follower_reads)
            .or(self.disk_plant.map(crate::DiskPlant::in_engine))
            .or(self.degraded_plant.and_then(crate::DegradedPlant::in_engine))
            .or(self.stall_plant.and_then(crate::StallPlant::in_engine))
            .or(self.repair_plant.and_then(crate::RepairPlant::in_engine))
            .or(self.split_plant.and_then(crate::SplitPlant::in_engine))
            .or(self.lease_plant.and_then(crate::LeasePlant::in_engine))
    }

    /// Returns the split workload, with those settings that apply to it.
    fn only_splits(self) -> Self {
        let Self { repair, on_disk, short_turns, split_plant, .. } = self;
        let Options { leases, trace_from, until, .. } = self.options;
        let options = Options { leases, trace_from, until, ..Options::default() };
        Self { splits: true, repair, on_disk, short_turns, split_plant, ..options.into() }
    }

    /// Like [`run`](crate::run), for this scenario.
    #[must_use]
    pub fn run(mut self, seed: u64) -> ScenarioReport {
        self.options.leases |= self.lease_plant.is_some();
        self.transactions |= self.lease_plant == Some(crate::LeasePlant::VoteReleasedEarly);
        if self.ranges || self.range_plant.is_some() {
            return crate::range_workload::run(seed, self.options, self.range_plant);
        }
        if self.splits || self.split_plant.is_some() {
            self = self.only_splits();
        }
        let cuts = self.cuts || self.cut_plant.is_some();
        let autopilot = self.autopilot || self.autopilot_plant.is_some();
        let reshard = self.reshard || cuts || autopilot || self.has_collections();
        let mut cluster = Cluster::new(seed, self.with_reshard(reshard));
        crate::CollectionPlant::set(self.collection_plant);
        if autopilot {
            cluster.enable_autopilot();
        }
        flaredb::plant::set_autopilot(self.autopilot_plant);
        if cuts {
            cluster.reshard.enable_cuts(self.cut_plant);
        }
        cluster.reshard.plant_in_transactions(self.transaction_plant);
        crate::ScriptPlant::set(self.script_plant);
        flaredb::plant::set(self.reshard_plant);
        if let Some(plant) = self.engine_plant() {
            engine::plant::set(Some(plant));
        }
        let ended = catch_unwind(AssertUnwindSafe(|| cluster.run()));
        engine::plant_switch::clear();
        if let Err(panic) = ended {
            cluster.fail(format!("panic: {}", crate::describe_panic(&*panic)));
        }
        let (messaging, reshard) = (cluster.messaging.counts.clone(), cluster.reshard.counts());
        let transactions = cluster.reshard.transaction_counts();
        let splits = cluster.splits.counts();
        let repair = cluster.repair.counts;
        let strangers = cluster.strangers.as_ref().map(|it| it.counts).unwrap_or_default();
        let cores = cluster.cores.as_ref().map(|cores| cores.counts).unwrap_or_default();
        let bandwidth = cluster.bandwidth.take().map(|it| it.counts).unwrap_or_default();
        let (collections, report) = (cluster.reshard.collection_counts(), cluster.take_report());
        ScenarioReport {
            cores,
            messaging,
            reshard,
            transactions,
            repair,
            strangers,
            collections,
            bandwidth,
            splits,
            service: crate::ServiceCounts::default(),
            local_reads: cluster.local_reads(),
            report,
        }
    }

    /// Like [`run_elsewhere`](crate::run_elsewhere), for this scenario.
    #[must_use]
    pub fn run_elsewhere(self, seed: u64) -> ScenarioReport {
        let ran = thread::scope(|scope| {
            let thread = scope.spawn(|| {
                let ballast: Vec<Vec<u8>> = (1..200).map(|n| vec![1; n * 37]).collect();
                let kept: Vec<&Vec<u8>> = ballast.iter().step_by(3).collect();
                std::hint::black_box(&kept);
                self.run(seed)
            });
            thread.join()
        });
        let report = Report { seed, ..Report::default() };
        ran.unwrap_or(ScenarioReport { report, ..ScenarioReport::default() })
    }
}
