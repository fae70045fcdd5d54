//! The longest request while one range splits into many, and for as long afterwards.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use ranges::Placement;

use super::node::{Call, call};
use super::{Size, YcsbArgs};
use crate::control::Control;
use crate::error::BenchError;
use crate::load::{Plan, Shape, Workload, run_until};
use crate::peers::Peer;
use crate::report::{Bound, MILLIS, Report, Role, range};

const LONGEST: &str = "YCSB A during splits, longest request";
const CONTROL: &str = "YCSB A during splits, longest write of the control";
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
        let at = |quantile| Vec::from_iter(rounds.iter().map(|it| millis(&it[phase].0, quantile)));
        report.add("YCSB A during splits, p99", who, MILLIS, at(0.99));
        // The goal is about every request, so the worst round counts.
        report.add(LONGEST, who, MILLIS, vec![range(&at(1.0)).1]);
        let control = Vec::from_iter(rounds.iter().map(|it| it[phase].1));
        report.add(CONTROL, who, MILLIS, vec![range(&control).1]);
    }
    report.judge_system(LONGEST, Peer::Ranges.name(), Bound::Value(50.0));
}

/// Returns the latencies of one round, and the control's longest write, with and without splits.
fn measure(args: &YcsbArgs) -> Result<[(Histogram<u64>, f64); 2], BenchError> {
    let rate = Some(args.split_rate.into());
    let shape = Shape { workload: Workload::YcsbA, clients: CLIENTS, depth: 1, rate };
    let plan = Plan { shape, measured: TIMEOUT, ..args.plan(shape.workload, 1) };
    let mut cluster = args.start(Peer::Ranges, Size::FiveTimes, args.rtt[0])?;
    let (mut disabled, mut splitting) = (Placement::default(), Placement::default());
    let split_bytes = args.data_bytes() / PARTS;
    disabled.enabled = false;
    splitting.split_bytes = split_bytes;
    splitting.merge_bytes = split_bytes / 4;
    call(&cluster, &Call::SetPlacement(disabled.clone()))?;
    cluster.fill(&plan)?;
    args.settle();

    let (start, mut splitting) = (Instant::now(), Some(splitting));
    let mut last_change = start;
    let control = Control::start(cluster.dir(), Duration::ZERO)?;
    let during = run_until(cluster.target(), &plan, || {
        let status = call(&cluster, &splitting.take().map_or(Call::Status, Call::SetPlacement))?;
        let is_split =
            status.ranges.len() > 1 && status.ranges.iter().all(|it| it.bytes <= split_bytes);
        if !is_split || !status.changes.is_empty() {
            last_change = Instant::now();
        }
        Ok(last_change.elapsed() > TAIL)
    })?;
    let (measured, control_during) = (start.elapsed(), control.stop()?);
    if measured >= TIMEOUT {
        return Err(BenchError::Timeout { what: "the splits".into(), seconds: TIMEOUT.as_secs() });
    }

    let splits = call(&cluster, &Call::SetPlacement(disabled))?.ranges.len() - 1;
    args.settle();
    let poll = || call(&cluster, &Call::Status).map(|_| false);
    let baseline = || run_until(cluster.target(), &Plan { measured, ..plan }, poll);
    let (without, control_without) = Control::beside(cluster.dir(), baseline)?;
    let [longest, baseline] = [&during, &without].map(|latency| millis(latency, 1.0));
    println!(
        "{splits} splits in {measured:.1?}: the longest of {} requests took {longest:.1} ms \
         (control {control_during:.1}), and {baseline:.1} ms without splits (control \
         {control_without:.1})",
        during.len()
    );
    Ok([(during, control_during), (without, control_without)])
}

fn millis(latency: &Histogram<u64>, quantile: f64) -> f64 {
    latency.value_at_quantile(quantile) as f64 / 1e6
}
