//! The HTTP port: health checks, metrics, node state as JSON, and a status page.
//!
//! It is read-only and runs on its own thread, off the data path. It exposes no values, but it
//! shows the cluster topology, which a password and TLS can protect.

mod access;
pub(crate) mod cluster;
pub(crate) mod cross_group;
pub(crate) mod operations;
pub(crate) mod ownership;
mod ready;
pub(crate) mod state;
pub(crate) mod transfers;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use axum::{Router, middleware};
use engine::{Client, ClusterHealth, GroupId, Metrics, NodeView};
use server_common::browsers::is_trusted_host;
use server_common::http::listener::{HttpPort, Routes, connections_max};
use server_common::http::readiness::Probes;

pub(crate) use self::access::Access;
use self::cluster::{ClusterState, Summary};
use self::state::NodeState;
use crate::server::health;
use crate::state::Server;

const PAGE: &str = include_str!("page.html");

type Failure = (StatusCode, String);

/// The data sources of the HTTP handlers.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    /// The name of the cluster.
    pub(crate) cluster: Arc<str>,
    pub(crate) view: Arc<NodeView>,
    pub(crate) server: Arc<Server>,
    pub(crate) metrics: Metrics,
    /// Asks the cores how their groups are.
    pub(crate) client: Client,
    /// Whether anyone on another machine can use the peer port.
    pub(crate) is_peer_port_open: bool,
    pub(crate) disk: operations::DiskGauge,
}

/// Serves on a socket that listens already.
pub(crate) fn start(
    listener: TcpListener,
    source: Source,
    access: &Access,
) -> io::Result<HttpPort> {
    HttpPort::start(listener, routes(source, access), connections_max())
}

fn routes(source: Source, access: &Access) -> Routes {
    let probes = Arc::new(Probes::default());
    let probes = Router::new()
        .route("/livez", get(async || "ok\n"))
        .route("/servingz", get(serving))
        .route("/readyz", get(move |State(source)| readiness(source, Arc::clone(&probes))));
    let state_of = |scope| {
        let access = access.clone();
        get(move |State(source), headers| state(source, headers, access, scope))
    };
    let all = Router::new()
        .route("/", get(page))
        .route("/metrics", get(metrics))
        .route("/v1/state", state_of(Scope::Node))
        .route("/v1/cluster", state_of(Scope::Cluster))
        .route_layer(middleware::from_fn_with_state(access.clone(), access::guard))
        .merge(probes.clone())
        .with_state(source.clone());
    let Some(tls) = access.tls() else {
        return Routes { plaintext: all, secure: None, head_timeout: None };
    };
    let refuse = async || (StatusCode::FORBIDDEN, "only the health checks work without TLS\n");
    let plaintext = probes.fallback(refuse).with_state(source);
    Routes { plaintext, secure: Some((tls.clone(), all)), head_timeout: None }
}

/// The page loads nothing from elsewhere, and a browser need not trust that.
async fn page() -> impl IntoResponse {
    let policy = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
                  connect-src 'self'; frame-ancestors 'none'";
    ([(header::CONTENT_SECURITY_POLICY, policy)], Html(PAGE))
}

async fn readiness(source: Source, probes: Arc<Probes>) -> (StatusCode, String) {
    let response = tokio::task::spawn_blocking(move || {
        probes.respond(|readiness| ready::observe(readiness, &source))
    })
    .await;
    response.unwrap_or_else(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

/// For load balancers: unlike readiness, it does not depend on every group having a quorum.
async fn serving(State(source): State<Source>) -> (StatusCode, String) {
    match source.server.reason_not_to_serve(&source.view) {
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason + "\n"),
        None => (StatusCode::OK, "ok\n".to_owned()),
    }
}

/// Collects the cluster's health without blocking other requests.
async fn cluster_health(source: &Source) -> Result<ClusterHealth, Failure> {
    let client = source.client.clone();
    let health = tokio::task::spawn_blocking(move || health::collect(&client)).await;
    health.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

async fn metrics(State(source): State<Source>) -> Result<impl IntoResponse, Failure> {
    let health = cluster_health(&source).await?;
    let mut text = source.metrics.render();
    source.server.write_metrics(&mut text, &source.view, &health);
    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text))
}

/// Whose state a request wants.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Node,
    Cluster,
}

/// Returns this node's state, and then those of its peers.
async fn states(source: &Source, scope: Scope) -> Result<Vec<NodeState>, Failure> {
    let server = (scope == Scope::Cluster).then_some(Arc::clone(&source.server));
    let collect = || server.map(|server| server.collect_states(cluster::REPLY_TIMEOUT));
    let (peers, health) = (tokio::task::spawn_blocking(collect), cluster_health(source).await?);
    let mut states = vec![NodeState::of(source, &health).await];
    let documents = peers.await.into_iter().flatten().flatten();
    states.extend(documents.filter_map(|(_, json)| serde_json::from_slice(&json).ok()));
    for group in states[1..].iter_mut().flat_map(|state| &mut state.groups) {
        group.faults = state::faults(&health, GroupId(group.id));
    }
    Ok(states)
}

async fn state(source: Source, headers: HeaderMap, access: Access, scope: Scope) -> Response {
    if access.is_open() && !is_trusted_host(&headers) {
        let text = "/v1/state rejects host names that contain a dot, to prevent DNS rebinding; \
            use the node's IP address\n";
        return (StatusCode::FORBIDDEN, text).into_response();
    }
    let mut nodes = match states(&source, scope).await {
        Ok(nodes) => nodes,
        Err(failure) => return failure.into_response(),
    };
    nodes[0].security_warnings.extend(access.certificate_warning());
    if !access.shows_keys(&source.server.users()) {
        nodes.iter_mut().flat_map(|node| &mut node.hot_keys).for_each(|hot| hot.key = None);
    }
    let json = match scope {
        Scope::Node => serde_json::to_string(&nodes[0]),
        Scope::Cluster => {
            let summary = Summary::of(&Vec::from_iter(&nodes));
            serde_json::to_string(&ClusterState { nodes, summary })
        }
    };
    match json {
        Ok(json) => ([(header::CONTENT_TYPE, "application/json")], json).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
