//! `bench shards`: durable writes and linearizable reads on one node, by shard count. Requests are
//! submitted through the library API on the shards' own threads, with callbacks or from tasks.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use engine::{ApplyBatch, Engine, EngineConfig, GroupId, ShardHandle, StateMachine};
use serde::Serialize;

use crate::error::BenchError;
use crate::machine::Machine;
use crate::meter::{Meter, Usage};
use crate::process::Scratch;
use crate::report::{Asked, Better, Figures, Goal, Role, Verdict, judge, median, print_goals};

const EXAMPLES: &str = "Examples:
  bench shards --dir /var/lib/flaredb
  bench shards --shards 1,2,4,8 --seconds 5 --rounds 5
  bench shards --work write,awaited-write --outstanding 64";

/// Durable writes per second that two shards are to reach.
const WRITES_OF_TWO: f64 = 1.5e6;
/// The rate of awaited writes that is to be reached, relative to writes with callbacks.
const AWAITED_RATIO: f64 = 0.9;
/// Groups of each shard.
const GROUPS: usize = 4;
const WARMUP: Duration = Duration::from_millis(500);

/// What `bench shards` is asked for.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ShardsArgs {
    /// Shard counts, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "1,2")]
    shards: Vec<usize>,
    /// Workloads, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "write,awaited-write,read")]
    work: Vec<Work>,
    /// Requests in flight per shard.
    #[arg(long, default_value_t = 1024)]
    outstanding: usize,
    /// Command size, in bytes; small commands keep the run CPU-bound.
    #[arg(long, default_value_t = 16)]
    bytes: usize,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Number of rounds.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Also write the results to this file as JSON.
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,
}

/// What is asked of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Work {
    /// Durable writes with callbacks.
    Write,
    /// Durable writes, awaited by one task per request in flight.
    AwaitedWrite,
    /// Linearizable reads with callbacks.
    Read,
}

impl Work {
    fn title(self) -> &'static str {
        match self {
            Self::Write => "durable writes",
            Self::AwaitedWrite => "awaited durable writes",
            Self::Read => "linearizable reads",
        }
    }
}

/// One run.
#[derive(Debug, Serialize)]
struct Run {
    shards: usize,
    work: Work,
    round: usize,
    per_second: f64,
    log_writes_per_second: f64,
    usage: Usage,
}

/// Everything `bench shards` found.
#[derive(Debug, Serialize)]
pub(crate) struct ShardsReport {
    machine: Machine,
    runs: Vec<Run>,
    pub(crate) figures: Figures,
    pub(crate) verdicts: Vec<Verdict>,
}

/// Counts its commands.
#[derive(Default)]
struct Counter(u64);

impl StateMachine for Counter {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, _, reply)) = batch.next_entry() {
            self.0 += 1;
            reply.extend_from_slice(&self.0.to_le_bytes());
        }
    }

    fn read(&mut self, _query: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.0.to_le_bytes());
    }

    fn digest(&self) -> u64 {
        self.0
    }
}

/// Measures and prints.
pub(crate) fn run(args: &ShardsArgs) -> Result<ShardsReport, BenchError> {
    if args.shards.contains(&0) || args.outstanding == 0 || args.seconds == 0 {
        let zero = "--shards, --outstanding and --seconds must be positive";
        return Err(BenchError::Usage(zero.to_owned()));
    }
    let mut report = ShardsReport {
        machine: Machine::look(),
        runs: Vec::new(),
        figures: Figures::default(),
        verdicts: Vec::new(),
    };
    report.machine.print();
    println!();
    for round in 1..=args.rounds {
        for &shards in &args.shards {
            for &work in &args.work {
                let run = measure(args, shards, work, round)?;
                println!(
                    "round {round}  {shards} shard(s)  {:<12}  {:>10.0}/s  {:.2} cores",
                    format!("{work:?}"),
                    run.per_second,
                    run.usage.own_cores
                );
                report.runs.push(run);
            }
        }
    }
    report.print(args);
    report.judge(args);
    Ok(report)
}

fn measure(args: &ShardsArgs, shards: usize, work: Work, round: usize) -> Result<Run, BenchError> {
    let scratch = Scratch::new(&args.dir, "shards")?;
    let groups = (shards * GROUPS) as u64;
    let config = EngineConfig { shards, ..EngineConfig::single(scratch.path(), groups) };
    let failed = |error: engine::StartError| BenchError::Usage(error.to_string());
    let engine = Engine::builder(config).state_machine(|_| Box::<Counter>::default()).start();
    let engine = engine.map_err(failed)?;
    if !engine.wait_for_leaders(Duration::from_secs(30)) {
        return Err(BenchError::Usage("not all groups elected a leader within 30 s".to_owned()));
    }
    let asked = Arc::new(Load {
        work,
        command: vec![7; args.bytes],
        stop: AtomicBool::new(false),
        done: (0..shards).map(|_| Answers::default()).collect(),
    });
    for shard in 0..shards {
        let (asked, outstanding) = (Arc::clone(&asked), args.outstanding);
        engine.run_on(shard, move |handle| keep_asking(handle, &asked, outstanding));
    }
    thread::sleep(WARMUP);
    let (meter, start) = (Meter::start(scratch.path()), Instant::now());
    let (before, logged) = (asked.total(), log_writes(&engine));
    thread::sleep(Duration::from_secs(args.seconds));
    let (done, seconds) = (asked.total() - before, start.elapsed().as_secs_f64());
    let usage = meter.stop();
    let logged = log_writes(&engine) - logged;
    asked.stop.store(true, Ordering::Relaxed);
    engine.shutdown();
    Ok(Run {
        shards,
        work,
        round,
        per_second: done as f64 / seconds,
        log_writes_per_second: logged as f64 / seconds,
        usage,
    })
}

