//! Command-line interface of the simulator.

mod cli;

use std::ops::Range;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use flaredb_settings::values::parse_duration;
use sim::{Bug, Options, Scenario};

/// Simulate a FlareDB cluster with fault injection. A seed reproduces a run exactly.
#[derive(Debug, Parser)]
#[command(
    version,
    after_help = "Examples:
  sim run --seed 7                       run one seed; print the trace if it fails
  sim swarm --seeds 0..1000              run 1,000 seeds, twice each, on all CPUs
  sim replay --seed 7 --until 4200ms     print the last trace lines before that time
  sim replay --seed 7 --until 4.2s --verbose | less
                                         print the whole trace up to that time
  sim swarm --seeds 0..50 --plant forget-vote
                                         see which seeds detect a planted bug
  sim swarm --seeds 0..100 --messaging   add forwarding, pipelines and mail between groups
  sim swarm --seeds 0..100 --reshard     split, merge and move slots under Redis clients
  sim swarm --seeds 0..100 --transactions
                                         run transactions across groups while slots move
  sim swarm --seeds 0..100 --repair      corrupt, empty and roll back disks, and repair them
  sim swarm --seeds 0..100 --autopilot   let the autopilot repair, balance, split and merge
  sim swarm --seeds 0..100 --combined    run repair, the autopilot, core changes, handoffs,
                                         transactions and scripts together
  sim plants                             check that every planted bug is detected

On an invariant violation, prints a BROKEN line and a replay command, and exits with code 1.
`sim invariants` explains its name. See engine/docs/internals/TESTING.md for the fault model."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one seed.
    Run(RunArgs),
    /// Run a range of seeds, each twice and with its own cluster size and fault mix.
    Swarm(SwarmArgs),
    /// Run one seed and print its trace.
    Replay(ReplayArgs),
    /// Plant each known bug and check that it is detected within its seed budget.
    Plants(PlantsArgs),
    /// List the invariants and their meanings.
    Invariants,
}

// The flags that `run`, `replay` and `swarm` share.
#[derive(Debug, Args)]
struct ScenarioArgs {
    /// Bug to plant, which turns on the flags that it needs [default: none].
    #[arg(long, value_enum)]
    plant: Option<Bug>,
    /// Force membership changes; otherwise about half of the seeds have them.
    #[arg(long)]
    members: bool,
    /// Read on every replica under leases, and add clock drift and faults that target them.
    #[arg(long)]
    leases: bool,
    /// Also run request forwarding, pipelines and mail between groups.
    #[arg(long)]
    messaging: bool,
    /// Split, merge and move slots while Redis clients run.
    #[arg(long, conflicts_with_all = ["messaging"])]
    reshard: bool,
    /// With --reshard, also take consistent cuts.
    #[arg(long, requires = "reshard")]
    cuts: bool,
    /// Run transactions across groups while slots move and cuts are taken.
    #[arg(long, conflicts_with_all = ["messaging"])]
    transactions: bool,
    /// With --transactions, send most requests as Lua scripts.
    #[arg(long, requires = "transactions")]
    scripts: bool,
    /// Give the nodes different core counts, and change them at restarts.
    #[arg(long)]
    cores: bool,
    /// Also corrupt, empty and roll back disks, which the nodes repair by themselves.
    #[arg(long, conflicts_with_all = ["messaging"])]
    repair: bool,
    /// Let nodes of another cluster take over addresses, also during a first start or an upgrade.
    #[arg(long)]
    strangers: bool,
    /// Run the autopilot under Redis clients, with one node down for a long time.
    #[arg(long, conflicts_with_all = ["messaging"])]
    autopilot: bool,
    /// With --reshard, run queues with moves across slots and blocked consumers.
    #[arg(long, requires = "reshard", conflicts_with_all = ["cuts", "transactions", "autopilot"])]
    collections: bool,
    /// Shorthand for --repair --autopilot --cores --transactions --scripts.
    #[arg(long, conflicts_with_all = ["messaging", "collections"])]
    combined: bool,
    /// Run short loop iterations between inputs, as busy shards do.
    #[arg(long)]
    short_turns: bool,
    /// Also stall single shards, and end time slices after a few entries or reads.
    #[arg(long)]
    stalls: bool,
    /// Run health checks and relays; without another workload, inject one lasting fault.
    #[arg(long)]
    degraded: bool,
    /// Run flow control on slow links; without another workload, only saturate one link.
    #[arg(long)]
    bandwidth: bool,
    /// With --messaging, send the reads of forwarded clients to followers.
    #[arg(long)]
    follower_reads: bool,
    /// Keep the state machines on disk; no effect on the resharding workload.
    #[arg(long)]
    on_disk: bool,
    /// Delay, fail and roll back on-disk state machines, in place of the usual faults.
    #[arg(long)]
    machine_faults: bool,
    /// With --reshard or --transactions, make log entries so small that most writes are staged.
    #[arg(long)]
    staging: bool,
    /// Split groups in place and recover them, with repairs, cuts and full databases.
    #[arg(long, conflicts_with_all = NOT_WITH_SPLITS)]
    splits: bool,
    /// Run a service on `ranges` through splits, growth, a dead node, merges and a restore.
    #[arg(long, conflicts_with_all = NOT_WITH_SPLITS)]
    #[arg(conflicts_with_all = ["splits", "repair", "short_turns"])]
    ranges: bool,
    /// With --ranges: give replicas wrong rows or bad blocks, which must be found and repaired.
    #[arg(long, requires = "ranges")]
    damage: bool,
    /// With --ranges: run transactions that read and scan, and snapshots.
    #[arg(long, requires = "ranges", conflicts_with = "damage", group = "has_remote_form")]
    closures: bool,
    /// With --ranges: limit the round trips of requests on healthy nodes, alone and on hot keys.
    #[arg(long, requires = "ranges", conflicts_with_all = ["damage", "closures"])]
    round_trips: bool,
    /// With --ranges: run timers, messages and watchers, and restore them from a backup.
    #[arg(long, requires = "ranges", conflicts_with_all = ["damage", "closures", "round_trips"])]
    #[arg(group = "has_remote_form")]
    outboxes: bool,
    /// With --ranges: limit the delays in other ranges while one range or one node is out.
    #[arg(long, requires = "ranges", conflicts_with_all = ["damage", "round_trips"])]
    #[arg(conflicts_with = "has_remote_form")]
    lateness: bool,
    /// With --closures or --outboxes: use remote clients, whose connections fail.
    #[arg(long, requires = "has_remote_form")]
    remote: bool,
}

