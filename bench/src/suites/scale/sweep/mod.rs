//! `bench scale`: the rate and cost of writes by active groups, data size and value size.

mod footprint;
mod library;
mod overwrite;
mod point;
mod report;
mod server;

use std::path::PathBuf;

use clap::{Args, ValueEnum, value_parser};

use crate::error::BenchError;
use crate::load::{Access, Keys, LoadArgs, Plan, Shape, Workload};
use crate::peers::{Peer, ServerArgs};
use crate::report::Report;
use crate::rows::Runner;
use point::{Point, Sweep, System};
use report::ScaleReport;

const EXAMPLES: &str = "Examples:
  bench scale --dir /var/lib/flaredb --json scale.json --svg charts
  bench scale --part groups --system server --groups 6,3000 --access uniform --rounds 5
  bench scale --part groups --system library,dragonboat --groups 48,3000 --access uniform
  bench scale --part groups --system library,dragonboat --groups 48 --access uniform --on-disk
  bench scale --part overwrite,footprint --overwrite-keys 150000";

/// The group count of the data and value sweeps, and the baseline of the group sweep.
const BASE_GROUPS: u64 = 6;
const CLIENTS: usize = 50;
const PIPELINE: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Sweep the number of active groups.
    Groups,
    /// Sweep the number of keys.
    Data,
    /// Sweep the value size.
    Values,
    /// Write amplification and the longest wait of one large group on one node.
    Overwrite,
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
    /// Heartbeat interval of dragonboat in milliseconds; its election timeout is ten times this.
    #[arg(long, default_value_t = 200)]
    dragonboat_tick_millis: u64,
    /// Group counts of the groups part, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "6,48,300,3000,15000")]
    #[arg(value_parser = value_parser!(u64).range(3..=16_384))]
    groups: Vec<u64>,
    /// Key distributions of the groups part, comma-separated.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "uniform,zipf")]
    access: Vec<Access>,
    /// Multiples of --keys for the data and footprint parts, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "1,10")]
    #[arg(value_parser = value_parser!(u64).range(1..=10_000))]
    data: Vec<u64>,
    /// Value sizes of the values part, in bytes, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "128,1024,4096")]
    values: Vec<usize>,
    /// Key counts of the overwrite part, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "150000,1500000")]
    #[arg(value_parser = value_parser!(u64).range(1..))]
    overwrite_keys: Vec<u64>,
    /// Minimum duration of each overwrite measurement, in seconds; it ends with the next snapshot.
    #[arg(long, default_value_t = 15)]
    overwrite_seconds: u64,
    /// Duration of each measurement of a sweep, in seconds.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of rounds of the sweeps; the other parts run once.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    server: ServerArgs,
    /// Also write the charts of the sweeps to this directory as SVG files.
    #[arg(long, value_name = "DIR")]
    svg: Option<PathBuf>,
}

impl ScaleArgs {
    fn runs(&self, part: Part) -> bool {
        self.part.is_empty() || self.part.contains(&part)
    }

    /// Rejects `--on-disk` if a selected system or part runs the server.
    fn validate(&self) -> Result<(), BenchError> {
        let runs_server = self.system.contains(&System::Server)
            || self.runs(Part::Overwrite)
            || self.runs(Part::Footprint);
        if self.on_disk && runs_server {
            let cause = "--on-disk cannot measure the server, which keeps its state in memory";
            let remedy = "use --system library,dragonboat with --part groups, data or values";
            return Err(BenchError::Usage(format!("{cause}; {remedy}")));
        }
        Ok(())
    }

    fn base(&self) -> Point {
        let (keys, value_bytes) = (self.load.keys, self.load.bytes);
        Point { groups: BASE_GROUPS, keys, value_bytes, access: Access::Uniform }
    }

    fn key_counts(&self) -> impl Iterator<Item = u64> {
        self.data.iter().map(|times| times * self.load.keys)
    }

    /// Returns the points of the selected sweeps. Sweeps may share a point.
    fn points(&self) -> Vec<(Sweep, Point)> {
        let (base, mut points) = (self.base(), Vec::new());
        if self.runs(Part::Groups) {
            for &groups in &self.groups {
                let each = self.access.iter().map(|&access| Point { groups, access, ..base });
                points.extend(each.map(|point| (Sweep::Groups, point)));
            }
        }
        if self.runs(Part::Data) {
            points.extend(self.key_counts().map(|keys| (Sweep::Keys, Point { keys, ..base })));
        }
        if self.runs(Part::Values) {
            let each = self.values.iter().map(|&value_bytes| Point { value_bytes, ..base });
            points.extend(each.map(|point| (Sweep::Values, point)));
        }
        points
    }

    /// Returns the pipelined SET load of a point.
    fn plan(&self, point: Point) -> Plan {
        let shape = Shape::closed_loop(Workload::Set, CLIENTS, PIPELINE);
        let plan = Runner::new(self.load, self.seconds).plan(shape);
        let Point { keys, value_bytes, access, .. } = point;
        Plan { keys: Keys::First(keys), value_bytes, access, ..plan }
    }
}

/// Groups the distinct points that differ only in their key distribution: they share a cluster.
fn clusters(points: &[(Sweep, Point)]) -> Vec<Vec<Point>> {
    let mut clusters: Vec<Vec<Point>> = Vec::new();
    for &(_, point) in points {
        match clusters.iter_mut().find(|all| Point { access: point.access, ..all[0] } == point) {
            Some(all) if all.contains(&point) => {}
            Some(all) => all.push(point),
            None => clusters.push(vec![point]),
        }
    }
    clusters
}

pub(crate) fn run(args: &ScaleArgs) -> Result<Report, BenchError> {
    args.validate()?;
    let points = args.points();
    let mut clusters = clusters(&points);
    let mut report = ScaleReport::new(points, args.on_disk);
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
    if args.runs(Part::Overwrite) {
        for &keys in &args.overwrite_keys {
            report.add_overwrite(keys, overwrite::measure(args, keys));
        }
    }
    if args.runs(Part::Footprint) {
        for keys in args.key_counts() {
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
    fn a_point_of_several_sweeps_is_measured_once() {
        let args: ScaleArgs = parse_args("");
        let sizes: Vec<usize> = clusters(&args.points()).iter().map(Vec::len).collect();
        assert_eq!(sizes, [2, 2, 2, 2, 2, 1, 1, 1]);
    }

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
