//! `bench scale`: the rate and cost of writes by active groups, and the footprint of one node.

mod footprint;
mod library;
mod point;
mod report;
mod server;

use std::path::PathBuf;

use clap::{Args, ValueEnum, value_parser};

use crate::error::BenchError;
use crate::load::{Access, Keys, LoadArgs, Plan, Shape, Workload};
use crate::peers::{Peer, ServerArgs};
use crate::report::{Report, distinct};
use crate::rows::Runner;
use point::{Point, System};
use report::ScaleReport;

const EXAMPLES: &str = "Examples:
  bench scale --dir /var/lib/flaredb --json scale.json --svg charts
  bench scale --part groups --system server --groups 6,3000 --access uniform --rounds 5
  bench scale --part groups --system library,dragonboat --groups 48,3000 --access uniform
  bench scale --part groups --system library,dragonboat --groups 48 --access uniform --on-disk
  bench scale --part footprint";

/// The baseline of the sweep, and the group count of the footprint part.
const BASE_GROUPS: u64 = 6;
/// The multiples of `--keys` in the footprint part.
const FOOTPRINT_SIZES: [u64; 2] = [1, 10];
const CLIENTS: usize = 50;
const PIPELINE: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Sweep the number of active groups.
    Groups,
    /// Memory per key and restart time of one node, against Redis.
    Footprint,
}

/// Arguments of `bench scale`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ScaleArgs {
    /// Parts to run, comma-separated [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    part: Vec<Part>,
    /// Systems to sweep, comma-separated.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "server,library")]
    system: Vec<System>,
    /// Keep the state of the library and of dragonboat on disk, in one file per replica.
    #[arg(long)]
    on_disk: bool,
    /// Workers per stage and log shards of dragonboat; 0 for its default, 16.
    #[arg(long, default_value_t = 0)]
    dragonboat_workers: u64,
    /// Group counts of the groups part, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "6,48,300,3000,15000")]
    #[arg(value_parser = value_parser!(u64).range(3..=16_384))]
    groups: Vec<u64>,
    /// Key distributions of the groups part, comma-separated.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "uniform,zipf")]
    access: Vec<Access>,
    /// Duration of each measurement of the sweep, in seconds.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of rounds of the sweep; the footprint part runs once.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    server: ServerArgs,
    /// Also write the charts of the sweep to this directory as SVG files.
    #[arg(long, value_name = "DIR")]
    svg: Option<PathBuf>,
}

impl ScaleArgs {
    fn runs(&self, part: Part) -> bool {
        self.part.is_empty() || self.part.contains(&part)
    }

    /// Rejects `--on-disk` if a selected system or part runs the server.
    fn validate(&self) -> Result<(), BenchError> {
        let runs_server = self.system.contains(&System::Server) || self.runs(Part::Footprint);
        if self.on_disk && runs_server {
            let cause = "--on-disk cannot measure the server, which keeps its state in memory";
            let remedy = "use --system library,dragonboat with --part groups";
            return Err(BenchError::Usage(format!("{cause}; {remedy}")));
        }
        Ok(())
    }

    fn base(&self) -> Point {
        let (keys, value_bytes) = (self.load.keys, self.load.bytes);
        Point { groups: BASE_GROUPS, keys, value_bytes, access: Access::Uniform }
    }

    /// Returns the points of the sweep. Those with the same group count share a cluster.
    fn clusters(&self) -> Vec<Vec<Point>> {
        if !self.runs(Part::Groups) {
            return Vec::new();
        }
        let points = |&groups| {
            distinct(self.access.iter().map(|&access| Point { groups, access, ..self.base() }))
        };
        distinct(self.groups.iter().map(points))
    }

    /// Returns the pipelined SET load of a point.
    fn plan(&self, point: Point) -> Plan {
        let shape = Shape::closed_loop(Workload::Set, CLIENTS, PIPELINE);
        let plan = Runner::new(self.load, self.seconds).plan(shape);
        let Point { keys, value_bytes, access, .. } = point;
        Plan { keys: Keys::First(keys), value_bytes, access, ..plan }
    }
}

pub(crate) fn run(args: &ScaleArgs) -> Result<Report, BenchError> {
    args.validate()?;
    let mut clusters = args.clusters();
    let mut report = ScaleReport::new(args.on_disk);
    for round in 1..=args.rounds {
        for points in &mut clusters {
            for &system in &args.system {
                let runs = match system {
                    System::Server => server::measure(args, points),
                    System::Library | System::Secret | System::Dragonboat => {
                        library::measure(args, system, points)
                    }
                };
                report.add_runs(&format!("round {round}  {system}, {}", points[0]), round, runs);
            }
            // Each distribution is first in turn.
            points.rotate_left(1);
        }
    }
    if args.runs(Part::Footprint) {
        for keys in FOOTPRINT_SIZES.map(|times| times * args.load.keys) {
            for peer in [Peer::Flaredb, Peer::Redis] {
                report.add_footprint(peer, keys, footprint::measure(args, peer, keys));
            }
        }
    }
    Ok(report.finish(args.base(), args.svg.as_deref()))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::cli::parse_args;

    #[test]
    fn on_disk_rejects_the_server() {
        for (flags, is_valid) in [
            ("--part groups --system library,dragonboat", true),
            ("--part groups --system library,server", false),
            ("--system library", false),
        ] {
            let args: ScaleArgs = parse_args(&format!("--on-disk {flags}"));
            assert_eq!(args.validate().is_ok(), is_valid, "{flags}");
        }
    }
}
