//! The points of the sweep, and the quantities measured at each.

use std::fmt;

use clap::ValueEnum;
use hdrhistogram::Histogram;
use serde::Serialize;

use crate::error::BenchError;
use crate::load::Access;
use crate::report::{Better, Role};

/// The system under test. Each has three nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum System {
    /// `flaredb dev`, loaded by Redis clients.
    Server,
    /// Three processes that embed the engine and write through its API.
    Library,
    /// The library with a cluster secret, which encrypts the peer connections.
    Secret,
    /// The library's load on dragonboat, from `dragonboat-node` on PATH.
    Dragonboat,
}

impl System {
    /// Returns its role and name in figures.
    pub(super) fn who(self) -> (Role, &'static str) {
        match self {
            Self::Server | Self::Library | Self::Secret => (Role::Ours, "FlareDB"),
            Self::Dragonboat => (Role::Peer, "dragonboat"),
        }
    }
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Server => "server",
            Self::Library => "library",
            Self::Secret => "secret",
            Self::Dragonboat => "dragonboat",
        })
    }
}

/// One configuration of a cluster and its load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Point {
    pub(super) groups: u64,
    pub(super) keys: u64,
    pub(super) value_bytes: usize,
    pub(super) access: Access,
}

impl Point {
    pub(super) fn access_name(self) -> &'static str {
        match self.access {
            Access::Uniform => "uniform",
            Access::Zipf => "Zipfian",
            Access::Scrambled => "scrambled",
        }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { groups, keys, value_bytes, .. } = self;
        write!(f, "{groups} groups, {keys} {} keys, {value_bytes} B", self.access_name())
    }
}

/// Totals of all three nodes since they started.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    pub(super) cpu_seconds: f64,
    pub(super) disk_bytes: u64,
    /// Bytes sent between nodes.
    pub(super) wire_bytes: u64,
    pub(super) messages: u64,
}

/// One measurement.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Run {
    pub(super) system: System,
    #[serde(flatten)]
    pub(super) point: Point,
    pub(super) round: u64,
    pub(super) per_second: f64,
    pub(super) p99_millis: f64,
    pub(super) cpu_micros_per_write: f64,
    pub(super) disk_bytes_per_write: f64,
    pub(super) wire_bytes_per_write: f64,
    pub(super) messages_per_write: f64,
}

impl Run {
    /// Divides the growth of the counters by the writes in `latency`. The report sets the round.
    pub(super) fn new(
        (system, point): (System, Point),
        latency: &Histogram<u64>,
        seconds: f64,
        [before, after]: [Counters; 2],
    ) -> Result<Self, BenchError> {
        if latency.is_empty() {
            return Err(BenchError::Reply("no write completed".to_owned()));
        }
        let writes = latency.len() as f64;
        let per_write =
            |of: fn(Counters) -> u64| of(after).saturating_sub(of(before)) as f64 / writes;
        // Dragonboat does not count its traffic.
        let traffic = |of| if system == System::Dragonboat { f64::NAN } else { per_write(of) };
        Ok(Self {
            system,
            point,
            round: 0,
            per_second: writes / seconds,
            p99_millis: latency.value_at_quantile(0.99) as f64 / 1e6,
            cpu_micros_per_write: (after.cpu_seconds - before.cpu_seconds) * 1e6 / writes,
            disk_bytes_per_write: per_write(|counters| counters.disk_bytes),
            wire_bytes_per_write: traffic(|counters| counters.wire_bytes),
            messages_per_write: traffic(|counters| counters.messages),
        })
    }
}

/// A column of the tables, and the y axis of a chart.
#[derive(Clone, Copy, Debug)]
pub(super) struct Quantity {
    /// Its name in file names and figures.
    pub(super) name: &'static str,
    pub(super) unit: &'static str,
    pub(super) better: Better,
    pub(super) of: fn(&Run) -> f64,
}

const fn cost(name: &'static str, unit: &'static str, of: fn(&Run) -> f64) -> Quantity {
    Quantity { name, unit, better: Better::Less, of }
}

pub(super) const RATE: Quantity =
    Quantity { name: "rate", unit: "writes/s", better: Better::More, of: |run| run.per_second };
pub(super) const CPU: Quantity = cost("cpu", "CPU us/write", |run| run.cpu_micros_per_write);
pub(super) const QUANTITIES: [Quantity; 6] = [
    RATE,
    cost("p99", "p99 ms", |run| run.p99_millis),
    CPU,
    cost("disk", "disk B/write", |run| run.disk_bytes_per_write),
    cost("wire", "wire B/write", |run| run.wire_bytes_per_write),
    cost("messages", "messages/write", |run| run.messages_per_write),
];
