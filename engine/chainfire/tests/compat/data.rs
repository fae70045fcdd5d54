//! Data directories and a backup written by a release still open, with their whole content.
//!
//! `content.jsonl` has requests and the release's replies: all keys at every revision, and the
//! leases. Keys under `snapshot/` were written before the snapshots. Keys under `tail/` exist only
//! in the WAL. The third release adds users and roles with those names, and requires a login.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use chainfire::api::{LeaseRevokeRequest, MemberListResponse};
use serde_json::{Value, json};

use crate::release::{self, Release, THIRD};
use crate::support::client::{Client, Failure};
use crate::support::process::{PROGRAM, Processes};
use crate::support::{post, until};

async fn assert_content(release: Release, nodes: &Processes) {
    for place in 0..3 {
        nodes.ready_client(place).await;
        for line in release.lines("content.jsonl") {
            let (path, request, expected): (String, Value, Value) =
                serde_json::from_str(&line).unwrap();
            let (_, reply) = post(nodes.clients[place], &path, &request.to_string());
            let reply: Value = serde_json::from_str(&reply).unwrap();
            for (field, value) in expected.as_object().unwrap() {
                assert_eq!(&reply[field], value, "node {}: {path} {request}: {reply}", place + 1);
            }
        }
    }
}

async fn log_in(node: SocketAddr, user: &str) -> Client {
    let request = json!({ "name": user, "password": format!("{user}-password") }).to_string();
    let mut token = None;
    until("the user logs in", || {
        let (_, reply) = post(node, "/v3/auth/authenticate", &request);
        token = serde_json::from_str::<Value>(&reply).unwrap()["token"].as_str().map(str::to_owned);
        std::future::ready(token.is_some())
    })
    .await;
    let mut client = Client::connect(node).await.unwrap();
    client.token = token;
    client
}

/// Waits until a read of `history`, which only root may read, is refused with this message.
async fn wait_for_refusal(client: &Client, message: &str) {
    until(message, async || {
        let failure = client.get("history").await.unwrap_err();
        matches!(failure, Failure::Refused(it) if it.contains(message))
    })
    .await;
}

/// Checks the passwords and permissions, then disables authentication for the other checks.
async fn assert_users_and_disable_authentication(nodes: &Processes) {
    for (&node, user) in nodes.clients.iter().zip(["snapshot", "tail", "root"]) {
        until("the node listens", async || Client::connect(node).await.is_ok()).await;
        let client = log_in(node, user).await;
        wait_for_refusal(&Client::connect(node).await.unwrap(), "user name is empty").await;
        if user == "root" {
            let disable = async || client.call::<()>("Auth/AuthDisable", &()).await.is_ok();
            until("authentication is disabled", disable).await;
        } else {
            let read = async || client.get(&format!("{user}/leased")).await.is_ok();
            until("the user reads its key", read).await;
            wait_for_refusal(&client, "permission denied").await;
        }
    }
}

async fn restart(nodes: &mut Processes) -> Client {
    (0..3).for_each(|place| nodes.kill(place));
    (0..3).for_each(|place| nodes.boot(place));
    nodes.ready_client(0).await
}

/// Checks the released content before and after a restart, then that new writes survive another.
async fn assert_usable(release: Release, nodes: &mut Processes) {
    if release == THIRD {
        assert_users_and_disable_authentication(nodes).await;
    }
    assert_content(release, nodes).await;
    let client = restart(nodes).await;
    assert_content(release, nodes).await;

    let revision = client.put("history", "new").await.unwrap();
    client.call::<()>("Lease/LeaseRevoke", &LeaseRevokeRequest { id: 10 }).await.unwrap();
    let client = restart(nodes).await;
    let history = client.get("history").await.unwrap().unwrap();
    assert_eq!(history.value, "new");
    assert_eq!((history.create_revision, history.mod_revision, history.version), (2, revision, 5));
    assert_eq!(client.get("snapshot/leased").await.unwrap(), None);
    assert_eq!(client.get("tail/leased").await.unwrap().unwrap().lease, 20);
}

/// Asserts that nodes 1 to 3 are the voters and that the learners have these peer URLs.
async fn assert_members(nodes: &Processes, learner_urls: &[&str]) {
    let client = nodes.ready_client(0).await;
    let list: MemberListResponse = client.call("Cluster/MemberList", &()).await.unwrap();
    let (learners, voters): (Vec<_>, Vec<_>) = list.members.iter().partition(|m| m.is_learner);
    assert_eq!(voters.iter().map(|voter| voter.id).collect::<Vec<_>>(), [1, 2, 3]);
    let urls: Vec<_> = learners.iter().map(|learner| learner.peer_urls.join(",")).collect();
    assert_eq!(urls, learner_urls);
}

async fn assert_restores(release: Release, file: &Path) {
    let mut nodes = Processes::restored_as("restored", file);
    assert_usable(release, &mut nodes).await;
    assert_members(&nodes, &[]).await;
}

fn released_nodes(release: Release) -> Processes {
    let nodes = Processes::prepare("release");
    release.unpack(nodes.folder());
    nodes
}

async fn assert_opens(release: Release) {
    let mut nodes = released_nodes(release);
    (0..3).for_each(|place| nodes.boot(place));
    assert_usable(release, &mut nodes).await;
    // Voter 4 was removed before the snapshots, and a learner was added after them.
    assert_members(&nodes, &["http://127.0.0.5:0"]).await;
}

async fn assert_backup_restores(release: Release) {
    assert_restores(release, &released_nodes(release).folder().join("backup.db")).await;
}

async fn assert_salvages(release: Release) {
    let stopped = released_nodes(release);
    let mut salvage = Command::new(PROGRAM);
    salvage.args(["salvage", "salvaged.db", "node-2"]).current_dir(stopped.folder());
    release::run(&mut salvage);
    assert_restores(release, &stopped.folder().join("salvaged.db")).await;

    // The WAL alone is not enough, so these tests do depend on the snapshot format.
    fs::remove_dir_all(stopped.folder().join("node-2/snapshots")).unwrap();
    assert_eq!(salvage.output().unwrap().status.code(), Some(1));
}

#[tokio::test]
async fn released_data_directories_open() {
    for release in release::ALL {
        assert_opens(release).await;
    }
}

#[tokio::test]
async fn released_backup_restores() {
    for release in release::ALL {
        assert_backup_restores(release).await;
    }
}

#[tokio::test]
async fn released_data_directories_can_be_salvaged() {
    for release in release::ALL {
        assert_salvages(release).await;
    }
}
