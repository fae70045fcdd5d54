//! How this member is, for those who know nothing of etcd's protocol: probes and monitors.

use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rustix::process::{Resource, getrlimit};
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Response, StatusCode, header};

use super::Shared;
use super::maintenance::VERSION;
use super::status::GrpcError;

/// Asks for the health of a service (`grpc.health.v1`): there is one for all.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HealthRequest {}

/// 1 if calls are served, 2 if not.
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

/// Answers who asks for a page.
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
        _ => (StatusCode::NOT_FOUND, "there are /health, /version and /metrics\n".to_owned()),
    };
    let mut response = Response::new(Body::new(text));
    *response.status_mut() = code;
    // Prometheus reads nothing whose format it is not told.
    let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

/// What the process has of the system: bytes of memory, open files, and how many there may be.
fn process_usage() -> Option<[u64; 3]> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let memory = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let memory = memory.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10;
    let files = std::fs::read_dir("/proc/self/fd").ok()?.count() as u64;
    Some([memory, files, getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)])
}

/// Under etcd's names, so that its dashboards show them.
fn metrics(shared: &Shared) -> String {
    let status = shared.status.borrow().clone();
    let [memory, files, files_max] = process_usage().unwrap_or_default();
    let bytes = shared.bytes.load(Ordering::Relaxed) as u64;
    let all = [
        ("etcd_server_has_leader", u64::from(status.leader.is_some())),
        ("etcd_server_is_leader", u64::from(status.leader == Some(status.node))),
        ("etcd_server_leader_changes_seen_total", shared.leader_changes.load(Ordering::Relaxed)),
        ("etcd_server_proposals_failed_total", shared.proposals_failed.load(Ordering::Relaxed)),
        ("etcd_server_proposals_committed_total", status.commit.0),
        ("etcd_server_proposals_applied_total", status.applied.0),
        ("etcd_server_quota_backend_bytes", shared.quota_bytes as u64),
        ("etcd_mvcc_db_total_size_in_bytes", bytes),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", bytes),
        ("process_resident_memory_bytes", memory),
        ("process_open_fds", files),
        ("process_max_fds", files_max),
    ];
    let mut text = String::new();
    for (name, value) in all {
        // A string takes everything.
        let _ = writeln!(text, "# TYPE {name} gauge\n{name} {value}");
    }
    text
}
