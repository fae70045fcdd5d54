//! The longest request while one range splits into many, and for as long afterwards.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use ranges::Placement;

use super::node::control;
use super::{Size, YcsbArgs};
use crate::error::BenchError;
use crate::load::{Plan, Shape, Workload, run_until};
use crate::peers::Peer;
use crate::report::{Bound, MILLIS, Report, Role, range};

const LONGEST: &str = "YCSB A during splits, longest request";
const CLIENTS: usize = 48;
/// The size limit is the data divided by this, which gives about eight ranges.
const PARTS: u64 = 6;
/// The load continues for this long after the last split, so that delayed requests are counted.
const TAIL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn run(args: &YcsbArgs, report: &mut Report) {
    let rounds = (0..args.rounds).map(|_| measure(args)).collect::<Result<Vec<_>, _>>();
    let Some(rounds) = report.check(LONGEST, rounds) else { return };
    for (phase, who) in
        [Peer::Ranges.who(), (Role::Limit, "without splits")].into_iter().enumerate()
    {
        let at = |quantile| Vec::from_iter(rounds.iter().map(|it| millis(&it[phase], quantile)));
        report.add("YCSB A during splits, p99", who, MILLIS, at(0.99));
        // The goal is about every request, so the worst round counts.
        report.add(LONGEST, who, MILLIS, vec![range(&at(1.0)).1]);
    }
    report.judge_system(LONGEST, Peer::Ranges.name(), Bound::Value(100.0));
}

/// Returns the latencies of one round, with and without splits.
fn measure(args: &YcsbArgs) -> Result<[Histogram<u64>; 2], BenchError> {
    let rate = Some(args.split_rate.into());
    let shape = Shape { workload: Workload::YcsbA, clients: CLIENTS, depth: 1, rate };
    let plan = Plan { shape, measured: TIMEOUT, ..args.plan(shape.workload) };
    let mut cluster = args.start(Peer::Ranges, args.cache_bytes(Size::FiveTimes))?;
    let (mut disabled, mut splitting) = (Placement::default(), Placement::default());
    let split_bytes = args.data_bytes() / PARTS;
    disabled.enabled = false;
    splitting.split_bytes = split_bytes;
    splitting.merge_bytes = split_bytes / 4;
    control(&cluster, Some(disabled.clone()))?;
    cluster.fill(&plan)?;
    args.settle();

    let (start, mut splitting) = (Instant::now(), Some(splitting));
    let mut last_change = start;
    let during = run_until(cluster.target(), &plan, || {
        let status = control(&cluster, splitting.take())?;
        let is_split =
            status.ranges.len() > 1 && status.ranges.iter().all(|it| it.bytes <= split_bytes);
        if !is_split || !status.changes.is_empty() {
            last_change = Instant::now();
        }
        Ok(last_change.elapsed() > TAIL)
    })?;
    let measured = start.elapsed();
    if measured >= TIMEOUT {
        return Err(BenchError::Timeout { what: "the splits".into(), seconds: TIMEOUT.as_secs() });
    }

    let splits = control(&cluster, Some(disabled))?.ranges.len() - 1;
    args.settle();
    let poll = || control(&cluster, None).map(|_| false);
    let without = run_until(cluster.target(), &Plan { measured, ..plan }, poll)?;
    let [longest, baseline] = [&during, &without].map(|latency| millis(latency, 1.0));
    println!(
        "{splits} splits in {measured:.1?}: the longest of {} requests took {longest:.1} ms, and \
         {baseline:.1} ms without splits",
        during.len()
    );
    Ok([during, without])
}

fn millis(latency: &Histogram<u64>, quantile: f64) -> f64 {
    latency.value_at_quantile(quantile) as f64 / 1e6
}
