//! `bench core`: consensus cores in one thread, without I/O, in alternating rounds.

mod idle;
mod instructions;

use clap::Args;
use serde_json::json;

use crate::cores::{self, Corpus, PAYLOAD_BYTES, System};
use crate::error::BenchError;
use crate::heap::Part;
use crate::report::{Better, Bound, Report, Unit, print_figures};
use crate::rounds::schedule;

/// The commands per proposal.
const BATCHES: [usize; 3] = [1, 8, 64];
/// Entries of the pass that counts allocations.
const COUNTED_ENTRIES: usize = 16_384;
/// The goal for allocations per entry: zero, to two decimals.
const NO_ALLOCATION: f64 = 0.004;
const PER_ENTRY: Unit = ("per entry", Better::Less);
/// Entries per round, with and without `--quick`.
const ENTRIES: (usize, usize) = (40_000, 200_000);
/// Rounds, with and without `--quick`.
const ROUNDS: (usize, usize) = (5, 9);

const LEGEND: &str = "\
M/s: million entries per second committed on all three replicas; higher is better.
For all other rows, lower is better. Allocations exclude the commands' payloads.
ns per group: one tick of three replicas; heartbeat every 10 ticks (omnipaxos: 100)
omnipaxos*: with batch_size set, which delays commands until a batch is full";

const EXAMPLES: &str = "Examples:
  bench core --quick
  bench core --json core.json
  bench core --rounds 15 --instructions

To include omnipaxos and raft-rs: cargo run --release -p bench --features peers -- core
Method: bench/README.md";

/// Arguments of `bench core`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CoreArgs {
    /// Use fewer entries, rounds and ticks: under 30 s, but noisier.
    #[arg(long)]
    quick: bool,
    /// Number of rounds; each measures every core once [default: 9, or 5 with --quick].
    #[arg(long)]
    rounds: Option<usize>,
    /// Also count instructions per entry; needs valgrind and takes a minute.
    #[arg(long)]
    instructions: bool,
}

/// Arguments of `bench core-bare`.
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

pub(crate) fn run(args: &CoreArgs) -> Result<Report, BenchError> {
    let choose = |(quick, thorough)| if args.quick { quick } else { thorough };
    let rounds = args.rounds.unwrap_or(choose(ROUNDS));
    let entries = choose(ENTRIES);
    if rounds == 0 {
        return Err(BenchError::Usage("--rounds must be positive".to_owned()));
    }
    let systems = cores::systems();
    println!("one thread, no I/O; {rounds} alternating rounds");
    if systems.len() == 1 {
        println!("FlareDB only; build with --features peers to include omnipaxos and raft-rs");
    }
    let mut report = Report::default();
    for batch in BATCHES {
        rates(&systems, batch, rounds, entries.next_multiple_of(batch), &mut report)?;
    }
    for batch in BATCHES {
        allocations(&systems, batch, &mut report)?;
    }
    if args.instructions {
        instructions::measure(&systems, &BATCHES, &mut report)?;
    }
    idle::measure(&systems, args, rounds, &mut report)?;
    print_figures(report.figures(), LEGEND);
    Ok(report.with_details(json!({ "payload_bytes": PAYLOAD_BYTES, "entries": entries })))
}

/// Measures the commit rate, in million entries per second.
fn rates(
    systems: &[System],
    batch: usize,
    rounds: usize,
    entries: usize,
    report: &mut Report,
) -> Result<(), BenchError> {
    let (corpus, what) = (Corpus::new(), format!("propose to commit, batch {batch}"));
    add_rounds(report, &what, ("M/s", Better::More), systems, rounds, |at| {
        let elapsed = (systems[at].commit)(&corpus, batch, entries)?;
        Ok(entries as f64 / elapsed.as_secs_f64() / 1e6)
    })?;
    report.judge(&what, Bound::Ratio(if batch == 1 { 2.0 } else { 2.5 }, "omnipaxos"));
    Ok(())
}

/// Counts heap allocations per entry, of the leader and of all three replicas.
fn allocations(systems: &[System], batch: usize, report: &mut Report) -> Result<(), BenchError> {
    let (corpus, entries) = (Corpus::new(), COUNTED_ENTRIES.next_multiple_of(batch));
    let name = |whose| format!("allocations, batch {batch}, {whose}");
    for system in systems {
        let tallies = (system.count)(&corpus, batch, entries)?;
        let per_entry = |part| tallies.of(part).allocations as f64 / entries as f64;
        let (leader, followers) = (per_entry(Part::Leader), per_entry(Part::Follower));
        report.add(&name("leader"), system.who(), PER_ENTRY, vec![leader]);
        report.add(&name("all replicas"), system.who(), PER_ENTRY, vec![leader + followers]);
    }
    report.judge(&name("leader"), Bound::Value(NO_ALLOCATION));
    Ok(())
}

/// Runs only the commit loop of one core.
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

/// Runs the rounds and adds one figure per system. `measure` takes the index of a system.
fn add_rounds(
    report: &mut Report,
    what: &str,
    unit: Unit,
    systems: &[System],
    rounds: usize,
    mut measure: impl FnMut(usize) -> Result<f64, BenchError>,
) -> Result<(), BenchError> {
    println!("measuring {what}");
    let mut values = vec![Vec::new(); systems.len()];
    for (_, &at) in schedule(&Vec::from_iter(0..systems.len()), rounds) {
        values[at].push(measure(at)?);
    }
    for (system, values) in systems.iter().zip(values) {
        report.add(what, system.who(), unit, values);
    }
    Ok(())
}
