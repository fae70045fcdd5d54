//! The rate of a bulk load, beside that of `put`.

use std::time::Instant;

use super::node::{Call, call};
use super::{Size, YcsbArgs};
use crate::error::BenchError;
use crate::load::Workload;
use crate::peers::Peer;
use crate::report::{Better, Bound, Report, Role};

const WHAT: &str = "loading all records";
const BY_PUT: &str = "by put";

pub(super) fn run(args: &YcsbArgs, report: &mut Report) {
    let round = |_| Ok([measure(args, true)?, measure(args, false)?]);
    let rounds = (0..args.rounds).map(round).collect::<Result<Vec<_>, BenchError>>();
    let Some(rounds) = report.check(WHAT, rounds) else { return };
    for (index, who) in [Peer::Ranges.who(), (Role::Limit, BY_PUT)].into_iter().enumerate() {
        let rates = rounds.iter().map(|round| round[index]).collect();
        report.add(WHAT, who, ("MiB/s", Better::More), rates);
    }
    report.judge_system(WHAT, Peer::Ranges.name(), Bound::Ratio(5.0, BY_PUT));
}

/// Loads a new cluster, and returns the rate.
fn measure(args: &YcsbArgs, is_bulk: bool) -> Result<f64, BenchError> {
    let mut cluster = args.start(Peer::Ranges, Size::FiveTimes, args.rtt[0])?;
    args.settle();
    let start = Instant::now();
    match is_bulk {
        true => drop(call(&cluster, &Call::Load { records: args.records() })?),
        false => cluster.fill(&args.plan(Workload::Fill, 1))?,
    }
    let rate = f64::from(args.mib) / start.elapsed().as_secs_f64();
    println!("{WHAT} {}: {rate:.1} MiB/s", if is_bulk { "in bulk" } else { BY_PUT });
    Ok(rate)
}
