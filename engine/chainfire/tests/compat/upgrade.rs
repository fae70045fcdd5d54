//! A rolling upgrade under load. Without `OLD_BIN_DIR` it is a rolling restart of this build.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chainfire::api::{MoveLeaderRequest, RangeResponse};
use test_support::release;
use test_support::settings::scaled;
use test_support::wait::wait_for_async;

use crate::support::client::{Client, range_of};
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, FREQUENT_SNAPSHOTS, PROGRAM};
use crate::support::post;

#[derive(Default)]
struct Load {
    stop: AtomicBool,
    /// For each node, the keys that it acknowledged and their revisions.
    acknowledged: [Mutex<Vec<(String, i64)>>; 3],
}

impl Load {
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
    async fn wait_for_writes(&self, members: impl Iterator<Item = usize>, count: usize) {
        let writes = |member: usize| self.acknowledged[member].lock().unwrap().len();
        let targets: Vec<_> =
            members.map(|member| (member, writes(member) + scaled(count))).collect();
        let reached =
            || async { targets.iter().all(|(member, target)| writes(*member) >= *target) };
        wait_for_async("writes are acknowledged", reached).await;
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
        let (code, reply) = post(node, "/v3/auth/role/add", &format!(r#"{{"name":"{name}"}}"#));
        code == 200 || reply.contains("already exists")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn acknowledged_writes_are_applied_exactly_once() {
    let old = release::old_program(Path::new(PROGRAM));
    let mut nodes = Cluster::prepare(ChainFire, 3, FREQUENT_SNAPSHOTS);
    (0..3).for_each(|member| nodes.boot_with(member, Command::new(&old)));
    let load = Arc::new(Load::default());
    let writers = [0, 1, 2]
        .map(|member| tokio::spawn(Arc::clone(&load).write(member, nodes.clients[member])));
    load.wait_for_writes(0..3, 10).await;

    for member in 0..3 {
        // An old node leads, then the upgraded one.
        move_leader(&nodes, member).await;
        load.wait_for_writes(0..3, 10).await;
        nodes.process(member).terminate();
        load.wait_for_writes((0..3).filter(|other| *other != member), 50).await;
        nodes.boot(member);
        load.wait_for_writes(0..3, 10).await;
        move_leader(&nodes, member).await;
        load.wait_for_writes(0..3, 10).await;
        if member == 2 || !release::is_before_third(&old) {
            add_role(nodes.clients[member], &format!("role-{member}")).await;
        } else {
            let (_, reply) = post(nodes.clients[member], "/v3/auth/role/add", r#"{"name":"r"}"#);
            assert!(reply.contains("not capable") || reply.contains("no leader"), "{reply}");
        }
    }
    add_role(nodes.clients[0], "r").await;
    load.stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.unwrap();
    }

    nodes.wait_settled();
    let acknowledged = load.acknowledged.each_ref().map(|keys| keys.lock().unwrap().clone());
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
            let kv = stored.get(key.as_bytes()).unwrap_or_else(|| panic!("node {node} lost {key}"));
            assert_eq!(kv.mod_revision, *revision, "node {node}: {key}");
            assert_eq!(kv.value, value_of(key), "node {node}");
        }
    }
    let writes = acknowledged.len();
    println!("upgraded from {}: {writes} acknowledged writes verified", old.display());
}

#[test]
fn an_upgrade_under_kills_ends_with_one_cluster_uuid() {
    let old = release::old_program(Path::new(PROGRAM));
    let mut nodes = Cluster::prepare(ChainFire, 3, "");
    let mut programs = [old.as_path(); 3];
    (0..3).for_each(|member| nodes.boot_with(member, Command::new(&old)));
    for member in 0..3 {
        nodes.put(member, "key", "old");
    }
    for member in 0..3 {
        nodes.kill(member);
        // Only this build writes the file. Without it, the directories look like upgraded ones.
        let _ = std::fs::remove_file(nodes.data(member).join("CLUSTER"));
    }
    (0..3).for_each(|member| nodes.boot_with(member, Command::new(&old)));
    for (step, member) in [2, 0, 1].into_iter().enumerate() {
        programs[member] = Path::new(PROGRAM);
        // The second restart hits a node that may be voting on the UUID.
        for victim in [member, (member + 1) % 3, member] {
            nodes.boot_with(victim, Command::new(programs[victim]));
            test_support::wait::wait_for("the node is up", || nodes.status(victim).is_object());
        }
        nodes.put(member, "key", &step.to_string());
        (0..3).for_each(|member| nodes.assert_value(member, "key", &step.to_string()));
    }
    assert_eq!([nodes.uuid(1), nodes.uuid(2)], [nodes.uuid(0), nodes.uuid(0)]);
}
