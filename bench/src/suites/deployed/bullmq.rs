//! Runs BullMQ's producers and workers in a Node.js process.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use hdrhistogram::Histogram;
use serde::Deserialize;

use crate::error::{BenchError, Context};
use crate::load::{Errors, Plan, Target, histogram};

#[derive(Deserialize)]
struct Output {
    jobs: u64,
    nanos: Vec<u64>,
    errors: Errors,
}

/// Returns the completed jobs, the latencies of adding a job, and the errors. Calls `mark` at the
/// start and at the end of the measured time.
pub(super) fn run(
    target: &Target,
    plan: &Plan,
    mark: impl Fn(),
) -> Result<(u64, Histogram<u64>, Errors), BenchError> {
    let options = serde_json::json!({
        "ports": Vec::from_iter(target.endpoints.iter().map(|address| address.port())),
        "warmup": plan.warmup.as_secs_f64(),
        "seconds": plan.measured.as_secs_f64(),
        "orderByKey": plan.prepared.as_ref().is_some_and(|prepared| prepared.order_by_key),
    });
    let mut command = Command::new("node");
    command.args(["-e", include_str!("bullmq.js"), &options.to_string()]).stdout(Stdio::piped());
    let mut child = command.spawn().context("starting Node.js")?;
    let lines = child.stdout.take().into_iter().flat_map(|out| BufReader::new(out).lines());
    let last = lines.map_while(Result::ok).inspect(|_| mark()).last().unwrap_or_default();
    let status = child.wait().context("waiting for Node.js")?;
    let Output { jobs, nanos, errors } = serde_json::from_str(&last).map_err(|_| {
        BenchError::Usage(format!("BullMQ failed ({status}); NODE_PATH needs bullmq and ioredis"))
    })?;
    let mut latency = histogram()?;
    nanos.into_iter().for_each(|nanos| latency.saturating_record(nanos));
    Ok((jobs, latency, errors))
}
