//! Runs with optional workloads.

#[cfg(feature = "scenarios")]
pub(crate) mod run;

use crate::reshard::{
    AutopilotPlant, CollectionPlant, CutPlant, ReshardPlant, ScriptPlant, TransactionPlant,
};
use crate::{CoresCounts, CoresPlant, MessagingCounts, MessagingPlant, Options, Report};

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
    pub script_plant: Option<ScriptPlant>,
    /// Also corrupt, empty and roll back disks, which the nodes repair by themselves.
    pub repair: bool,
    /// The bug to plant in repair, if any. Implies `repair`.
    pub repair_plant: Option<crate::RepairPlant>,
    /// Run the resharding workload with the autopilot in place of the operator.
    pub autopilot: bool,
    /// The bug to plant in the autopilot, if any. Implies `autopilot`.
    pub autopilot_plant: Option<AutopilotPlant>,
    /// Run the resharding workload with clients of queues, some of which block.
    pub collections: bool,
    /// The bug to plant in collections or blocking, if any. Implies `collections`.
    pub collection_plant: Option<CollectionPlant>,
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
    /// With `ranges`: run another workload, in which replicas get wrong rows or bad blocks.
    pub damage: bool,
    /// With `ranges`: run another workload, of transactions that read and of snapshots.
    pub closures: bool,
    /// With `ranges`: run another workload, which limits the round trips of requests.
    pub round_trips: bool,
    /// With `ranges`: run another workload, of timers, messages and watchers.
    pub outboxes: bool,
    /// With `ranges`: run another workload, which limits the delays that one fault causes.
    pub lateness: bool,
    /// With `closures` or `outboxes`: use remote clients, whose connections fail.
    pub remote: bool,
    /// The bug to plant in `ranges` or its service, if any. Implies `ranges`.
    #[cfg(feature = "scenarios")]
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
    #[cfg(feature = "scenarios")]
    pub reshard: crate::ReshardCounts,
    /// The statistics of the transaction workload; all zero without it.
    #[cfg(feature = "scenarios")]
    pub transactions: crate::TransactionCounts,
    /// The statistics of repair; all zero without it.
    pub repair: crate::RepairCounts,
    /// The statistics of the stranger scenario; all zero without it.
    pub strangers: crate::StrangerCounts,
    /// The statistics of the collection workload; all zero without it.
    #[cfg(feature = "scenarios")]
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
}
