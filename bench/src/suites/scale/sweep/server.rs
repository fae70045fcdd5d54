//! The sweeps' measurements of the FlareDB server.

use std::cell::RefCell;

use super::super::nodes::await_balance;
use super::ScaleArgs;
use super::point::{Counters, Point, Run, System};
use crate::error::BenchError;
use crate::load;
use crate::peers::{Peer, Running, flaredb_metrics};
use crate::process::Scratch;

/// Starts and fills one cluster, and measures these points on it.
pub(super) fn measure(args: &ScaleArgs, points: &[Point]) -> Result<Vec<Run>, BenchError> {
    let scratch = Scratch::new(&args.dir, "scale")?;
    let mut running = Peer::Flaredb.start(scratch.path(), &args.flaredb(points[0].groups))?;
    let led = |&node| total(&flaredb_metrics(node)?, "flaredb_groups_led");
    await_balance(|| running.target.endpoints.iter().map(led).collect())?;
    running.steadily(|running| load::fill(&running.target, &args.plan(points[0])))?;
    running.come_to_rest();
    points.iter().map(|&point| running.steadily(|running| run(args, running, point))).collect()
}

fn run(args: &ScaleArgs, running: &Running, point: Point) -> Result<Run, BenchError> {
    if running.target.endpoints.len() < 3 {
        return Err(BenchError::Moved("a node leads no group".to_owned()));
    }
    let samples = RefCell::new(Vec::new());
    let sample = || {
        let cpu_seconds = running.cpu_seconds();
        samples.borrow_mut().push(counters(running));
        cpu_seconds
    };
    let plan = args.plan(point);
    let measured = args.load.undisturbed(" ", || load::run(&running.target, &plan, sample))?;
    let samples = samples.into_inner().into_iter().collect::<Result<Vec<_>, _>>()?;
    let counters = samples.last_chunk().copied().unwrap_or_default();
    Run::new((System::Server, point), &measured.latency, measured.elapsed.as_secs_f64(), counters)
}

fn counters(running: &Running) -> Result<Counters, BenchError> {
    let (cpu_seconds, disk_bytes) = (running.cpu_seconds(), running.written_bytes());
    let pages = running.target.endpoints.iter().map(|&node| flaredb_metrics(node));
    let pages = pages.collect::<Result<String, _>>()?;
    let wire_bytes = total(&pages, "flaredb_lane_bytes_sent_total")?;
    let messages = total(&pages, "flaredb_messages_sent_total")?;
    Ok(Counters { cpu_seconds, disk_bytes, wire_bytes, messages })
}

/// Returns the sum of all series of a Prometheus metric.
pub(super) fn total(page: &str, metric: &str) -> Result<u64, BenchError> {
    let series = page.lines().filter_map(|line| line.strip_prefix(metric)?.strip_prefix('{'));
    let values = series.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
    values
        .reduce(|a, b| a + b)
        .ok_or_else(|| BenchError::Answer(format!("/metrics lacks {metric}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_are_summed_and_a_missing_metric_is_an_error() {
        let page = "# TYPE a counter\na{core=\"0\"} 2\na{core=\"1\"} 3\nab{core=\"0\"} 9\n";
        assert_eq!(total(page, "a").unwrap(), 5);
        assert!(total(page, "b").is_err());
    }
}
