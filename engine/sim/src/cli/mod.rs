//! Subcommand implementations.

pub(crate) mod plants;
pub(crate) mod replay;
pub(crate) mod swarm;
mod total;

use std::process::ExitCode;
use std::sync::LazyLock;

use clap::ValueEnum;
use clap::builder::PossibleValue;
use sim::{DegradedPlant, DiskPlant, RepairPlant, ReshardPlant, Scenario, StallPlant};

/// Defines [`Bug`] from each family of planted bugs and its field in a [`Scenario`].
macro_rules! bug_families {
    ($($family:ident($plant:ty) => $($field:ident).+,)*) => {
        /// A value of `--plant`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Bug {
            $($family($plant),)*
        }

        impl Bug {
            fn all() -> Vec<Self> {
                let mut all = Vec::new();
                $(all.extend(<$plant>::value_variants().iter().copied().map(Self::$family));)*
                all
            }

            fn name_and_help(self) -> Option<PossibleValue> {
                match self {
                    $(Self::$family(plant) => plant.to_possible_value(),)*
                }
            }

            fn plant_in(self, scenario: &mut Scenario) {
                match self {
                    $(Self::$family(plant) => scenario.$($field).+ = Some(plant),)*
                }
            }

            fn of_scenario(scenario: Scenario) -> Option<Self> {
                None$(.or(scenario.$($field).+.map(Self::$family)))*
            }
        }
    };
}

bug_families! {
    Base(sim::Plant) => options.plant,
    Cores(sim::CoresPlant) => cores_plant,
    Repair(sim::RepairPlant) => repair_plant,
    Messaging(sim::MessagingPlant) => messaging_plant,
    Reshard(sim::ReshardPlant) => reshard_plant,
    Cut(sim::CutPlant) => cut_plant,
    Transaction(sim::TransactionPlant) => transaction_plant,
    Script(sim::ScriptPlant) => script_plant,
    Autopilot(sim::AutopilotPlant) => autopilot_plant,
    Collection(sim::CollectionPlant) => collection_plant,
    Stall(sim::StallPlant) => stall_plant,
    Disk(sim::DiskPlant) => disk_plant,
    Degraded(sim::DegradedPlant) => degraded_plant,
    Stranger(sim::StrangerPlant) => stranger_plant,
    Bandwidth(sim::BandwidthPlant) => bandwidth_plant,
    Split(sim::SplitPlant) => split_plant,
    Range(sim::RangePlant) => range_plant,
    Lease(sim::LeasePlant) => lease_plant,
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
            Self::Bandwidth(_) => sim::BandwidthPlant::SEEDS,
            Self::Split(_) => sim::SplitPlant::SEEDS,
            Self::Range(_) => sim::RangePlant::SEEDS,
            Self::Lease(_) => sim::LeasePlant::SEEDS,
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
            Self::Lease(plant) => plant == sim::LeasePlant::VoteReleasedEarly,
            _ => false,
        }
    }
}

impl ValueEnum for Bug {
    fn value_variants<'a>() -> &'a [Self] {
        static ALL: LazyLock<Vec<Bug>> = LazyLock::new(Bug::all);
        &ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let value = self.name_and_help()?;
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
fn name(plant: Bug) -> String {
    plant.name_and_help().map(|v| v.get_name().to_owned()).unwrap_or_default()
}

pub(crate) fn planted(mut scenario: Scenario, bug: Option<Bug>) -> Scenario {
    let Some(bug) = bug else { return scenario };
    bug.plant_in(&mut scenario);
    scenario.options.leases |= matches!(bug, Bug::Stall(_) | Bug::Lease(_));
    scenario.messaging |= bug == Bug::Stall(StallPlant::LaggingReplicaAccepts);
    scenario.staging |= bug.needs_staging();
    // Without scripts, few batches have several members.
    scenario.scripts |= scenario.reshard_plant == Some(ReshardPlant::BatchRepliesSwapped);
    scenario.transactions |= bug.needs_transactions();
    scenario
}
