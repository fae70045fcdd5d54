//! Subcommand implementations.

pub(crate) mod plants;
pub(crate) mod replay;
pub(crate) mod swarm;
mod total;

use std::process::ExitCode;
use std::sync::LazyLock;

use clap::ValueEnum;
use clap::builder::PossibleValue;
use sim::{
    AutopilotPlant, CutPlant, DegradedPlant, DiskPlant, MessagingPlant, Plant, RepairPlant,
    ReshardPlant, Scenario, StallPlant, TransactionPlant,
};

/// A value of `--plant`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    Base(Plant),
    Cores(sim::CoresPlant),
    Collection(sim::CollectionPlant),
    Messaging(MessagingPlant),
    Repair(RepairPlant),
    Reshard(ReshardPlant),
    Cut(CutPlant),
    Transaction(TransactionPlant),
    Script(sim::ScriptPlant),
    Autopilot(AutopilotPlant),
    Stall(StallPlant),
    Disk(DiskPlant),
    Degraded(DegradedPlant),
    Stranger(sim::StrangerPlant),
}

impl Bug {
    fn needs_staging(self) -> bool {
        use ReshardPlant::{PartialCommandApplied, PartsNotRestored};
        matches!(self, Self::Reshard(PartialCommandApplied | PartsNotRestored))
    }

    fn seeds(self) -> u64 {
        match self {
            Self::Base(plant) => plant.seeds(),
            Self::Cores(_) => sim::CORES_PLANT_SEEDS,
            Self::Collection(_) => sim::COLLECTION_PLANT_SEEDS,
            Self::Messaging(plant) => plant.seeds(),
            Self::Repair(_) => RepairPlant::SEEDS,
            Self::Stall(_) => StallPlant::SEEDS,
            Self::Disk(_) => DiskPlant::SEEDS,
            Self::Degraded(_) => DegradedPlant::SEEDS,
            Self::Stranger(_) => sim::StrangerPlant::SEEDS,
            Self::Autopilot(_) => sim::AUTOPILOT_PLANT_SEEDS,
            _ if self.needs_transactions() => sim::TRANSACTION_PLANT_SEEDS,
            _ => sim::RESHARD_PLANT_SEEDS,
        }
    }

    fn needs_transactions(self) -> bool {
        match self {
            _ if self.needs_staging() => false,
            Self::Reshard(ReshardPlant::StaleTableDigest) => false,
            // The bugs in transactions follow the other bugs in handoffs.
            Self::Reshard(plant) => plant > ReshardPlant::NewGroupOwnsAllSlots,
            Self::Transaction(_) | Self::Script(_) => true,
            Self::Base(_)
            | Self::Cores(_)
            | Self::Messaging(_)
            | Self::Repair(_)
            | Self::Collection(_)
            | Self::Cut(_)
            | Self::Stall(_)
            | Self::Disk(_)
            | Self::Degraded(_)
            | Self::Stranger(_)
            | Self::Autopilot(_) => false,
        }
    }
}

