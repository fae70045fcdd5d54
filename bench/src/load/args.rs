//! Load generator options that several suites share.

use std::time::Duration;

use clap::Args;

use super::{Keys, Measured, OnError, Plan, Shape};
use crate::error::BenchError;
use crate::machine;

/// How often a disturbed measurement is attempted. The last attempt counts.
const ATTEMPTS_MAX: usize = 8;

/// Options of the load generator.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct LoadArgs {
    /// Value size, in bytes.
    #[arg(long, default_value_t = 128)]
    pub(crate) bytes: usize,
    /// Number of distinct keys.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// Seconds to wait at most for an idle machine before each measurement [default: no wait].
    #[arg(long)]
    quiet: Option<u64>,
    /// Retry a measurement (up to 8 attempts) if other processes and the hypervisor used more than
    /// this many cores [default: no retry].
    #[arg(long)]
    lost_max: Option<f64>,
    /// Number of load generator threads.
    #[arg(long, default_value_t = 1)]
    threads: usize,
}

impl LoadArgs {
    /// Returns a plan that uses all keys and stops at the first error.
    pub(crate) fn plan(&self, shape: Shape, warmup: Duration, measured: Duration) -> Plan {
        Plan {
            workload: shape.workload,
            prepared: None,
            access: shape.workload.access(),
            rate: shape.rate,
            clients: shape.clients,
            depth: shape.depth,
            value_bytes: self.bytes,
            keys: Keys::First(self.keys),
            threads: self.threads,
            on_error: OnError::Stop,
            warmup,
            measured,
        }
    }

    /// Calls `measure` as `--quiet` and `--lost-max` ask. A measurement with errors is never
    /// repeated. `label` starts each progress line.
    pub(crate) fn undisturbed(
        &self,
        label: &str,
        mut measure: impl FnMut() -> Result<Measured, BenchError>,
    ) -> Result<Measured, BenchError> {
        let mut attempt = 1;
        loop {
            let timeout = self.quiet.map(Duration::from_secs);
            if timeout.is_some_and(|timeout| !machine::wait_until_quiet(timeout)) {
                println!("{label} machine still busy after the --quiet timeout; continuing");
            }
            let measured = measure()?;
            let lost = measured.lost_cores();
            let is_quiet = self.lost_max.is_none_or(|max| lost <= max);
            if is_quiet || measured.errors.count > 0 || attempt == ATTEMPTS_MAX {
                return Ok(measured);
            }
            println!("{label} repeating: lost {lost:.2} cores to other work");
            attempt += 1;
        }
    }
}
