//! A node's metrics in the Prometheus text format.

use std::time::UNIX_EPOCH;

use engine::Engine;
use engine::internal::prometheus::{Kind, describe, sample};

use super::Parts;
use crate::registry::Kind as Damage;
use crate::registry::{ClientPort, RangeInfo};
use crate::service::Service;
use crate::wire::Backlog;

const ENGINE_PREFIX: &str = "flaredb_";

pub(super) fn render<S: Service>(prefix: &str, engine: &Engine, parts: &Parts<S>) -> String {
    let prefix = metric_prefix(prefix);
    let mut page = engine.metrics().render().replace(ENGINE_PREFIX, &prefix);
    let mut add = |name: &str, kind, help: &str, value: u64| {
        let name = format!("{prefix}{name}");
        describe(&mut page, &name, kind, help);
        sample(&mut page, &name, &[], value);
    };
    for (name, help, value) in parts.client.counters() {
        add(&format!("router_{name}_total"), Kind::Counter, help, value);
    }
    if let Some((connections, refusals)) = parts.server.as_ref().map(|server| server.counts()) {
        add("remote_connections", Kind::Gauge, "Open connections of remote clients.", connections);
        let help = "Connections of remote clients that were refused, or closed after a timeout.";
        add("remote_refusals_total", Kind::Counter, help, refusals);
        let expiry = parts.store.registry().client_port().and_then(ClientPort::certificate_expiry);
        let seconds = expiry.and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
        let help = "Unix time at which the certificate for clients expires; 0 if there is none.";
        add("client_certificate_expiry_timestamp_seconds", Kind::Gauge, help, seconds.as_secs());
    }
    let ranges = parts.store.registry().ranges();
    let sum = |of: fn(&RangeInfo) -> u64| ranges.iter().map(|(_, info)| of(info)).sum();
    for (name, help, value) in [
        ("ranges", "Ranges with a replica on this node.", ranges.len() as u64),
        ("ranges_merging", "Local ranges that are being merged.", sum(|it| it.is_merging.into())),
        (
            "range_bytes",
            "Bytes of rows, locks and receipts in the local ranges.",
            sum(|it| it.bytes),
        ),
        ("range_locks", "Locked keys in the local ranges.", sum(|it| it.locks)),
        (
            "pinned_snapshots",
            "Snapshots of clients for which this node keeps the state of a range.",
            parts.store.registry().pins().count() as u64,
        ),
    ] {
        add(name, Kind::Gauge, help, value);
    }
    if let Ok(bytes) = parts.store.storage().disk_bytes() {
        add("database_bytes", Kind::Gauge, "Size of the database's files, in bytes.", bytes);
    }
    let registry = parts.store.registry();
    let backlogs = Vec::from_iter(registry.gauges().iter().map(|(_, gauges)| gauges.backlog()));
    let sum = |of: fn(&Backlog) -> u64| backlogs.iter().map(of).sum();
    for (name, help, value) in [
        ("range_timers", "Pending timers in the local ranges.", sum(|it| it.timers)),
        ("range_messages", "Undelivered messages in the local ranges.", sum(|it| it.messages)),
        (
            "range_failed_commands",
            "Failed commands of timers and messages in the local ranges.",
            sum(|it| it.failed_commands),
        ),
        (
            "oldest_overdue_seconds",
            "Wait of the oldest due timer or message in the ranges that this node leads.",
            backlogs.iter().map(|it| it.overdue_ms / 1000).max().unwrap_or(0),
        ),
    ] {
        add(name, Kind::Gauge, help, value);
    }
    let ahead_ms = registry.gauges().iter().map(|(_, it)| it.time_ahead_ms()).max().unwrap_or(0);
    let help = "How far the log's time of a local range is ahead of the clocks, in seconds.";
    add("log_time_ahead_seconds", Kind::Gauge, help, ahead_ms / 1000);
    let ages = registry.gauges().into_iter().filter_map(|(_, it)| it.activity().oldest_snapshot());
    let help = "Age of the oldest snapshot that a query, a backup or a move holds, in seconds.";
    add("oldest_snapshot_seconds", Kind::Gauge, help, ages.max().unwrap_or_default().as_secs());
    let help = "1 if the database is corrupt, or was replaced within the last hour.";
    add("database_corrupt", Kind::Gauge, help, registry.incidents().has_database().into());
    for (name, kind, help) in [
        (
            "range_corrupt",
            Damage::Corrupt,
            "1 for a local replica that was corrupt within the last hour.",
        ),
        (
            "range_diverged",
            Damage::Diverged,
            "1 for a range whose replicas differed within the last hour.",
        ),
    ] {
        let name = format!("{prefix}{name}");
        describe(&mut page, &name, Kind::Gauge, help);
        for range in registry.incidents().ranges(kind) {
            sample(&mut page, &name, &[("range", &range.to_string())], 1);
        }
    }
    page
}

/// Returns a valid start of a metric name that ends with an underscore.
#[must_use]
pub fn metric_prefix(prefix: &str) -> String {
    let prefix = prefix.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    let lead = if prefix.starts_with(|c: char| c.is_ascii_digit()) { "_" } else { "" };
    format!("{lead}{}_", prefix.trim_end_matches('_'))
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_prefix_gives_valid_names() {
        let prefixes = ["bank", "bank_", "my-bank", "9p"].map(super::metric_prefix);
        assert_eq!(prefixes, ["bank_", "bank_", "my_bank_", "_9p_"]);
    }
}