impl ValueEnum for Bug {
    fn value_variants<'a>() -> &'a [Self] {
        static ALL: LazyLock<Vec<Bug>> = LazyLock::new(|| {
            let messaging = MessagingPlant::value_variants().iter().copied().map(Bug::Messaging);
            let reshard = ReshardPlant::value_variants().iter().copied().map(Bug::Reshard);
            let base = Plant::value_variants().iter().copied().map(Bug::Base);
            let base =
                base.chain(sim::CoresPlant::value_variants().iter().copied().map(Bug::Cores));
            let base = base.chain(RepairPlant::value_variants().iter().copied().map(Bug::Repair));
            let cuts = CutPlant::value_variants().iter().copied().map(Bug::Cut);
            let stamps = TransactionPlant::value_variants().iter().copied().map(Bug::Transaction);
            let stamps =
                stamps.chain(sim::ScriptPlant::value_variants().iter().copied().map(Bug::Script));
            let autopilot = AutopilotPlant::value_variants().iter().copied().map(Bug::Autopilot);
            let all = base.chain(messaging).chain(reshard).chain(cuts).chain(stamps);
            let collections = sim::CollectionPlant::value_variants().iter().copied();
            let stalls = StallPlant::value_variants().iter().copied().map(Bug::Stall);
            let disks = DiskPlant::value_variants().iter().copied().map(Bug::Disk);
            let all = all.chain(autopilot).chain(collections.map(Bug::Collection));
            let degraded = DegradedPlant::value_variants().iter().copied().map(Bug::Degraded);
            let strangers = sim::StrangerPlant::value_variants().iter().copied().map(Bug::Stranger);
            all.chain(stalls).chain(disks).chain(degraded).chain(strangers).collect()
        });
        &ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let value = match self {
            Self::Base(plant) => plant.to_possible_value(),
            Self::Cores(plant) => plant.to_possible_value(),
            Self::Collection(plant) => plant.to_possible_value(),
            Self::Messaging(plant) => plant.to_possible_value(),
            Self::Repair(plant) => plant.to_possible_value(),
            Self::Autopilot(plant) => plant.to_possible_value(),
            Self::Stall(plant) => plant.to_possible_value(),
            Self::Disk(plant) => plant.to_possible_value(),
            Self::Degraded(plant) => plant.to_possible_value(),
            Self::Stranger(plant) => plant.to_possible_value(),
            Self::Cut(plant) => plant.to_possible_value(),
            Self::Transaction(plant) => plant.to_possible_value(),
            Self::Script(plant) => plant.to_possible_value(),
            Self::Reshard(plant) => plant.to_possible_value(),
        }?;
        let flags = replay::flags(planted(plants::scenario(*self), Some(*self)));
        let with = if flags.is_empty() { "" } else { " with" };
        let description = value.get_help().map(ToString::to_string).unwrap_or_default();
        Some(value.help(format!("{description} [budget: {} seeds{with}{flags}]", self.seeds())))
    }
}

/// `sim invariants`.
pub(crate) fn list_invariants() -> ExitCode {
    let section = |(runs, list): &(&str, &[&str])| format!("{runs}:\n  {}", list.join("\n  "));
    println!("{}", Vec::from_iter(sim::INVARIANTS.iter().map(section)).join("\n\n"));
    ExitCode::SUCCESS
}

/// The name of a planted bug on the command line.
fn name(plant: impl ValueEnum) -> String {
    plant.to_possible_value().map(|v| v.get_name().to_owned()).unwrap_or_default()
}

pub(crate) fn planted(mut scenario: Scenario, bug: Option<Bug>) -> Scenario {
    match bug {
        Some(Bug::Base(plant)) => scenario.options.plant = Some(plant),
        Some(Bug::Cores(plant)) => scenario.cores_plant = Some(plant),
        Some(Bug::Collection(plant)) => scenario.collection_plant = Some(plant),
        Some(Bug::Messaging(plant)) => scenario.messaging_plant = Some(plant),
        Some(Bug::Repair(plant)) => scenario.repair_plant = Some(plant),
        Some(Bug::Reshard(plant)) => scenario.reshard_plant = Some(plant),
        Some(Bug::Stall(plant)) => {
            (scenario.stall_plant, scenario.options.leases) = (Some(plant), true);
            scenario.messaging |= plant == StallPlant::LaggingReplicaAccepts;
        }
        Some(Bug::Disk(plant)) => scenario.disk_plant = Some(plant),
        Some(Bug::Degraded(plant)) => scenario.degraded_plant = Some(plant),
        Some(Bug::Stranger(plant)) => scenario.stranger_plant = Some(plant),
        Some(Bug::Cut(plant)) => scenario.cut_plant = Some(plant),
        Some(Bug::Transaction(plant)) => scenario.transaction_plant = Some(plant),
        Some(Bug::Script(plant)) => scenario.script_plant = Some(plant),
        Some(Bug::Autopilot(plant)) => scenario.autopilot_plant = Some(plant),
        None => {}
    }
    // Without scripts, few batches have several members.
    scenario.staging |= bug.is_some_and(Bug::needs_staging);
    scenario.scripts |= scenario.reshard_plant == Some(ReshardPlant::BatchRepliesSwapped);
    scenario.transactions |= bug.is_some_and(Bug::needs_transactions);
    scenario
}
