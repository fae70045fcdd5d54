//! The planted bugs of the simulator and of the libraries, as one type.
//!
//! A bug is a variant in the `plant.rs` of the crate that has it, and an arm in [`searches`] says
//! where it is searched for. The compiler rejects a variant without an arm. The command line and
//! the tests take their lists from these two places.

mod searches;

use std::fmt;
use std::sync::LazyLock;

use clap::ValueEnum;
use clap::builder::PossibleValue;
use engine::internal::plant_switch;
use net::identity::IdentityPlant;

use self::searches::Search;
use crate::{Plant, Scenario};

/// Defines [`Bug`] from each enum of bugs and the function that returns their searches.
macro_rules! bugs {
    ($($(#[$doc:meta])* $family:ident($plant:ty) => $search:path,)*) => {
        /// A deliberate bug that the checks must detect: a value of `--plant`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $($(#[$doc])* $family($plant),)*
        }

        impl Bug {
            /// Returns the variants of all enums, also those that have no search.
            fn declared() -> Vec<Self> {
                let mut all = Vec::new();
                $(all.extend(<$plant>::value_variants().iter().copied().map(Self::$family));)*
                all
            }

            fn name_and_description(self) -> Option<PossibleValue> {
                match self {
                    $(Self::$family(plant) => plant.to_possible_value(),)*
                }
            }

            fn search(self) -> Search {
                match self {
                    $(Self::$family(plant) => $search(plant),)*
                }
            }

            fn set_switch(self) {
                match self {
                    $(Self::$family(plant) => plant_switch::set(Some(plant)),)*
                }
            }
        }
    };
}

bugs! {
    /// In a simulated host, disk, state machine or client.
    Simulator(Plant) => searches::simulator,
    /// In the check of a peer's identity.
    Identity(IdentityPlant) => searches::identity,
    /// In the engine.
    Engine(engine::plant::Plant) => searches::engine,
    /// In the autopilot.
    Autopilot(autopilot::plant::AutopilotPlant) => searches::autopilot,
    /// In the crate `ranges`.
    Ranges(ranges::plant::Plant) => searches::ranges,
    /// In FlareDB's handoffs or transactions.
    Flaredb(flaredb::plant::Plant) => searches::flaredb,
    /// In FlareDB's collections or blocking commands.
    Collection(flaredb::plant::CollectionPlant) => searches::collection,
    /// In FlareDB's scripts.
    Script(flaredb::plant::ScriptPlant) => searches::script,
}

impl Bug {
    /// Returns every bug that a [`Scenario`] can detect.
    #[must_use]
    pub fn all() -> &'static [Self] {
        static ALL: LazyLock<Vec<Bug>> =
            LazyLock::new(|| Bug::declared().into_iter().filter(|bug| bug.seeds() > 0).collect());
        &ALL
    }

    /// Returns the seed budget: a seed in `0..seeds()` must detect this bug.
    #[must_use]
    pub fn seeds(self) -> u64 {
        self.search().seeds
    }

    /// Returns the invariant through which the system tier expects to detect this bug, if it does.
    #[must_use]
    pub fn invariant(self) -> Option<&'static str> {
        self.search().invariant
    }

    /// Returns the scenario in which this bug is searched for, without the bug.
    #[must_use]
    pub fn baseline(self) -> Scenario {
        self.add_workload(Scenario::default())
    }

    /// Turns on the settings without which this bug has no effect.
    pub(crate) fn add_workload(self, mut scenario: Scenario) -> Scenario {
        (self.search().workload)(&mut scenario);
        scenario
    }

    /// Enables the bug on the calling thread, if its code asks the switch.
    pub(crate) fn enable(self) {
        match self {
            Self::Simulator(Plant::VoteReleasedEarly) => {
                Self::Engine(engine::plant::Plant::CommitIgnoresHolder).set_switch();
            }
            // These are passed as settings. The switch would also turn off assertions.
            Self::Simulator(_) | Self::Identity(_) => {}
            _ => self.set_switch(),
        }
    }

    pub(crate) fn in_simulator(self) -> Option<Plant> {
        if let Self::Simulator(plant) = self { Some(plant) } else { None }
    }

    pub(crate) fn in_identity(self) -> Option<IdentityPlant> {
        if let Self::Identity(plant) = self { Some(plant) } else { None }
    }
}

/// Writes its name on the command line.
impl fmt::Display for Bug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name_and_description().ok_or(fmt::Error)?.get_name())
    }
}

impl ValueEnum for Bug {
    fn value_variants<'a>() -> &'a [Self] {
        Self::all()
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let (value, flags) = (self.name_and_description()?, self.baseline().flags());
        let with = if flags.is_empty() { "" } else { " with" };
        let description = value.get_help().map(ToString::to_string).unwrap_or_default();
        Some(value.help(format!("{description} [budget: {} seeds{with}{flags}]", self.seeds())))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_two_bugs_have_the_same_name() {
        let mut names = BTreeSet::new();
        for bug in Bug::declared() {
            assert!(names.insert(bug.to_string()), "rename one of the two bugs `{bug}`");
        }
    }
}
