//! Runs with optional workloads.

#[cfg(feature = "scenarios")]
pub(crate) mod run;

use crate::bug::Bug;
use crate::plant::Plant;
use crate::{CoresCounts, MessagingCounts, Options, Report};

/// [`Options`] together with the optional workloads. Create it with `Scenario::from(options)`.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Scenario {
    /// The settings that every run has.
    pub options: Options,
    /// The bug to plant, if any. It turns on the settings that it needs.
    pub bug: Option<Bug>,
    /// Give the nodes different shard counts, and change them at restarts.
    pub cores: bool,
    /// Also run request forwarding, pipelines and mail between groups.
    pub messaging: bool,
    /// Run the resharding workload instead of the others.
    pub reshard: bool,
    /// Run the resharding workload, and take consistent cuts during it.
    pub cuts: bool,
    /// Run the resharding workload with clients that send transactions across groups.
    pub transactions: bool,
    /// Run the transaction workload, and send most of its requests as Lua scripts.
    pub scripts: bool,
    /// Also corrupt, empty and roll back disks, which the nodes repair by themselves.
    pub repair: bool,
    /// Run the resharding workload with the autopilot in place of the operator.
    pub autopilot: bool,
    /// Run the resharding workload with clients of queues, some of which block.
    pub collections: bool,
    /// Run short turns between messages and between durable batches, as busy shards do.
    pub short_turns: bool,
    /// Also stall single shards, and end time slices after a few entries or reads.
    pub stalls: bool,
    /// With `messaging`, the clients that are forwarded read on followers.
    pub follower_reads: bool,
    /// Keep the state machines on disk. Has no effect on the resharding workload.
    pub on_disk: bool,
    /// Replace the usual faults with those of on-disk state machines. Implies `on_disk`.
    pub machine_faults: bool,
    /// Run health checks and relays. Without another workload, the run has one lasting fault.
    pub degraded: bool,
    /// In the resharding workload, make log entries so small that most writes are staged.
    pub staging: bool,
    /// Let nodes of another cluster take over addresses, and upgrade the cluster in some runs.
    pub strangers: bool,
    /// Run flow control on slow links. Without another workload, a saturated link is the one fault.
    pub bandwidth: bool,
    /// Split groups in place and recover them, instead of the other workloads. Of the other
    /// settings, only `repair`, `on_disk`, `short_turns`, leases and the trace apply.
    pub splits: bool,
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
    /// Plants a bug.
    #[must_use]
    pub fn with_bug(self, bug: Bug) -> Self {
        Self { bug: Some(bug), ..self }
    }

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
        self.transactions || self.scripts
    }

    pub(crate) fn is_on_disk(self) -> bool {
        self.on_disk || self.machine_faults
    }

    /// Returns the planted bug, if it is in the simulator itself.
    pub(crate) fn plant(self) -> Option<Plant> {
        self.bug.and_then(Bug::in_simulator)
    }
}
