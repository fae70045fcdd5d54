//! `--transfers` of `bench catchup` and `bench reshard`: the rates of repair, move and split,
//! beside the full synchronisation of a Redis replica.

mod args;
mod dataset;
mod flaredb;
mod foreground;
mod redis;
mod results;

use std::time::{Duration, Instant};

use self::dataset::Dataset;
use self::flaredb::Flaredb;
use self::foreground::Foreground;
use self::redis::Redis;
use self::results::{DISK_REPAIR, Results, Sample};
use super::scale::repair_on_disk;
use crate::error::BenchError;
use crate::load::SLOTS;
use crate::network::Link;
use crate::peers::{Peer, ServerArgs};
use crate::report::Report;
use crate::rounds::schedule;

pub(crate) use args::TransferArgs;

/// The size of each value.
const VALUE_BYTES: u64 = 20_000;
/// The groups that hold the data. Any others receive the foreground load.
const LARGE_GROUPS: [u64; 2] = [1, 2];
/// How often a server is asked for its progress.
const POLL: Duration = Duration::from_millis(100);

/// An operation that copies data between FlareDB nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transfer {
    /// A node with an empty data directory rebuilds its replicas.
    Repair,
    /// One replica of each large group moves to a spare node.
    Move,
    /// The upper half of one group's slots moves to a new group.
    Split,
}

impl Transfer {
    fn name(self) -> &'static str {
        match self {
            Self::Repair => "repair",
            Self::Move => "move",
            Self::Split => "split",
        }
    }
}

/// The settings that each suite takes from its own flags.
pub(crate) struct Scenario<'a> {
    pub(super) transfers: &'a [Transfer],
    /// Whether library nodes with on-disk groups are repaired too.
    pub(super) has_disk_repair: bool,
    pub(super) server: &'a ServerArgs,
    /// The total size of the values.
    pub(super) bytes: u64,
    pub(super) rounds: u64,
    /// The probe's writes per second.
    pub(super) probe_rate: u64,
    /// The duration of the capacity measurement and of each latency baseline.
    pub(super) baseline: Duration,
}

pub(crate) fn run(args: &TransferArgs, scenario: &Scenario<'_>) -> Result<Report, BenchError> {
    let Scenario { bytes, baseline, .. } = *scenario;
    if bytes == 0 || baseline.is_zero() {
        let text = "with --transfers, --mib and --seconds must be at least 1";
        return Err(BenchError::Usage(text.to_owned()));
    }
    let mut redis = Redis::start(scenario.server.dir(), args.timeout())?;
    let mut flaredb = Flaredb::start(args, scenario)?;
    let mut results = Results::default();
    let outcome = measure_all(args, scenario, &mut flaredb, &mut redis, &mut results);
    let mut report = results.report(args, scenario);
    if let Err(error) = outcome {
        flaredb.print_logs();
        report.defer_error(&error);
    }
    Ok(report)
}

/// Loads both systems once, and runs all rounds on each link.
fn measure_all(
    args: &TransferArgs,
    scenario: &Scenario<'_>,
    flaredb: &mut Flaredb,
    redis: &mut Redis,
    results: &mut Results,
) -> Result<(), BenchError> {
    println!("loading {} MiB in values of {VALUE_BYTES} bytes", scenario.bytes >> 20);

    flaredb.dataset().write_to(flaredb.cluster().client(0))?;

    let redis_data = Dataset::new(&[(0, SLOTS - 1)], scenario.bytes, VALUE_BYTES);
    redis_data.write_to(redis.primary())?;
    for link in args.links() {
        let foreground = if args.is_loaded() {
            flaredb.reset(link)?;
            Some(Foreground::calibrate(flaredb.cluster_mut(), link, scenario)?)
        } else {
            None
        };
        for (round, &peer) in schedule(&[Peer::Redis, Peer::Flaredb], scenario.rounds as usize) {
            if peer == Peer::Redis {
                // FlareDB's background work would slow another system down.
                flaredb.wait_for_idle_snapshots()?;
                results.record(round, redis.synchronise(link, &redis_data)?);
                continue;
            }
            if scenario.has_disk_repair {
                flaredb.wait_for_idle_snapshots()?;
                let (bytes, elapsed) =
                    repair_on_disk(scenario.server.dir(), link, scenario.bytes, args.timeout())?;
                results
                    .record(round, Sample::new(DISK_REPAIR, link, (bytes >> 20) as f64, elapsed));
            }

            for &transfer in scenario.transfers {
                results.record(round, measure(flaredb, transfer, link, foreground.as_ref())?);
            }
        }
    }
    Ok(())
}

fn measure(
    flaredb: &mut Flaredb,
    transfer: Transfer,
    link: Link,
    foreground: Option<&Foreground>,
) -> Result<Sample, BenchError> {
    flaredb.reset(link)?;
    // This precedes the baseline, so that the failover does not count as an effect of the repair.
    if transfer == Transfer::Repair {
        flaredb.wipe_node()?;
    }
    let sample = match foreground {
        Some(foreground) => foreground.during(|| time_transfer(flaredb, transfer, link))?,
        None => time_transfer(flaredb, transfer, link)?,
    };
    if transfer == Transfer::Split {
        flaredb.verify_split()?;
    }
    Ok(sample)
}

fn time_transfer(
    flaredb: &mut Flaredb,
    transfer: Transfer,
    link: Link,
) -> Result<Sample, BenchError> {
    let elections = flaredb.counter("elections_won")?;
    let commands = flaredb.counter("total_commands_processed")?;
    let started = Instant::now();
    let keys = flaredb.transfer(transfer)?;
    let sample = Sample::new(transfer.name(), link, flaredb.dataset().mib(keys), started.elapsed());
    let commands = flaredb.counter("total_commands_processed")?.saturating_sub(commands);
    let elections = flaredb.counter("elections_won")?.saturating_sub(elections);
    Ok(sample.with_counters(elections, commands))
}
