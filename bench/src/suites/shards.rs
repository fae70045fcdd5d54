//! `bench shards`: durable writes and linearizable reads on one node, by shard count. Requests are
//! submitted through the library API on the shards' own threads, with callbacks or from tasks.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use engine::{ApplyBatch, Engine, EngineConfig, GroupId, ShardHandle, StateMachine};
use serde::Serialize;
use serde_json::json;

use crate::error::BenchError;
use crate::meter::{Meter, Usage};
use crate::process::Scratch;
use crate::report::{Better, Bound, Cells, OURS, Report, median, print_table, ratios};

const EXAMPLES: &str = "Examples:
  bench shards --dir /var/lib/flaredb
  bench shards --shards 1,2,4,8 --seconds 5 --rounds 5
  bench shards --shards 1 --outstanding 64";

const LEGEND: &str = "\
cores: CPU use of the node, including the client, which runs on the shards
speedup: ops/s relative to the first shard count";

/// The goal for durable writes per second with two shards.
const TWO_SHARD_GOAL: f64 = 1.5e6;
/// The goal for the rate of awaited writes, relative to writes with callbacks.
const AWAITED_RATIO: f64 = 0.9;
/// Groups of each shard.
const GROUPS: usize = 4;
/// Small commands keep the run CPU-bound.
const COMMAND_BYTES: usize = 16;
const WARMUP: Duration = Duration::from_millis(500);

/// Arguments of `bench shards`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ShardsArgs {
    /// Shard counts, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "1,2")]
    shards: Vec<usize>,
    /// Requests in flight per shard.
    #[arg(long, default_value_t = 1024)]
    outstanding: usize,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Number of rounds.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

/// The kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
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
    const ALL: [Self; 3] = [Self::Write, Self::AwaitedWrite, Self::Read];

    fn title(self) -> &'static str {
        match self {
            Self::Write => "durable writes",
            Self::AwaitedWrite => "awaited durable writes",
            Self::Read => "linearizable reads",
        }
    }
}

#[derive(Debug, Serialize)]
struct Run {
    shards: usize,
    work: Work,
    round: usize,
    per_second: f64,
    log_writes_per_second: f64,
    usage: Usage,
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

pub(crate) fn run(args: &ShardsArgs) -> Result<Report, BenchError> {
    if args.shards.contains(&0) || args.outstanding == 0 || args.seconds == 0 {
        let zero = "--shards, --outstanding and --seconds must be positive";
        return Err(BenchError::Usage(zero.to_owned()));
    }
    let mut runs = Vec::new();
    for round in 1..=args.rounds {
        for &shards in &args.shards {
            for work in Work::ALL {
                let run = measure(args, shards, work, round)?;
                let (title, rate) = (work.title(), run.per_second);
                println!("round {round}  {shards} shard(s)  {title:<22} {rate:>10.0}/s");
                runs.push(run);
            }
        }
    }
    Ok(report(args, &runs))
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
    let load = Arc::new(Load {
        work,
        command: vec![7; COMMAND_BYTES],
        stop: AtomicBool::new(false),
        done: (0..shards).map(|_| ReplyCount::default()).collect(),
    });
    for shard in 0..shards {
        let (load, outstanding) = (Arc::clone(&load), args.outstanding);
        engine.run_on(shard, move |handle| start_requests(handle, &load, outstanding));
    }
    thread::sleep(WARMUP);
    let (meter, start) = (Meter::start(scratch.path()), Instant::now());
    let (before, logged) = (load.total(), log_writes(&engine));
    thread::sleep(Duration::from_secs(args.seconds));
    let (done, seconds) = (load.total() - before, start.elapsed().as_secs_f64());
    let usage = meter.stop();
    let logged = log_writes(&engine) - logged;
    load.stop.store(true, Ordering::Relaxed);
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

/// The load that all shards of a run share.
struct Load {
    work: Work,
    command: Vec<u8>,
    stop: AtomicBool,
    done: Vec<ReplyCount>,
}

/// The replies of one shard. The alignment prevents false sharing, also on CPUs that prefetch cache
/// lines in pairs.
#[derive(Default)]
#[repr(align(128))]
struct ReplyCount(AtomicU64);

impl Load {
    fn total(&self) -> u64 {
        self.done.iter().map(|done| done.0.load(Ordering::Relaxed)).sum()
    }
}

/// Starts the closed-loop requests of a shard.
fn start_requests(handle: &ShardHandle, load: &Arc<Load>, outstanding: usize) {
    let view = handle.view();
    let all = view.groups();
    let groups = all.iter().map(|group| group.id);
    let local: Vec<GroupId> = groups.filter(|g| view.shard_of(*g) == handle.shard()).collect();
    let mut groups = local.iter().cycle();
    for _ in 0..outstanding {
        if let Some(group) = groups.next() {
            let (own, load) = (handle.clone(), Arc::clone(load));
            match load.work {
                Work::AwaitedWrite => drop(handle.spawn(keep_writing(own, *group, load))),
                Work::Write | Work::Read => submit(own, *group, load),
            }
        }
    }
}

async fn keep_writing(handle: ShardHandle, group: GroupId, load: Arc<Load>) {
    while !load.stop.load(Ordering::Relaxed) {
        if handle.write_async(group, load.command.clone()).await.is_ok() {
            load.done[handle.shard()].0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn submit(handle: ShardHandle, group: GroupId, load: Arc<Load>) {
    let (work, command) = (load.work, load.command.clone());
    let next = handle.clone();
    let then = move |outcome: engine::Outcome| {
        if outcome.is_ok() {
            load.done[next.shard()].0.fetch_add(1, Ordering::Relaxed);
        }
        if !load.stop.load(Ordering::Relaxed) {
            submit(next, group, load);
        }
    };
    match work {
        Work::Write | Work::AwaitedWrite => handle.write(group, command, then),
        Work::Read => handle.read(group, command, then),
    }
}

/// Prints the table, and returns the figures and verdicts.
fn report(args: &ShardsArgs, runs: &[Run]) -> Report {
    let rounds = |shards, work, value: fn(&Run) -> f64| {
        Vec::from_iter(
            runs.iter().filter(|run| (run.shards, run.work) == (shards, work)).map(value),
        )
    };
    let rates = |shards, work| rounds(shards, work, |run| run.per_second);
    let (mut report, mut rows) = (Report::default(), Vec::new());
    for work in Work::ALL {
        for &shards in &args.shards {
            let plural = if shards == 1 { "" } else { "s" };
            let what = format!("in the process, {shards} shard{plural}, {}", work.title());
            report.add(&what, OURS, ("/s", Better::More), rates(shards, work));
            if (shards, work) == (2, Work::Write) {
                report.judge(&what, Bound::Value(TWO_SHARD_GOAL));
            }
            if work == Work::AwaitedWrite {
                let what = format!("awaited / callback writes, {shards} shard{plural}");
                let ratios = ratios(&rates(shards, work), &rates(shards, Work::Write));
                report.add(&what, OURS, ("x", Better::More), ratios);
                report.judge(&what, Bound::Value(AWAITED_RATIO));
            }
            let of = |value| median(rounds(shards, work, value));
            let row = Cells::new("work", work.title())
                .exact("shards", shards)
                .rounds("ops/s", &rates(shards, work))
                .number("WAL writes/s", of(|run| run.log_writes_per_second))
                .number("cores", of(|run| run.usage.own_cores))
                .number("speedup", of(|run| run.per_second) / median(rates(args.shards[0], work)));
            rows.push(row);
        }
    }
    print_table(rows, LEGEND);
    report.with_details(json!({ "runs": runs }))
}
