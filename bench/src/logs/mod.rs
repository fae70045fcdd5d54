//! Drivers that put write-ahead logs under the same load: a fixed number of durable appends in
//! flight.

mod corpus;
mod flaredb;
#[cfg(feature = "peers")]
mod okaywal;
#[cfg(feature = "peers")]
mod raft_engine;
mod raw;
mod reopen;
mod stage;

use std::path::Path;
use std::time::Duration;

use hdrhistogram::Histogram;

use crate::error::BenchError;
use crate::meter::Usage;
pub(crate) use corpus::{Corpus, group_and_index};
pub(crate) use raw::{Shape, scan};
pub(crate) use reopen::{EntryReader, Reopen};

/// Appends go to this many groups, round-robin.
pub(crate) const GROUPS: u64 = 1000;
/// Up to this many appends in flight, a blocking log gets one thread for each. Above it, one thread
/// submits them as one batch.
#[cfg(feature = "peers")]
const THREADS_MAX: usize = 16;

/// An append workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Appends in flight.
    pub(crate) outstanding: usize,
    /// Entry size, in bytes.
    pub(crate) payload: usize,
    pub(crate) warm_up: Duration,
    pub(crate) measured: Duration,
    /// Size of a segment of FlareDB's WAL, and of the region of each raw writer.
    pub(crate) segment_bytes: u64,
}

impl Load {
    /// Returns an upper bound of the bytes written, given the maximum bytes per second with small
    /// and with large batches.
    #[cfg(feature = "peers")]
    pub(crate) fn bytes_at_most(&self, (small, large): (f64, f64)) -> u64 {
        let is_large = self.outstanding > THREADS_MAX && self.payload > 128;
        let rate = if is_large { large } else { small };
        ((self.warm_up + self.measured).as_secs_f64() * rate) as u64
    }

    /// Returns the thread count and batch size for a blocking log.
    #[cfg(feature = "peers")]
    pub(crate) fn threads(&self) -> (usize, usize) {
        if self.outstanding <= THREADS_MAX { (self.outstanding, 1) } else { (1, self.outstanding) }
    }
}

/// The results of a [`Load`].
#[derive(Debug)]
pub(crate) struct AppendResult {
    /// Time from the append, or the start of its batch, to when it was known to be durable.
    pub(crate) latency: Histogram<u64>,
    pub(crate) usage: Usage,
    /// How often an append waited for a new segment, if the log reports it.
    pub(crate) segment_waits: Option<u64>,
}

/// Runs a load on a new log in a directory.
pub(crate) type Append = fn(&Path, &Load, &Corpus) -> Result<AppendResult, BenchError>;

/// A log under test, or the raw disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogSystem {
    pub(crate) name: &'static str,
    pub(crate) append: Append,
    /// `None` if it has no recovery benchmark.
    pub(crate) reopen: Option<Reopen>,
}

/// Returns the logs in this build, FlareDB first and the disk last.
pub(crate) fn systems() -> Vec<LogSystem> {
    vec![
        flaredb::SYSTEM,
        flaredb::NEW,
        #[cfg(feature = "peers")]
        raft_engine::SYSTEM,
        #[cfg(feature = "peers")]
        okaywal::SYSTEM,
        raw::SYSTEM,
    ]
}

pub(crate) const OURS: &str = flaredb::SYSTEM.name;
/// FlareDB's WAL while it grows.
pub(crate) const OURS_NEW: &str = flaredb::NEW.name;
pub(crate) const DISK: &str = raw::SYSTEM.name;
/// The peer with groups and an index.
pub(crate) const RAFT_ENGINE: &str = "raft-engine";
/// The peer without groups or an index.
pub(crate) const OKAYWAL: &str = "okaywal";

fn unexpected(error: impl std::fmt::Display) -> BenchError {
    BenchError::Log(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::Scratch;

    /// Retries with longer durations if the machine is so busy that no append completes.
    fn appended(
        system: LogSystem,
        outstanding: usize,
        payload: usize,
        corpus: &Corpus,
    ) -> AppendResult {
        let warm_up = Duration::from_millis(20);
        for millis in [100, 1_000, 10_000] {
            let dir = Scratch::new(Path::new("."), "logs").unwrap();
            let measured = Duration::from_millis(millis);
            let load = Load { outstanding, payload, warm_up, measured, segment_bytes: 8 << 20 };
            match (system.append)(dir.path(), &load, corpus) {
                Err(BenchError::Stalled { .. }) => {}
                done => return done.unwrap(),
            }
        }
        panic!("nothing becomes durable with {}", system.name);
    }

    #[test]
    fn every_log_appends_at_every_depth() {
        let corpus = Corpus::new();
        for system in systems() {
            for (outstanding, payload) in [(1, 128), (16, 1024), (64, 4096), (1024, 4096)] {
                let done = appended(system, outstanding, payload, &corpus);
                assert!(done.latency.min() > 1_000, "{} is not durable", system.name);
            }
        }
    }
}
