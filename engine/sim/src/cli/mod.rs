//! Subcommand implementations.

pub(crate) mod plants;
pub(crate) mod replay;
pub(crate) mod swarm;
mod total;

use clap::ValueEnum;
use sim::{Options, Plant};

/// The name of a planted fault on the command line.
fn name(plant: Plant) -> String {
    plant.to_possible_value().map(|v| v.get_name().to_owned()).unwrap_or_default()
}

fn planted(plant: Option<Plant>) -> Options {
    Options { plant, ..Options::default() }
}
