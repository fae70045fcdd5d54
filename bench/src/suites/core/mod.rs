//! `bench core`: consensus cores in one thread, without I/O, in alternating rounds.

mod commit;
mod idle;
mod instructions;
mod table;

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

use crate::cores::{self, PAYLOAD_BYTES, System};
use crate::error::BenchError;
use crate::machine::Machine;
use crate::report::{Figures, Verdict, judge, print_goals};
use table::Table;

/// The name of ours.
const OURS: &str = "FlareDB";
/// Entries per round with `--quick`, and otherwise.
const ENTRIES: (usize, usize) = (40_000, 200_000);
/// Rounds with `--quick`, and otherwise.
const ROUNDS: (usize, usize) = (5, 9);

/// Shown after the help of the suite.
const EXAMPLES: &str = "Examples:
  bench core --quick
  bench core --json core.json
  bench core --batch 1,16 --rounds 15 --instructions

To include omnipaxos and raft-rs: cargo run --release -p bench --features peers -- core
Method: bench/README.md";

/// What to measure, and how long.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CoreArgs {
    /// Use fewer entries, rounds and ticks: under 30 s, but noisier.
    #[arg(long)]
    quick: bool,
    /// Batch sizes (commands per proposal), comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "1,8,64")]
    batch: Vec<usize>,
    /// Entries per round [default: 200000, or 40000 with --quick].
    #[arg(long)]
    entries: Option<usize>,
    /// Number of rounds; each measures every core once [default: 9, or 5 with --quick].
    #[arg(long)]
    rounds: Option<usize>,
    /// Number of idle groups for every consensus core.
    #[arg(long, default_value_t = 10_000)]
    groups: usize,
    /// Number of idle groups for an extra FlareDB-only measurement; 0 skips it.
    #[arg(long, default_value_t = 100_000)]
    groups_alone: usize,
    /// Also count instructions per entry; needs valgrind and takes a minute.
    #[arg(long)]
    instructions: bool,
    /// Also write the results to this file as JSON.
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,
}

/// What `bench core-bare` does.
#[derive(Clone, Debug, Args)]
pub(crate) struct BareArgs {
    /// Name of the consensus core.
    #[arg(long, default_value = "FlareDB")]
    core: String,
    /// Batch size (commands per proposal).
    #[arg(long, default_value_t = 1)]
    batch: usize,
    /// Number of entries to commit after the warm-up.
    #[arg(long, default_value_t = 10_000)]
    entries: usize,
    /// Preallocated log capacity, in entries [default: same as --entries].
    #[arg(long)]
    room: Option<usize>,
}

/// What was measured of one core.
#[derive(Debug)]
struct Rounds {
    core: &'static str,
    /// One per round; one in all for what does not vary.
    rounds: Vec<f64>,
}

/// Everything `bench core` found.
#[derive(Debug, Serialize)]
pub(crate) struct CoreReport {
    machine: Machine,
    payload_bytes: usize,
    entries: usize,
    pub(crate) figures: Figures,
    pub(crate) verdicts: Vec<Verdict>,
}

/// Measures and prints.
pub(crate) fn run(args: &CoreArgs) -> Result<CoreReport, BenchError> {
    let choose = |(quick, thorough)| if args.quick { quick } else { thorough };
    let rounds = args.rounds.unwrap_or(choose(ROUNDS));
    let entries = args.entries.unwrap_or(choose(ENTRIES));
    if rounds == 0 || entries == 0 || args.batch.contains(&0) || args.groups == 0 {
        let zero = "--rounds, --entries, --batch and --groups must be positive";
        return Err(BenchError::Usage(zero.to_owned()));
    }
    let systems = cores::systems();
    let machine = Machine::look();
    machine.print();
    println!();
    println!("one thread, no I/O; medians of {rounds} alternating rounds (min..max);");
    println!("ratio: FlareDB divided by the peer, median of the per-round ratios");
    if systems.len() == 1 {
        println!("FlareDB only; build with --features peers to include omnipaxos and raft-rs");
    }
    println!();
    table::print_head();
    let mut table = Table::default();
    commit::rates(&systems, args, rounds, entries, &mut table)?;
    commit::allocations(&systems, args, &mut table)?;
    if args.instructions {
        instructions::measure(&systems, &args.batch, &mut table)?;
    }
    idle::measure(&systems, args, rounds, &mut table)?;
    table::print_notes();
    let Table { figures, goals } = table;
    let verdicts = judge(&figures, &goals);
    print_goals(&verdicts);
    Ok(CoreReport { machine, payload_bytes: PAYLOAD_BYTES, entries, figures, verdicts })
}

/// One core commits, and nothing else happens.
pub(crate) fn bare(args: &BareArgs) -> Result<(), BenchError> {
    let named = |system: &System| system.name.eq_ignore_ascii_case(&args.core);
    let system = cores::systems().into_iter().find(named);
    let system = system.ok_or_else(|| {
        BenchError::Usage(format!("unknown core {}; peers need --features peers", args.core))
    })?;
    if args.batch == 0 {
        return Err(BenchError::Usage("--batch must be positive".to_owned()));
    }
    (system.bare)(args.batch, args.entries, args.room.unwrap_or(args.entries))
}

/// Rounds in which everyone is measured, each time somebody else first.
fn alternate(
    systems: &[System],
    rounds: usize,
    mut measure: impl FnMut(usize) -> Result<f64, BenchError>,
) -> Result<Vec<Rounds>, BenchError> {
    let new = |system: &System| Rounds { core: system.name, rounds: Vec::new() };
    let mut figures: Vec<_> = systems.iter().map(new).collect();
    for round in 0..rounds {
        for turn in 0..systems.len() {
            let at = (turn + round) % systems.len();
            figures[at].rounds.push(measure(at)?);
        }
    }
    Ok(figures)
}
