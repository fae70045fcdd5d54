//! Rolling upgrades under load, which also introduce a cluster secret. Without `OLD_BIN_DIR`, only
//! the secret is new.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chainfire::api::{MoveLeaderRequest, RangeResponse};
use serde_json::json;
use test_support::http;
use test_support::release;
use test_support::settings::scaled;
use test_support::upgrade::{Nodes, Upgrade, secret_setting};
use test_support::wait::{wait_for, wait_for_async};
use tokio::task::JoinHandle;

use crate::support::client::{Client, range_of};
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, FREQUENT_SNAPSHOTS, PROGRAM, base64};

#[derive(Default)]
struct Load {
    stop: AtomicBool,
    /// For each node, the keys that it acknowledged and their revisions.
    acknowledged: [Mutex<Vec<(String, i64)>>; 3],
}

impl Load {
    fn start(nodes: &Cluster) -> (Arc<Self>, [JoinHandle<()>; 3]) {
        let load = Arc::new(Self::default());
        let write = |member| tokio::spawn(Arc::clone(&load).write(member, nodes.clients[member]));
        let writers = [0, 1, 2].map(write);
        (load, writers)
    }

    /// Puts new keys through one node, which forwards them unless it leads. No put is retried.
    async fn write(self: Arc<Self>, member: usize, address: SocketAddr) {
        let mut client = None;
        for n in (0..).take_while(|_| !self.stop.load(Ordering::Relaxed)) {
            let key = format!("load/{member}/{n}");
            match &client {
                None => client = Client::connect(address).await.ok(),
                Some(connected) => match connected.put(&key, &value_of(&key)).await {
                    Ok(revision) => self.acknowledged[member].lock().unwrap().push((key, revision)),
                    Err(_) => client = None,
                },
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until each of these nodes has acknowledged `scaled(count)` more writes.
    fn wait_for_writes(&self, members: impl Iterator<Item = usize>, count: usize) {
        let writes = |member: usize| self.acknowledged[member].lock().unwrap().len();
        let targets: Vec<_> =
            members.map(|member| (member, writes(member) + scaled(count))).collect();
        wait_for("writes are acknowledged", || {
            targets.iter().all(|(member, target)| writes(*member) >= *target)
        });
    }

    /// Stops the writers, and asserts that every node has applied each acknowledged write once.
    async fn verify(&self, writers: [JoinHandle<()>; 3], nodes: &Cluster) {
        self.stop.store(true, Ordering::Relaxed);
        for writer in writers {
            writer.await.unwrap();
        }

        nodes.wait_settled();
        let acknowledged = self.acknowledged.each_ref().map(|keys| keys.lock().unwrap().clone());
        let acknowledged = acknowledged.concat();
        let range = range_of("load/", "load0");
        for member in 0..3 {
            let client = nodes.client(member).await;
            let reply: RangeResponse = client.call("KV/Range", &range).await.unwrap();
            let stored: BTreeMap<_, _> = reply.kvs.iter().map(|kv| (&kv.key[..], kv)).collect();
            let node = member + 1;
            for kv in &reply.kvs {
                assert_eq!(kv.version, 1, "node {node} applied {:?} more than once", kv.key);
            }
            for (key, revision) in &acknowledged {
                let kv =
                    stored.get(key.as_bytes()).unwrap_or_else(|| panic!("node {node} lost {key}"));
                assert_eq!(kv.mod_revision, *revision, "node {node}: {key}");
                assert_eq!(kv.value, value_of(key), "node {node}");
            }
        }
    }
}

/// The padding fills the WAL, so that nodes take snapshots during the upgrade.
fn value_of(key: &str) -> String {
    format!("{key:<3000}")
}

async fn move_leader(nodes: &Cluster, member: usize) {
    wait_for_async("leadership is transferred", || async {
        let [leader, ..] = nodes.roles();
        let client = nodes.client(leader).await;
        let request = MoveLeaderRequest { target_id: member as u64 + 1 };
        leader == member || client.call::<()>("Maintenance/MoveLeader", &request).await.is_ok()
    })
    .await;
}

async fn add_role(node: SocketAddr, name: &str) {
    wait_for_async("the cluster accepts a role", async || {
        let (code, reply) =
            http::post("/v3/auth/role/add", &format!(r#"{{"name":"{name}"}}"#)).send(node).unwrap();
        code == 200 || reply.contains("already exists")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn either_version_leads_a_mixed_cluster() {
    let old = release::old_program(Path::new(PROGRAM));
    let mut nodes = Cluster::prepare(ChainFire, 3, FREQUENT_SNAPSHOTS);
    (0..3).for_each(|member| nodes.boot_with(member, Command::new(&old)));
    let (load, writers) = Load::start(&nodes);
    load.wait_for_writes(0..3, 10);

    nodes.settings = format!("{FREQUENT_SNAPSHOTS}\n{}", secret_setting(nodes.dir.path()));
    for member in 0..3 {
        // An old node leads, then the upgraded one.
        move_leader(&nodes, member).await;
        load.wait_for_writes(0..3, 10);
        nodes.process(member).terminate();
        load.wait_for_writes((0..3).filter(|other| *other != member), 50);
        nodes.boot(member);
        load.wait_for_writes(0..3, 10);
        move_leader(&nodes, member).await;
        load.wait_for_writes(0..3, 10);
        add_role(nodes.clients[member], &format!("role-{member}")).await;
    }
    load.verify(writers, &nodes).await;
}

struct Loaded<'a> {
    nodes: &'a mut Cluster,
    load: &'a Load,
}

impl Nodes for Loaded<'_> {
    fn command(&mut self, node: usize, program: &Path, settings: &str) -> Command {
        self.nodes.settings = format!("{FREQUENT_SNAPSHOTS}\n{settings}");
        let mut command = Command::new(program);
        command.arg("start").arg("--config").arg(self.nodes.write_config(node - 1));
        command.args(["--node", &node.to_string(), "--data"]).arg(self.data(node));
        command
    }

    fn data(&self, node: usize) -> PathBuf {
        self.nodes.data(node - 1)
    }

    fn peer(&self, node: usize) -> SocketAddr {
        self.nodes.peers[node - 1]
    }

    fn wait_for_writes(&mut self, running: &[usize]) {
        self.load.wait_for_writes(running.iter().map(|node| node - 1), 10);
    }

    /// No metric names the peers, but only one node is ever down or refused.
    fn is_connected(&self, node: usize, peer: usize) -> bool {
        self.nodes.metric(node - 1, "chainfire_voters_healthy") == Some(3)
            || self.nodes.metric(peer - 1, "etcd_server_has_leader") == Some(1)
    }

    fn is_serving(&self, node: usize, timeout: Duration) -> bool {
        let body = json!({ "key": base64("probe") }).to_string();
        ["range", "put"].into_iter().any(|call| {
            let request = http::post(&format!("/v3/kv/{call}"), &body).timeout(timeout);
            matches!(request.send(self.nodes.clients[node - 1]), Ok((200, _)))
        })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_upgrade_under_kills_loses_no_write_and_admits_no_node_without_the_secret() {
    let mut nodes = Cluster::prepare(ChainFire, 3, "");
    let (load, writers) = Load::start(&nodes);
    let _processes = Upgrade::run(&mut Loaded { nodes: &mut nodes, load: &load }, PROGRAM);
    load.verify(writers, &nodes).await;
    assert_eq!([nodes.uuid(1), nodes.uuid(2)], [nodes.uuid(0), nodes.uuid(0)]);
}
