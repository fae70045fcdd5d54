//! Loads the source with pipelined SETs, as fast as it accepts them.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use super::MOVING;
use crate::error::BenchError;
use crate::load::{bulk_slot, bulk_write};
use crate::random::incompressible;

const CONNECTIONS: u64 = 8;

/// Returns how many of the first `keys` keys are in the moving range.
pub(super) fn moving_keys(keys: u64) -> u64 {
    (0..keys).filter(|&n| (MOVING.0..=MOVING.1).contains(&bulk_slot(n))).count() as u64
}

/// Writes `keys` keys, starting at the node `at`, and returns the time that took.
pub(super) fn fill(at: SocketAddr, keys: u64, value_bytes: u64) -> Result<Duration, BenchError> {
    let value = incompressible(value_bytes as usize);
    let started = Instant::now();
    thread::scope(|scope| {
        let writer = |n| {
            let (share, value) = (keys * n / CONNECTIONS..keys * (n + 1) / CONNECTIONS, &value);
            scope.spawn(move || bulk_write(at, &Vec::from_iter(share), value))
        };
        let writers: Vec<_> = (0..CONNECTIONS).map(writer).collect();
        writers.into_iter().try_for_each(|writer| {
            writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })?;
    Ok(started.elapsed())
}
