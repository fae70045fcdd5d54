//! Runs writer threads over a common measurement interval.

use std::path::Path;
use std::sync::Barrier;
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread;
use std::time::Duration;

use hdrhistogram::Histogram;

use super::Load;
use crate::error::BenchError;
use crate::load::histogram;
use crate::meter::{Meter, Usage};
use crate::wait::join;

const WARM_UP: u8 = 0;
const MEASURED: u8 = 1;
const STOPPED: u8 = 2;

/// The state that the workers of a run share.
pub(crate) struct Stage {
    start: Barrier,
    phase: AtomicU8,
}

impl Stage {
    /// Waits for all workers. Each must call it once, even if its setup has failed.
    pub(crate) fn ready(&self) {
        self.start.wait();
    }

    pub(crate) fn is_running(&self) -> bool {
        self.phase.load(Ordering::Relaxed) != STOPPED
    }

    pub(crate) fn tally(&self) -> Result<Tally<'_>, BenchError> {
        Ok(Tally { stage: self, latency: histogram()? })
    }
}

/// The latencies of one worker.
pub(crate) struct Tally<'a> {
    stage: &'a Stage,
    latency: Histogram<u64>,
}

impl Tally<'_> {
    /// Records the latency of `appends` appends, if the measurement is in progress.
    pub(crate) fn record(&mut self, elapsed: Duration, appends: u64) {
        if self.stage.phase.load(Ordering::Relaxed) == MEASURED {
            let nanos = elapsed.as_nanos().clamp(1, u128::from(self.latency.high()));
            // In bounds, so it cannot fail.
            let _ = self.latency.record_n(nanos as u64, appends);
        }
    }

    pub(crate) fn into_latency(self) -> Histogram<u64> {
        self.latency
    }
}

/// Runs the workers through the warm-up and the measurement, and merges their latencies.
pub(crate) fn run(
    dir: &Path,
    load: &Load,
    workers: usize,
    work: impl Fn(usize, &Stage) -> Result<Histogram<u64>, BenchError> + Sync,
) -> Result<(Histogram<u64>, Usage), BenchError> {
    let stage = Stage { start: Barrier::new(workers + 1), phase: AtomicU8::new(WARM_UP) };
    let (stage, work) = (&stage, &work);
    thread::scope(|scope| {
        let threads: Vec<_> =
            (0..workers).map(|worker| scope.spawn(move || work(worker, stage))).collect();
        stage.ready();
        thread::sleep(load.warm_up);
        let meter = Meter::start(dir);
        stage.phase.store(MEASURED, Ordering::Relaxed);
        thread::sleep(load.measured);
        stage.phase.store(STOPPED, Ordering::Relaxed);
        let usage = meter.stop();
        let mut all = histogram()?;
        for thread in threads {
            all += join(thread)?;
        }
        if all.is_empty() {
            return Err(BenchError::Stalled {
                seconds: load.measured.as_secs(),
                waiting: load.outstanding,
            });
        }
        Ok((all, usage))
    })
}
