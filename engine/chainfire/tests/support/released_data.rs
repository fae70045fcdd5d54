//! Checks that the data directories and the backup of a release open with their whole content.
//!
//! `content.jsonl` has requests and the release's replies: all keys at every revision, and the
//! leases. Keys under `snapshot/` were written before the snapshots. Keys under `tail/` exist only
//! in the WAL. From the third release on, there are users and roles with those names, and a login
//! is required.

use std::net::SocketAddr;
use std::path::Path;
use std::{fs, thread};

use chainfire::api::LeaseRevokeRequest;
use serde_json::{Value, json};
use test_support::http;
use test_support::modes::assert_private;
use test_support::process::run;
use test_support::release::{self, Release, THIRD};
use test_support::upgrade::secret_setting;
use test_support::wait::{wait_for, wait_for_async};

use crate::support::client::{Client, Failure};
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, FREQUENT_SNAPSHOTS, salvage};

fn assert_content(release: Release, nodes: &Cluster) {
    for (member, &client) in nodes.clients.iter().enumerate() {
        for line in release.lines("content.jsonl") {
            let (path, request, expected): (String, Value, Value) =
                serde_json::from_str(&line).unwrap();
            let (_, reply) = http::post(&path, &request.to_string()).send(client).unwrap();
            let reply: Value = serde_json::from_str(&reply).unwrap();
            for (field, value) in expected.as_object().unwrap() {
                assert_eq!(&reply[field], value, "node {}: {path} {request}: {reply}", member + 1);
            }
        }
    }
}

async fn log_in(node: SocketAddr, user: &str) -> Client {
    let request = json!({ "name": user, "password": format!("{user}-password") }).to_string();
    let token = wait_for("the user logs in", || {
        let (_, reply) = http::post("/v3/auth/authenticate", &request).send(node).unwrap();
        let parsed: Value = serde_json::from_str(&reply).unwrap();
        parsed["token"].as_str().map(str::to_owned).ok_or(reply)
    });
    let mut client = Client::connect(node).await.unwrap();
    client.token = Some(token);
    client
}

/// Waits until a read of `history`, which only root may read, is refused with this message.
async fn wait_for_refusal(client: &Client, message: &str) {
    wait_for_async(message, async || {
        let failure = client.get("history").await.unwrap_err();
        matches!(failure, Failure::Refused(it) if it.contains(message))
    })
    .await;
}

/// Checks the passwords and permissions, then disables authentication for the other checks.
async fn assert_users_and_disable_authentication(nodes: &Cluster) {
    for (&node, user) in nodes.clients.iter().zip(["snapshot", "tail", "root"]) {
        let client = log_in(node, user).await;
        wait_for_refusal(&Client::connect(node).await.unwrap(), "user name is empty").await;
        if user == "root" {
            let disable = async || client.call::<()>("Auth/AuthDisable", &()).await.is_ok();
            wait_for_async("authentication is disabled", disable).await;
        } else {
            let read = async || client.get(&format!("{user}/leased")).await.is_ok();
            wait_for_async("the user reads its key", read).await;
            wait_for_refusal(&client, "permission denied").await;
        }
    }
    // Its reads make every member apply the change.
    nodes.wait_settled();
}

async fn restart(nodes: &mut Cluster) -> Client {
    (0..nodes.clients.len()).for_each(|member| nodes.kill(member));
    nodes.boot_all();
    nodes.client(0).await
}

/// Checks the released content before and after a restart, then that new writes survive another.
async fn assert_usable(release: Release, nodes: &mut Cluster) {
    if release.is_at_least(THIRD) {
        assert_users_and_disable_authentication(nodes).await;
    }
    assert_content(release, nodes);
    let client = restart(nodes).await;
    assert_content(release, nodes);

    let revision = client.put("history", "new").await.unwrap();
    client.call::<()>("Lease/LeaseRevoke", &LeaseRevokeRequest { id: 10 }).await.unwrap();
    let client = restart(nodes).await;
    let history = client.get("history").await.unwrap().unwrap();
    assert_eq!(history.value, "new");
    assert_eq!((history.create_revision, history.mod_revision, history.version), (2, revision, 5));
    assert_eq!(client.get("snapshot/leased").await.unwrap(), None);
    assert_eq!(client.get("tail/leased").await.unwrap().unwrap().lease, 20);
}

/// Asserts that nodes 1 to 3 are the voters, and the learners have these peer URLs.
async fn assert_members(nodes: &Cluster, learner_urls: &[&str]) {
    let members = nodes.client(0).await.members().await;
    let (learners, voters): (Vec<_>, Vec<_>) = members.iter().partition(|m| m.is_learner);
    let ids: Vec<_> = voters.iter().map(|voter| voter.id).collect();
    assert_eq!(ids, [1, 2, 3]);
    let urls: Vec<_> = learners.iter().map(|learner| learner.peer_urls.join(",")).collect();
    assert_eq!(urls, learner_urls);
}

async fn assert_restores(release: Release, file: &Path) {
    let mut nodes = Cluster::restored(file, 3, FREQUENT_SNAPSHOTS);
    assert_usable(release, &mut nodes).await;
    assert_members(&nodes, &[]).await;
}

fn released_nodes(release: Release) -> Cluster {
    let mut nodes = Cluster::prepare(ChainFire, 3, FREQUENT_SNAPSHOTS);
    nodes.name = "release";
    release.unpack(nodes.dir.path());
    nodes
}

pub(crate) async fn assert_opens(release: Release) {
    let mut nodes = released_nodes(release);
    nodes.settings = format!("{FREQUENT_SNAPSHOTS}\n{}", secret_setting(nodes.dir.path()));
    nodes.boot_all();
    assert_usable(release, &mut nodes).await;
    // Voter 4 was removed before the snapshots, and a learner was added after them.
    assert_members(&nodes, &["http://127.0.0.5:0"]).await;
    for member in 0..3 {
        assert!(!nodes.data(member).join("quarantine").exists(), "member {member} was rebuilt");
        assert_private(&nodes.data(member));
    }
}

pub(crate) async fn assert_backup_restores(release: Release) {
    assert_restores(release, &released_nodes(release).dir.path().join("backup.db")).await;
}

pub(crate) async fn assert_salvages(release: Release) {
    let stopped = released_nodes(release);
    let mut salvage = salvage(Path::new("salvaged.db"), &["node-2".into()]);
    salvage.current_dir(stopped.dir.path());
    run(&mut salvage);
    assert_restores(release, &stopped.dir.path().join("salvaged.db")).await;

    // The WAL alone is not enough, so these tests do depend on the snapshot format.
    fs::remove_dir_all(stopped.dir.path().join("node-2/snapshots")).unwrap();
    assert_eq!(salvage.output().unwrap().status.code(), Some(1));
}

/// Checks all releases at the same time, because a check mostly waits for elections.
pub(crate) fn for_each_release<F: Future<Output = ()>>(check: fn(Release) -> F) {
    thread::scope(|scope| {
        for release in release::ALL {
            let body = move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                runtime.unwrap().block_on(check(release));
            };
            thread::Builder::new().name(format!("{release:?}")).spawn_scoped(scope, body).unwrap();
        }
    });
}
