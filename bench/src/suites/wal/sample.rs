//! Append samples.

use serde::Serialize;

use crate::logs::{AppendResult, Load};
use crate::meter::Usage;
use crate::report::distinct;

/// One combination of depth and entry size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Cell {
    /// Appends in flight.
    pub(super) outstanding: usize,
    /// Entry size, in bytes.
    pub(super) payload: usize,
}

/// One measurement.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Sample {
    pub(super) system: &'static str,
    #[serde(flatten)]
    pub(super) cell: Cell,
    /// Which round, from 1.
    pub(super) round: usize,
    /// Durable appends per second.
    pub(super) per_second: f64,
    pub(super) p50_micros: f64,
    pub(super) p99_micros: f64,
    /// The 99.9th percentile.
    pub(super) p999_micros: f64,
    pub(super) max_micros: f64,
    #[serde(flatten)]
    pub(super) usage: Usage,
    /// How often an append waited for a new segment, if the log reports it.
    pub(super) segment_waits: Option<u64>,
}

impl Sample {
    pub(super) fn new(
        system: &'static str,
        load: &Load,
        round: usize,
        done: &AppendResult,
    ) -> Self {
        let micros = |q| done.latency.value_at_quantile(q) as f64 / 1e3;
        Self {
            system,
            cell: Cell { outstanding: load.outstanding, payload: load.payload },
            round,
            per_second: done.latency.len() as f64 / done.usage.seconds,
            p50_micros: micros(0.5),
            p99_micros: micros(0.99),
            p999_micros: micros(0.999),
            max_micros: done.latency.max() as f64 / 1e3,
            usage: done.usage,
            segment_waits: done.segment_waits,
        }
    }

    /// Payload bytes per second.
    pub(super) fn bytes_per_second(&self) -> f64 {
        self.per_second * self.cell.payload as f64
    }

    /// Returns the cores used by other processes and the hypervisor.
    pub(super) fn lost_cores(&self) -> f64 {
        self.usage.other_cores + self.usage.stolen_cores
    }

    /// Returns the appends per device flush, counting the flushes of all processes.
    pub(super) fn per_flush(&self) -> f64 {
        self.per_second * self.usage.seconds / self.usage.disk_flushes.max(1) as f64
    }
}

/// Returns a value of each round of one log in one cell.
pub(super) fn rounds(
    samples: &[Sample],
    system: &str,
    cell: Cell,
    value: fn(&Sample) -> f64,
) -> Vec<f64> {
    samples.iter().filter(|s| s.system == system && s.cell == cell).map(value).collect()
}

/// The cells in the order in which they were measured.
pub(super) fn cells(samples: &[Sample]) -> Vec<Cell> {
    distinct(samples.iter().map(|sample| sample.cell))
}

/// Returns a test sample with the given rate.
#[cfg(test)]
pub(super) fn example(system: &'static str, cell: Cell, round: usize, per_second: f64) -> Sample {
    Sample {
        system,
        cell,
        round,
        per_second,
        p50_micros: 1e6 / per_second,
        p99_micros: 2e6 / per_second,
        p999_micros: 3e6 / per_second,
        max_micros: 4e6 / per_second,
        usage: Usage { seconds: 1.0, own_cores: 0.5, ..Usage::default() },
        segment_waits: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{median, median_ratio};

    #[test]
    fn ratios_are_taken_within_a_round() {
        let cell = Cell { outstanding: 1, payload: 128 };
        // A machine of half the speed in the second round changes no ratio.
        let samples = [
            example("a", cell, 1, 4.0),
            example("b", cell, 1, 2.0),
            example("b", cell, 2, 1.0),
            example("a", cell, 2, 2.0),
            example("a", cell, 3, 40.0),
            example("b", cell, 3, 2.0),
        ];
        let rates = |system| rounds(&samples, system, cell, |s| s.per_second);
        assert_eq!(median_ratio(&rates("a"), &rates("b")), Some(2.0));
        assert_eq!(median_ratio(&rates("a"), &rates("c")), None);
        assert_eq!(median(rates("a")), 4.0);
        assert_eq!(cells(&samples), [cell]);
    }
}
