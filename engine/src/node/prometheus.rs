//! Renders metrics in the Prometheus text format, version 0.0.4.
//!
//! Names have the prefix `flaredb_`, and the `core` label identifies the shard. There is no label
//! for groups, because a node may have 100,000 of them.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use net::prometheus::{Kind, describe, sample};
use net::transfers::TransferPhase;

use crate::api::view::NodeView;
use crate::telemetry::histogram::Durations;
use crate::telemetry::metrics::{MetricInfo, PeerMetrics, ShardMetrics};

/// The exported bucket bounds, as `n` in 2^n microseconds.
const SHOWN_BUCKETS: std::ops::Range<u32> = 0..24;

/// The live metrics of a node. Readable from any thread.
#[derive(Clone, Debug)]
pub struct Metrics {
    view: Arc<NodeView>,
}

impl Metrics {
    pub(crate) fn new(view: Arc<NodeView>) -> Self {
        Self { view }
    }

    /// Returns the sum over all shards of the metric `name`, or `None` if [`ShardMetrics::each`]
    /// lists no such metric.
    #[must_use]
    pub fn total(&self, name: &str) -> Option<u64> {
        let of = |shard: &Arc<ShardMetrics>| shard.each().find(|(n, _)| *n == name).map(|(_, v)| v);
        self.view.shards().iter().map(of).sum()
    }

    /// Returns the latencies of a stage over all shards, or `None` if there is no such stage.
    #[must_use]
    pub fn stage(&self, name: &str) -> Option<Durations> {
        let mut sum = Durations::default();
        for shard in self.view.shards() {
            shard.stages.each().find(|(stage, _)| *stage == name)?.1.add_to(&mut sum);
        }
        Some(sum)
    }

    /// Renders all metrics in the Prometheus text format.
    #[must_use]
    pub fn render(&self) -> String {
        let mut page = String::new();
        let shards = self.view.shards();
        for (place, info) in ShardMetrics::infos().enumerate() {
            let series = Series::of(&info, "");
            describe(&mut page, &series.name, series.kind, info.help);
            for (core, shard) in shards.iter().enumerate() {
                let value = shard.each().nth(place).map_or(0, |(_, value)| value);
                series.sample(&mut page, &[("core", &core)], value);
            }
        }
        for (place, info) in PeerMetrics::infos().enumerate() {
            let series = Series::of(&info, "peer_");
            describe(&mut page, &series.name, series.kind, info.help);
            for (core, shard) in shards.iter().enumerate() {
                for (peer, metrics) in shard.peers.all() {
                    let value = metrics.each().nth(place).map_or(0, |(_, value)| value);
                    series.sample(&mut page, &[("core", &core), ("peer", &peer)], value);
                }
            }
        }
        stages(&mut page, shards);
        let mut listed = self.view.transfers();
        // Every group creates snapshots, and would get series of its own.
        listed.retain(|transfer| transfer.phase != TransferPhase::Creating);
        net::transfers::render_gauges(&mut page, "flaredb", &listed);
        net::prometheus::certificate_expiry(&mut page, "flaredb", self.view.certificate_expiry());
        page
    }
}

/// The exported form of a metric.
struct Series {
    name: String,
    kind: Kind,
}

impl Series {
    fn of(info: &MetricInfo, prefix: &str) -> Self {
        let kind = if info.is_gauge() { Kind::Gauge } else { Kind::Counter };
        Self { name: format!("flaredb_{prefix}{}", info.exported_name()), kind }
    }

    /// Appends a sample. The `value` of a duration is in microseconds.
    fn sample(&self, page: &mut String, labels: &[(&str, &dyn Display)], value: u64) {
        if self.name.contains("_seconds") {
            sample(page, &self.name, labels, value as f64 / 1e6);
        } else {
            sample(page, &self.name, labels, value);
        }
    }
}

