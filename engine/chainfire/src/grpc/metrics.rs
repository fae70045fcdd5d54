//! The Prometheus metrics.

use std::sync::atomic::Ordering;

use net::prometheus::{Kind, certificate_expiry, describe, sample};
use rustix::process::{Resource, getrlimit};

use super::Shared;
use crate::node::Condition;

/// Returns resident memory in bytes, open file descriptors and their limit.
fn process_usage() -> Option<[u64; 3]> {
    let memory = flaredb_settings::memory::resident_bytes();
    let files = std::fs::read_dir("/proc/self/fd").ok()?.count() as u64;
    Some([memory, files, getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)])
}

/// Renders the metrics under etcd's names, so that etcd dashboards work.
pub(super) fn render(shared: &Shared) -> String {
    let status = shared.status.borrow().clone();
    let [memory, files, files_max] = process_usage().unwrap_or_default();
    let bytes = shared.bytes.load(Ordering::Relaxed) as u64;
    let health = shared.node.health();
    let series = [
        (
            "etcd_server_has_leader",
            "1 if this member knows a leader, otherwise 0.",
            u64::from(status.leader.is_some()),
        ),
        (
            "etcd_server_is_leader",
            "1 if this member is the leader, otherwise 0.",
            u64::from(status.leader == Some(status.node)),
        ),
        (
            "etcd_server_leader_changes_seen_total",
            "Leader changes observed since startup.",
            shared.leader_changes.load(Ordering::Relaxed),
        ),
        (
            "etcd_server_proposals_failed_total",
            "Client proposals that failed or had an unknown outcome since startup.",
            shared.proposals_failed.load(Ordering::Relaxed),
        ),
        (
            "etcd_server_proposals_committed_total",
            "Highest log index known to be committed.",
            status.commit.0,
        ),
        (
            "etcd_server_proposals_applied_total",
            "Highest log index applied on this member.",
            status.applied.0,
        ),
        (
            "etcd_server_quota_backend_bytes",
            "Store size above which puts are rejected, in bytes.",
            shared.quota_bytes as u64,
        ),
        (
            "etcd_mvcc_db_total_size_in_bytes",
            "Approximate size of keys and values in memory, including old revisions, in bytes.",
            bytes,
        ),
        (
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Same as etcd_mvcc_db_total_size_in_bytes: the store needs no defragmentation.",
            bytes,
        ),
        (
            "chainfire_member_healthy",
            "1 if this member has a leader, is up to date, may vote and has a working WAL.",
            u64::from(health.condition == Condition::Healthy),
        ),
        ("chainfire_voters", "Voting members of the cluster.", health.voters.len() as u64),
        (
            "chainfire_voters_healthy",
            "Voters that this member can reach and that report themselves healthy.",
            health.count(Condition::Healthy) as u64,
        ),
        (
            "chainfire_voters_diverged",
            "Voters whose keys or users differed from this member's at the last comparison.",
            shared.diverged.load(Ordering::Relaxed) as u64,
        ),
        (
            "chainfire_wal_full",
            "1 if this member's WAL is waiting for disk space, otherwise 0.",
            u64::from(health.condition == Condition::DiskFull),
        ),
        (
            "chainfire_scrub_corruptions_total",
            "Corrupt files that the scrub has found since startup.",
            health.corrupt_files,
        ),
        (
            "chainfire_snapshot_failures_total",
            "Snapshots that panicked or could not be written since startup.",
            health.snapshot_failures,
        ),
        (
            "chainfire_backup_interval_seconds",
            "Time between this member's scheduled backups, or 0 if it has no schedule.",
            shared.backups.as_ref().map_or(0, |schedule| schedule.interval().as_secs()),
        ),
        (
            "chainfire_backup_last_success_timestamp_seconds",
            "Unix time of this member's newest scheduled backup, or 0 if there is none.",
            shared.backups.as_ref().map_or(0, |schedule| schedule.newest()),
        ),
        ("process_resident_memory_bytes", "Resident memory size, in bytes.", memory),
        ("process_open_fds", "Open file descriptors.", files),
        ("process_max_fds", "Limit on open file descriptors.", files_max),
    ];
    let mut text = String::new();
    for (name, help, value) in series {
        let kind = if name.ends_with("_total") { Kind::Counter } else { Kind::Gauge };
        describe(&mut text, name, kind, help);
        sample(&mut text, name, &[], value);
    }
    let expiries = [shared.node.certificate_expiry(), shared.client_port.certificate_expiry()];
    certificate_expiry(&mut text, "chainfire", expiries.into_iter().flatten().min());
    net::transfers::render_gauges(&mut text, "chainfire", &shared.node.transfers());
    text
}