impl ScenarioArgs {
    fn scenario(&self) -> Scenario {
        let Self { plant, members, leases, messaging, reshard, .. } = *self;
        let mut scenario = Scenario::from(Options { members, leases, ..Options::default() });
        scenario.bug = plant;
        scenario.collections = self.collections;
        scenario.autopilot = self.autopilot;
        scenario.scripts = self.scripts;
        scenario.short_turns = self.short_turns;
        scenario.strangers = self.strangers;
        scenario.stalls = self.stalls;
        scenario.degraded = self.degraded;
        scenario.bandwidth = self.bandwidth;
        scenario.on_disk = self.on_disk;
        scenario.machine_faults = self.machine_faults;
        scenario.staging = self.staging;
        scenario.splits = self.splits;
        scenario.ranges = self.ranges;
        scenario.damage = self.damage;
        scenario.closures = self.closures;
        scenario.outboxes = self.outboxes;
        scenario.lateness = self.lateness;
        scenario.remote = self.remote;
        scenario.round_trips = self.round_trips;
        scenario.follower_reads = self.follower_reads;
        let scenario = scenario
            .with_repair(self.repair)
            .with_messaging(messaging)
            .with_reshard(reshard)
            .with_cores(self.cores)
            .with_cuts(self.cuts)
            .with_transactions(self.transactions);
        if self.combined { scenario.combined() } else { scenario }
    }
}

/// The flags that do not apply to the split workload.
const NOT_WITH_SPLITS: [&str; 13] = [
    "messaging",
    "reshard",
    "transactions",
    "autopilot",
    "combined",
    "cores",
    "strangers",
    "stalls",
    "degraded",
    "bandwidth",
    "follower_reads",
    "machine_faults",
    "staging",
];

/// The flags whose scenarios inject faults of their own.
const OWN_FAULTS: [&str; 7] =
    ["ranges", "splits", "reshard", "transactions", "repair", "autopilot", "combined"];

#[derive(Debug, Args)]
struct RunArgs {
    /// Random seed; the same seed reproduces the same run.
    #[arg(long)]
    seed: u64,
    #[command(flatten)]
    flags: ScenarioArgs,
    /// Corrupt, roll back or wipe a majority of the disks, which Raft does not tolerate.
    #[arg(long, conflicts_with_all = OWN_FAULTS, conflicts_with = "cores")]
    beyond: bool,
    /// Inject no fault except a crash at this WAL operation, counted from 1.
    #[arg(long, conflicts_with_all = OWN_FAULTS)]
    dies_at: Option<u64>,
}

impl RunArgs {
    fn scenario(&self) -> Scenario {
        let mut scenario = self.flags.scenario();
        scenario.options.beyond = self.beyond;
        scenario.options.dies_at = self.dies_at;
        scenario
    }
}

#[derive(Debug, Args)]
struct SwarmArgs {
    /// Seed range FIRST..END, excluding END.
    #[arg(long, value_parser = seeds, default_value = "0..100")]
    seeds: Range<u64>,
    #[command(flatten)]
    flags: ScenarioArgs,
}

#[derive(Debug, Args)]
struct ReplayArgs {
    #[command(flatten)]
    run: RunArgs,
    /// Stop at this virtual time, such as 4200ms or 4.2s [default: end of the run].
    #[arg(long, value_parser = parse_duration)]
    until: Option<Duration>,
    /// Print the whole trace instead of the last 80 lines.
    #[arg(long)]
    verbose: bool,
}

#[derive(Debug, Args)]
struct PlantsArgs {
    /// Bug to check [default: all].
    #[arg(long, value_enum)]
    plant: Option<Bug>,
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let parse = |part: &str| part.parse::<u64>().map_err(|error| format!("{part:?}: {error}"));
    let (first, end) = text.split_once("..").ok_or("expected FIRST..END, such as 0..100")?;
    let seeds = parse(first)?..parse(end)?;
    if seeds.is_empty() { Err("END must be greater than FIRST".to_owned()) } else { Ok(seeds) }
}

fn main() -> ExitCode {
    sim::panic_into_reports();
    match Cli::parse().command {
        Command::Run(args) => cli::swarm::run_seed(&args),
        Command::Swarm(args) => cli::swarm::run_seeds(&args),
        Command::Replay(args) => cli::replay::replay(&args),
        Command::Plants(args) => cli::plants::search(&args),
        Command::Invariants => cli::list_invariants(),
    }
}
