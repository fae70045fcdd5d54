//! Load generator options that several suites share.

use std::time::Duration;

use clap::Args;

use super::{Keys, Plan, Shape};

/// Options of the load generator.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct LoadArgs {
    /// Value size, in bytes.
    #[arg(skip = 128_usize)]
    pub(crate) bytes: usize,
    /// Number of distinct keys.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// Number of load generator threads.
    #[arg(long, default_value_t = 1)]
    pub(crate) threads: usize,
}

impl LoadArgs {
    /// Returns a plan that uses all keys and stops at the first error.
    pub(crate) fn plan(&self, shape: Shape, warmup: Duration, measured: Duration) -> Plan {
        let Self { bytes, keys, threads } = *self;
        Plan { threads, warmup, measured, ..Plan::new(shape, Keys::First(keys), bytes) }
    }
}