fn stages(page: &mut String, shards: &[Arc<ShardMetrics>]) {
    let name = "flaredb_stage_seconds";
    describe(page, name, Kind::Histogram, "Sampled request latency by stage, in seconds.");
    let [bucket, sum, count] = ["bucket", "sum", "count"].map(|suffix| format!("{name}_{suffix}"));
    for (core, shard) in shards.iter().enumerate() {
        for (stage, histogram) in shard.stages.each() {
            let mut durations = Durations::default();
            histogram.add_to(&mut durations);
            let [core, stage]: [(_, &dyn Display); 2] = [("core", &core), ("stage", &stage)];
            for limit in SHOWN_BUCKETS.map(|power| Duration::from_micros(1 << power)) {
                let below = durations.below(limit);
                sample(page, &bucket, &[core, stage, ("le", &limit.as_secs_f64())], below);
            }
            sample(page, &bucket, &[core, stage, ("le", &"+Inf")], durations.count());
            sample(page, &sum, &[core, stage], durations.sum().as_secs_f64());
            sample(page, &count, &[core, stage], durations.count());
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;
    use crate::api::view::NodeSpec;

    fn metrics() -> (Arc<NodeView>, Metrics) {
        let spec =
            NodeSpec { id: NodeId(1), peer_addr: ([127, 0, 0, 1], 1).into(), client_addr: None };
        let view = NodeView::new(NodeId(1), 1, vec![spec], Vec::new(), 2, None);
        let view = Arc::new(view);
        (Arc::clone(&view), Metrics::new(view))
    }

    #[test]
    fn a_page_has_every_metric_of_every_core_and_says_what_it_is() {
        let (view, metrics) = metrics();
        view.shards()[1].requests.add(7);
        view.shards()[0].stages.wal.record(Duration::from_micros(300));
        view.shards()[0].peers.of(NodeId(3)).connects.add(2);
        view.shards()[1].mail_bytes_sent.add(9);
        view.shards()[1].loop_iterations.add(5);
        view.shards()[1].wal_write_micros.add(1500);
        let page = metrics.render();
        for line in [
            "flaredb_loop_iterations_total{core=\"1\"} 5",
            "flaredb_wal_write_seconds_total{core=\"1\"} 0.0015",
            "flaredb_peer_connects_total{core=\"0\",peer=\"3\"} 2",
            "flaredb_mail_bytes_sent_total{core=\"1\"} 9",
            "# TYPE flaredb_requests_total counter",
            "flaredb_requests_total{core=\"0\"} 0",
            "flaredb_requests_total{core=\"1\"} 7",
            "# TYPE flaredb_groups_led gauge",
            "# TYPE flaredb_wal_write_seconds_max gauge",
            "flaredb_connections_accepted_total{core=\"1\"} 0",
            "flaredb_stage_seconds_bucket{core=\"0\",stage=\"wal\",le=\"0.000256\"} 0",
            "flaredb_stage_seconds_bucket{core=\"0\",stage=\"wal\",le=\"0.000512\"} 1",
            "flaredb_stage_seconds_sum{core=\"0\",stage=\"wal\"} 0.0003",
            "flaredb_stage_seconds_count{core=\"1\",stage=\"wal\"} 0",
        ] {
            assert!(page.lines().any(|found| found == line), "{line} is missing in\n{page}");
        }
        assert_eq!(metrics.total("requests"), Some(7));
        assert_eq!(metrics.total("loop_iterations"), Some(5));
        assert_eq!(metrics.total("nonsense"), None);
        assert_eq!(metrics.stage("wal").unwrap().count(), 1);
        assert!(metrics.stage("nonsense").is_none());
    }

    #[test]
    fn no_name_is_there_twice_and_every_line_has_the_form() {
        let (_, metrics) = metrics();
        let page = metrics.render();
        let mut names = std::collections::BTreeSet::new();
        for line in page.lines() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                assert!(names.insert(rest.split(' ').next().unwrap()), "{line}");
            } else if !line.starts_with("# HELP ") {
                let (series, value) = line.split_once(' ').unwrap();
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                assert!(labels.ends_with('}'), "{line}");
                assert!(name.starts_with("flaredb_") && !labels.contains("group"), "{line}");
                assert!(value.parse::<f64>().is_ok(), "{line}");
            }
        }
        assert!(names.len() > 30);
    }
}
