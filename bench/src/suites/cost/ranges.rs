//! Runs `cost-ranges`: under cachegrind with a load, and then at full speed with lone requests.

use std::fs;
use std::path::Path;
use std::process::Command;

use clap::ValueEnum;

use super::Point;
use super::cachegrind::{self, Profile, RequestPath};
use super::runs::TICK_MS;
use crate::error::{BenchError, Context};
use crate::process::{Scratch, free_ports};

const LONE_REQUESTS: u64 = 3000;
const DEFAULT_TICK_MS: &str = "10";

/// Returns the counts per request. Leases change the cost of the first writes, so each point has a
/// base of its own.
pub(super) fn measure(program: &Path, dir: &Path, point: Point) -> Result<Profile, BenchError> {
    let count = |requests| {
        let scratch = Scratch::new(dir, "cost")?;
        let path = scratch.path().join("counts");
        let command = cachegrind::command(program, &path, false);
        let allocations = run(command, &scratch, point, [TICK_MS, "load"], requests)?;
        let text = fs::read_to_string(path).context("reading the counts of cachegrind")?;
        let incomplete = || BenchError::Reply("incomplete output of cachegrind".to_owned());
        Ok::<_, BenchError>((Profile::parse(&text).ok_or_else(incomplete)?, allocations))
    };
    let requests = point.system.requests(point.request);
    let ((base, base_allocations), (profile, allocations)) = (count(0)?, count(requests)?);
    let (scratch, mode) = (Scratch::new(dir, "cost")?, [DEFAULT_TICK_MS, "lone"]);
    let wakeups = run(Command::new(program), &scratch, point, mode, LONE_REQUESTS)?;
    let mean = |total: f64, count: u64| (10.0 * total / count as f64).round() / 10.0;
    Ok(profile.per_request(&base, requests).with_path(RequestPath {
        allocations: mean(allocations - base_allocations, requests),
        wakeups: mean(wakeups, LONE_REQUESTS),
    }))
}

/// Returns the number that the program prints.
fn run(
    mut command: Command,
    scratch: &Scratch,
    Point { request, groups, .. }: Point,
    [tick_ms, mode]: [&str; 2],
    requests: u64,
) -> Result<f64, BenchError> {
    let ports = Vec::from_iter(free_ports(3)?.iter().map(u16::to_string)).join(",");
    command.args([&groups.to_string(), tick_ms]).arg(scratch.path()).args([&ports, mode]);
    command.args(request.to_possible_value().iter().map(|value| value.get_name()));
    let output = command.arg(requests.to_string()).output().context("running cost-ranges")?;
    let number = String::from_utf8_lossy(&output.stdout).trim().parse().ok();
    number.filter(|_| output.status.success()).ok_or_else(|| {
        let errors = String::from_utf8_lossy(&output.stderr);
        BenchError::Usage(format!("cost-ranges exited with {}: {errors}", output.status))
    })
}
