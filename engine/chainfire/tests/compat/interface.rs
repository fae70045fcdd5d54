//! The released flags, config keys, routes and metrics are still supported.

use std::fs;

use chainfire::Config;
use chainfire::api::DeleteRangeRequest;
use test_support::release::{self, assert_supported, http};
use test_support::wait::wait_for_async;
use tokio::runtime::Runtime;

use crate::support::client::Client;
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, PROGRAM};

#[test]
fn released_command_lines_parse() {
    release::assert_command_lines_parse(PROGRAM);
}

#[test]
fn released_config_keys_are_accepted() {
    for release in release::WITH_INTERFACES {
        Config::read(&release.path("config.toml")).unwrap();
    }
    let path = release::SECOND.path("config.toml");

    // Acceptance proves something only while unknown keys are rejected.
    let unknown = tempfile::NamedTempFile::new().unwrap();
    fs::write(&unknown, format!("unknown = 1\n{}", fs::read_to_string(path).unwrap())).unwrap();
    assert!(Config::read(unknown.path()).is_err());
}

/// Keeps a call on the lock or election with the empty name from waiting.
async fn prepare_queue(client: &Client, route: &str) {
    match route.to_lowercase().rsplit('/').next() {
        Some("lock" | "campaign") => {
            let all =
                DeleteRangeRequest { key: "/".into(), range_end: "0".into(), ..Default::default() };
            let delete = async || client.call::<()>("KV/DeleteRange", &all).await.is_ok();
            wait_for_async("the queue is empty", delete).await;
        }
        Some("observe") => {
            wait_for_async("the election has a leader", async || {
                client.put("/1", "").await.is_ok()
            })
            .await;
        }
        _ => {}
    }
}

#[test]
fn released_routes_and_metrics_are_served() {
    let (runtime, cluster) = (Runtime::new().unwrap(), Cluster::start(ChainFire, 1, ""));
    let (address, client) = (cluster.clients[0], runtime.block_on(cluster.client(0)));
    let served = |route: &str| {
        runtime.block_on(prepare_queue(&client, route));
        if let Some(path) = route.strip_prefix("GRPC ") {
            let found = runtime.block_on(client.is_implemented(path));
            return found.unwrap_or_else(|error| panic!("{route}: {error:?}"));
        }
        let response = http(address, route).unwrap_or_else(|error| panic!("{route}: {error}"));
        if route.starts_with("POST ") {
            // A call may reject the empty request, even with 404, but it does so in JSON.
            response.is_json() && response.status() != 501
        } else {
            // A probe also fails while a new leader waits for a slow disk.
            let is_probe = matches!(route, "GET /health" | "GET /livez" | "GET /readyz");
            response.status() == 200 || is_probe && response.status() == 503
        }
    };
    assert_supported("routes.txt", "GET /unknown", served);
    assert!(!served("POST /v3/kv/unknown"));
    assert!(!served("GRPC /etcdserverpb.KV/Unknown"));
    release::assert_metrics_are_served(address);
}
