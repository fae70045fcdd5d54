//! `bench types`: the write rate, memory and stalls of lists, sets and sorted sets.

mod fill;
mod memory;
mod rates;
mod stalls;

use std::path::PathBuf;

use clap::{Args, ValueEnum, value_parser};
use serde::Serialize;

use crate::error::BenchError;
use crate::load::LoadArgs;
use crate::machine::Machine;
use crate::peers::{FlaredbOptions, Peer, Running};
use crate::process::Scratch;
use crate::report::{Asked, Figures, Goal, Verdict, judge, print_goals};

const EXAMPLES: &str = "Examples:
  bench types --dir /var/lib/flaredb
  bench types --part rates --keys 1 --seconds 5
  bench types --part memory,stalls --elements 100000";

const PEERS: [Peer; 2] = [Peer::Flaredb, Peer::Redis];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Pipelined SET, LPUSH, SADD and ZADD.
    Rates,
    /// Resident memory per element.
    Memory,
    /// The longest stall while a collection is snapshotted, moved and deleted.
    Stalls,
}

/// Arguments of `bench types`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
#[command(mut_arg("bytes", |bytes| bytes.default_value("16")))]
#[command(mut_arg("keys", |keys| keys.default_value("1000")))]
pub(crate) struct TypesArgs {
    /// Parts to run, comma-separated [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    part: Vec<Part>,
    /// Number of elements in the memory and stalls parts.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(10..))]
    elements: u64,
    /// Duration of each rate measurement, in seconds.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of rounds of the rates and stalls parts.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    load: LoadArgs,
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Path of the flaredb binary [default: next to this executable, then on PATH].
    #[arg(long)]
    flaredb: Option<PathBuf>,
    /// Also write the results to this file as JSON.
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,
}

/// The number of FlareDB nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    ThreeNodes,
    /// One node with one core and one group.
    OneNode,
}

impl TypesArgs {
    /// Starts a server without data. Drop the server before its directory.
    fn start(&self, peer: Peer, size: Size) -> Result<(Scratch, Running), BenchError> {
        let (scratch, single) = (Scratch::new(&self.dir, "types")?, size == Size::OneNode);
        let arguments: &[&str] = if single { &["--cores", "1", "--groups", "1"] } else { &[] };
        let arguments = arguments.iter().map(|&word| word.to_owned()).collect();
        let options = FlaredbOptions { binary: self.flaredb.clone(), arguments, single, at: None };
        let running = peer.start(scratch.path(), &options)?;
        running.come_to_rest();
        Ok((scratch, running))
    }
}

/// The results of `bench types`.
#[derive(Debug, Serialize)]
pub(crate) struct TypesReport {
    machine: Machine,
    figures: Figures,
    verdicts: Vec<Verdict>,
}

fn goal(what: String, asked: Asked) -> Goal {
    Goal { what, who: Peer::Flaredb.name(), asked }
}

/// Measures and prints.
pub(crate) fn run(args: &TypesArgs) -> Result<TypesReport, BenchError> {
    let machine = Machine::look();
    machine.print();
    let (mut figures, mut goals) = (Figures::default(), Vec::new());
    let runs = |part| args.part.is_empty() || args.part.contains(&part);
    if runs(Part::Rates) {
        goals.extend(rates::run(args, &mut figures)?);
    }
    if runs(Part::Memory) {
        goals.extend(memory::run(args, &mut figures)?);
    }
    if runs(Part::Stalls) {
        goals.extend(stalls::run(args, &mut figures)?);
    }
    let verdicts = judge(&figures, &goals);
    print_goals(&verdicts);
    Ok(TypesReport { machine, figures, verdicts })
}