fn log_writes(engine: &Engine) -> u64 {
    engine.view().shards().iter().map(|shard| shard.wal_writes.read()).sum()
}

/// What all shards of a run are asked.
struct Load {
    work: Work,
    command: Vec<u8>,
    stop: AtomicBool,
    done: Vec<Answers>,
}

/// Answers of one shard, on cache lines of their own: processors fetch them in pairs, and a line
/// that two shards write to goes back and forth between their cores with every answer.
#[derive(Default)]
#[repr(align(128))]
struct Answers(AtomicU64);

impl Load {
    fn total(&self) -> u64 {
        self.done.iter().map(|done| done.0.load(Ordering::Relaxed)).sum()
    }
}

/// Starts the requests of a shard, each followed by the next when it is answered.
fn keep_asking(handle: &ShardHandle, asked: &Arc<Load>, outstanding: usize) {
    let view = handle.view();
    let all = view.groups();
    let groups = all.iter().map(|group| group.id);
    let here: Vec<GroupId> = groups.filter(|g| view.shard_of(*g) == handle.shard()).collect();
    let mut places = here.iter().cycle();
    for _ in 0..outstanding {
        if let Some(group) = places.next() {
            let (own, asked) = (handle.clone(), Arc::clone(asked));
            match asked.work {
                Work::AwaitedWrite => drop(handle.spawn(keep_writing(own, *group, asked))),
                Work::Write | Work::Read => ask(own, *group, asked),
            }
        }
    }
}

async fn keep_writing(handle: ShardHandle, group: GroupId, asked: Arc<Load>) {
    while !asked.stop.load(Ordering::Relaxed) {
        if handle.write_async(group, asked.command.clone()).await.is_ok() {
            asked.done[handle.shard()].0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn ask(handle: ShardHandle, group: GroupId, asked: Arc<Load>) {
    let (work, command) = (asked.work, asked.command.clone());
    let next = handle.clone();
    let then = move |outcome: engine::Outcome| {
        if outcome.is_ok() {
            asked.done[next.shard()].0.fetch_add(1, Ordering::Relaxed);
        }
        if !asked.stop.load(Ordering::Relaxed) {
            ask(next, group, asked);
        }
    };
    match work {
        Work::Write | Work::AwaitedWrite => handle.write(group, command, then),
        Work::Read => handle.read(group, command, then),
    }
}

impl ShardsReport {
    /// Returns the rate of each round.
    fn rates(&self, shards: usize, work: Work) -> Vec<f64> {
        let same = self.runs.iter().filter(|run| run.shards == shards && run.work == work);
        same.map(|run| run.per_second).collect()
    }

    /// Returns the rate of awaited writes relative to callbacks, for each round that has both.
    fn awaited_ratios(&self, shards: usize) -> Vec<f64> {
        let awaited = self.rates(shards, Work::AwaitedWrite).into_iter();
        let rounds = awaited.zip(self.rates(shards, Work::Write));
        rounds.map(|(awaited, callbacks)| awaited / callbacks.max(1.0)).collect()
    }

    fn judge(&mut self, ShardsArgs { shards, work: works, .. }: &ShardsArgs) {
        let mut goals = Vec::new();
        for &work in works {
            for &number in shards {
                let s = if number == 1 { "" } else { "s" };
                let what = format!("in the process, {number} shard{s}, {}", work.title());
                let rounds = self.rates(number, work);
                self.figures.add(&what, (Role::Ours, "FlareDB"), ("/s", Better::More), rounds);
                if work == Work::AwaitedWrite && works.contains(&Work::Write) {
                    let what = format!("awaited / callback writes, {number} shard{s}");
                    let ratios = self.awaited_ratios(number);
                    self.figures.add(&what, (Role::Ours, "FlareDB"), ("x", Better::More), ratios);
                    goals.push(Goal { what, who: "FlareDB", asked: Asked::Figure(AWAITED_RATIO) });
                }
                if (number, work) == (2, Work::Write) {
                    let asked = Asked::Figure(WRITES_OF_TWO);
                    goals.push(Goal { what, who: "FlareDB", asked });
                }
            }
        }
        self.verdicts = judge(&self.figures, &goals);
        print_goals(&self.verdicts);
    }

    fn print(&self, ShardsArgs { shards, work: works, .. }: &ShardsArgs) {
        println!();
        println!(
            "{:>12} {:>6} {:>12} {:>12} {:>6} {:>8}",
            "op", "shards", "ops/s", "WAL writes/s", "cores", "speedup"
        );
        for &work in works {
            let of = |shards: usize, figure: fn(&Run) -> f64| {
                let same = self.runs.iter().filter(|r| r.shards == shards && r.work == work);
                median(same.map(figure))
            };
            for &number in shards {
                let rate = of(number, |run| run.per_second);
                println!(
                    "{:>12} {number:>6} {rate:>12.0} {:>12.0} {:>6.2} {:>8.2}",
                    format!("{work:?}"),
                    of(number, |run| run.log_writes_per_second),
                    of(number, |run| run.usage.own_cores),
                    rate / of(shards[0], |run| run.per_second).max(1.0)
                );
            }
        }
        println!();
        for &number in shards {
            let ratios = self.awaited_ratios(number);
            if !ratios.is_empty() {
                let ratio = median(ratios);
                println!("awaited / callback writes, {number} shard(s): {ratio:.2}");
            }
        }
        println!("Values are medians of the rounds. Writes are durable, reads linearizable.");
        println!("cores: CPU use of the node, including the client, which runs on the shards");
        println!("speedup: ops/s relative to the first shard count");
    }
}
