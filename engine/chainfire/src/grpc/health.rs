//! Probes: `/livez`, `/readyz`, `/health`, `/version` and the gRPC health service.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;
use tokio::sync::mpsc::Sender;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Response, StatusCode, Uri, header};
use tonic::{Status, Streaming};

use super::maintenance::{CLUSTER_VERSION, VERSION};
use super::status::GrpcError;
use super::{Shared, metrics};
use crate::node::Condition;

/// How long a probe waits for a read.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between the checks of a `Health/Watch` stream.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// A `grpc.health.v1` request. The service name is ignored.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HealthRequest {}

/// Status 1 is `SERVING` and 2 is `NOT_SERVING`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HealthResponse {
    #[prost(int32, tag = "1")]
    pub(super) status: i32,
}

/// One condition of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    Quota,
    DataCorruption,
    SerializableRead,
    Replica,
    LinearizableRead,
    /// Not part of `/readyz`, because a learner serves every request.
    NonLearner,
}

const LIVE: &[Check] = &[Check::SerializableRead];
const READY: &[Check] =
    &[Check::DataCorruption, Check::SerializableRead, Check::Replica, Check::LinearizableRead];

impl Check {
    /// Returns the name for `?exclude=`, which is etcd's where it has the check.
    const fn name(self) -> &'static str {
        match self {
            Self::Quota => "NOSPACE",
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::Replica => "replica",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    /// Returns the reason if the check fails.
    async fn failure(self, shared: &Shared) -> Option<String> {
        let reason = match self {
            Self::Quota => shared.is_full().then_some("ALARM NOSPACE"),
            Self::DataCorruption => shared.has_diverged().then_some("ALARM CORRUPT"),
            Self::SerializableRead => {
                let read = timeout(READ_TIMEOUT, shared.node.local(|_| ())).await;
                (read != Ok(Ok(()))).then_some("the node has stopped or does not respond")
            }
            Self::Replica => {
                // A member with a corrupt WAL still serves from memory, and leader loss is the
                // next check's.
                let condition = shared.node.inspect_health(|health| health.condition);
                let works = condition.is_serving() || condition == Condition::NoLeader;
                return (!works).then(|| format!("this member {condition}"));
            }
            Self::LinearizableRead if !shared.has_leader() => Some("no leader"),
            Self::LinearizableRead => {
                let read = timeout(READ_TIMEOUT, shared.node.read(|_| ())).await;
                let is_enabling_auth = shared.is_enabling_auth.load(Ordering::Relaxed);
                let waiting = is_enabling_auth.then_some("authentication is not enabled yet");
                (read != Ok(Ok(()))).then_some("the read timed out").or(waiting)
            }
            Self::NonLearner => {
                let status = shared.status.borrow();
                status.members.learners.contains(&status.node).then_some("this member is a learner")
            }
        };
        reason.map(str::to_owned)
    }
}

async fn first_failure(shared: &Shared, checks: &[Check]) -> Option<String> {
    for check in checks {
        if let Some(reason) = check.failure(shared).await {
            return Some(reason);
        }
    }
    None
}

pub(super) async fn check(
    shared: Arc<Shared>,
    _: HealthRequest,
) -> Result<HealthResponse, GrpcError> {
    Ok(serving_status(&shared).await)
}

async fn serving_status(shared: &Shared) -> HealthResponse {
    HealthResponse { status: if first_failure(shared, READY).await.is_none() { 1 } else { 2 } }
}

/// Sends the status, and again whenever it changes.
pub(super) async fn watch(
    shared: Arc<Shared>,
    _: Streaming<HealthRequest>,
    responses: Sender<Result<HealthResponse, Status>>,
) {
    let mut sent = None;
    loop {
        let (is_last, now) = (shared.node.status().stopped, serving_status(&shared).await);
        if sent.replace(now.status) != Some(now.status) {
            // The wait below notices a closed stream.
            let _ = responses.send(Ok(now)).await;
        }
        if is_last || timeout(WATCH_INTERVAL, responses.closed()).await.is_ok() {
            return;
        }
    }
}

/// Returns the values of a query parameter. One without `=` has an empty value.
fn parameter<'a>(uri: &'a Uri, name: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs = uri.query().unwrap_or_default().split('&');
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.filter(move |(key, _)| *key == name).map(|(_, value)| value)
}

fn without_excluded(uri: &Uri, checks: &[Check]) -> Vec<Check> {
    let is_excluded = |check: &Check| parameter(uri, "exclude").any(|name| name == check.name());
    checks.iter().copied().filter(|check| !is_excluded(check)).collect()
}

/// Serves `/health`.
async fn health(shared: &Shared, uri: &Uri) -> (StatusCode, String) {
    let serializable = parameter(uri, "serializable").any(|value| value == "true");
    let checks =
        if serializable { &[Check::DataCorruption, Check::SerializableRead] } else { READY };
    match first_failure(shared, &without_excluded(uri, &[&[Check::Quota], checks].concat())).await {
        None => (StatusCode::OK, r#"{"health":"true"}"#.to_owned()),
        Some(reason) => {
            let text = json!({ "health": "false", "reason": reason });
            (StatusCode::SERVICE_UNAVAILABLE, text.to_string())
        }
    }
}

/// Serves `/livez` or `/readyz`. Lists the checks on failure, or with `?verbose`.
async fn probe(shared: &Shared, uri: &Uri, checks: &[Check]) -> (StatusCode, String) {
    let (mut text, mut passed) = (String::new(), true);
    for check in without_excluded(uri, checks) {
        let (name, failure) = (check.name(), check.failure(shared).await);
        passed &= failure.is_none();
        text += &match failure {
            Some(reason) => format!("[-]{name} failed: {reason}\n"),
            None => format!("[+]{name} ok\n"),
        };
    }
    text += &format!("cluster: {}\n", shared.node.health());
    match (passed, parameter(uri, "verbose").next()) {
        (true, None) => (StatusCode::OK, "ok\n".to_owned()),
        (true, Some(_)) => (StatusCode::OK, text + "ok\n"),
        (false, _) => (StatusCode::SERVICE_UNAVAILABLE, text),
    }
}

/// Returns the check of a path such as `/readyz/linearizable_read`.
fn single_check(path: &str) -> Option<Check> {
    let (checks, name) = match path.rsplit_once('/')? {
        ("/livez", name) => (LIVE, name),
        ("/readyz", name) if name == Check::NonLearner.name() => return Some(Check::NonLearner),
        ("/readyz", name) => (READY, name),
        _ => return None,
    };
    checks.iter().copied().find(|check| check.name() == name)
}

/// Serves a plain HTTP request.
pub(super) async fn page(shared: &Shared, uri: &Uri) -> Response<Body> {
    let (code, text) = match uri.path() {
        "/health" => health(shared, uri).await,
        "/livez" => probe(shared, uri, LIVE).await,
        "/readyz" => probe(shared, uri, READY).await,
        "/version" => {
            let (server, cluster) = (VERSION, CLUSTER_VERSION);
            let text = format!(
                r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}","storage":"{cluster}"}}"#
            );
            (StatusCode::OK, text)
        }
        "/metrics" => (StatusCode::OK, metrics::render(shared)),
        path => match single_check(path) {
            Some(check) => probe(shared, uri, &[check]).await,
            None => (
                StatusCode::NOT_FOUND,
                "not found; try /health, /livez, /readyz, /version or /metrics\n".to_owned(),
            ),
        },
    };
    let mut response = Response::new(Body::new(text));
    *response.status_mut() = code;
    // Prometheus requires a content type.
    let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}
