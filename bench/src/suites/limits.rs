//! `bench limits`: measures and prints the hardware baselines.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::error::BenchError;
use crate::limits;
use crate::process::Scratch;
use crate::report::{Better, Cells, Report, Role, print_table};

/// The numbers of durable writes in flight.
const DEPTHS: [usize; 3] = [1, 2, 8];

/// `bench limits`
#[derive(Debug, Args)]
pub(crate) struct LimitsArgs {
    /// Directory for temporary data, on the disk under test (not tmpfs).
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 2)]
    seconds: u64,
}

pub(crate) fn run(args: &LimitsArgs) -> Result<Report, BenchError> {
    let scratch = Scratch::new(&args.dir, "limits")?;
    let duration = Duration::from_secs(args.seconds);
    let (mut report, mut rows, mut disk) = (Report::default(), Vec::new(), Vec::new());
    let mut add = |what: &str, who: &str, unit, rate: f64| {
        report.add(what, (Role::Limit, who), (unit, Better::More), vec![rate]);
        Cells::new("limit", format!("{what}, {who}")).number("rate", rate).text("unit", unit)
    };
    for depth in DEPTHS {
        let rate = limits::disk(scratch.path(), depth, duration)?;
        let row =
            add("durable writes of 4 KiB", &format!("{depth} under way"), "/s", rate.per_second);
        rows.push(row.number("p50 us", rate.p50_micros).number("p99 us", rate.p99_micros));
        disk.push(rate);
    }
    let loopback = limits::loopback(duration)?;
    let row = add("round trips between two threads", "loopback TCP", "/s", loopback.per_second);
    rows.push(row.number("p50 us", loopback.p50_micros));
    let crc = limits::checksum(duration);
    rows.push(add("checksums on one processor", "CRC-32C", "GiB/s", crc));
    print_table(rows, "");
    let details = json!({ "disk": disk, "loopback": loopback, "checksum_gib_per_second": crc });
    Ok(report.with_details(details))
}
