//! Probes and metrics: `/health`, `/version`, `/metrics` and the gRPC health service.

use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rustix::process::{Resource, getrlimit};
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Response, StatusCode, header};

use super::Shared;
use super::maintenance::VERSION;
use super::status::GrpcError;

/// A `grpc.health.v1` request. The service name is ignored.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HealthRequest {}

/// Status 1 is `SERVING` and 2 is `NOT_SERVING`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HealthResponse {
    #[prost(int32, tag = "1")]
    pub(super) status: i32,
}

pub(super) async fn check(
    shared: Arc<Shared>,
    _: HealthRequest,
) -> Result<HealthResponse, GrpcError> {
    Ok(HealthResponse { status: if shared.has_leader() { 1 } else { 2 } })
}

/// Serves a plain HTTP request.
pub(super) fn page(shared: &Shared, path: &str) -> Response<Body> {
    let led = shared.has_leader();
    let (code, text) = match path {
        "/health" if led => (StatusCode::OK, r#"{"health":"true"}"#.to_owned()),
        "/health" => (StatusCode::SERVICE_UNAVAILABLE, r#"{"health":"false"}"#.to_owned()),
        "/version" => {
            let text = format!(r#"{{"etcdserver":"{VERSION}","etcdcluster":"{VERSION}"}}"#);
            (StatusCode::OK, text)
        }
        "/metrics" => (StatusCode::OK, metrics(shared)),
        _ => (StatusCode::NOT_FOUND, "not found; try /health, /version or /metrics\n".to_owned()),
    };
    let mut response = Response::new(Body::new(text));
    *response.status_mut() = code;
    // Prometheus requires a content type.
    let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

/// Returns resident memory in bytes, open file descriptors and their limit.
fn process_usage() -> Option<[u64; 3]> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let memory = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let memory = memory.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10;
    let files = std::fs::read_dir("/proc/self/fd").ok()?.count() as u64;
    Some([memory, files, getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)])
}

/// Renders the metrics under etcd's names, so that etcd dashboards work.
fn metrics(shared: &Shared) -> String {
    let status = shared.status.borrow().clone();
    let [memory, files, files_max] = process_usage().unwrap_or_default();
    let bytes = shared.bytes.load(Ordering::Relaxed) as u64;
    // Types are part of the released interface: the `_total` series are gauges too.
    let gauges = [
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
        ("process_resident_memory_bytes", "Resident memory size, in bytes.", memory),
        ("process_open_fds", "Open file descriptors.", files),
        ("process_max_fds", "Limit on open file descriptors.", files_max),
    ];
    let mut text = String::new();
    for (name, help, value) in gauges {
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}");
    }
    text
}
