//! Redis or Valkey with an append-only file: one server, a primary with replicas, or a cluster.

use std::net::SocketAddr;
use std::time::Duration;

use super::{Cluster, flaredb, reply_contains};
use crate::error::{BenchError, Context};
use crate::load::{Connection, Protocol, Reply, SLOTS, Target, call};

pub(super) fn start(cluster: &mut Cluster) -> Result<Target, BenchError> {
    spawn(cluster, 0, cluster.client(0), &[])?;
    Ok(Target::spread(vec![cluster.client(0)], Protocol::Resp))
}

/// Starts a primary on the first node, and replicas on the others.
pub(super) fn start_replicated(cluster: &mut Cluster) -> Result<Target, BenchError> {
    // Redis has one port for clients and replicas. Only the replicas connect through the relay.
    let nodes = cluster.network.nodes().to_vec();
    let (primary, primary_port) = (nodes[0].listen_peer, nodes[0].peer.port().to_string());
    for (node, addresses) in nodes.iter().enumerate() {
        let mut options = vec!["--repl-diskless-sync-delay", "0"];
        if node > 0 {
            options.extend(["--replicaof", "127.0.0.1", &primary_port]);
        }
        spawn(cluster, node, addresses.listen_peer, &options)?;
    }
    if let Err(BenchError::Reply(error)) = call(primary, "WAITAOF 0 0 1") {
        let name = cluster.peer().program().0;
        return Err(BenchError::Usage(format!("{name} must be 7.2 or later: {error}")));
    }
    let replicas = nodes.len() - 1;
    cluster.servers[0].wait_until(|| is_durable_everywhere(primary, replicas).unwrap_or(false))?;
    Ok(Target::spread(vec![primary], Protocol::RespWaitAof))
}

/// Writes a key, and returns whether the primary and all replicas have flushed it.
fn is_durable_everywhere(primary: SocketAddr, replicas: usize) -> Result<bool, BenchError> {
    let mut connection = Connection::open(primary, Duration::from_secs(5))?;
    connection.call("SET probe 1")?;
    let flushed = connection.call(&format!("WAITAOF 1 {replicas} 1500"))?;
    Ok(flushed == Reply::List(vec![Reply::Integer(1), Reply::Integer(replicas as i64)]))
}

/// Starts a primary with all slots, an empty primary, and then replicas of the two in turn.
pub(super) fn start_for_migration(cluster: &mut Cluster) -> Result<Target, BenchError> {
    // Replicas stay with the empty primary, and stay connected during a bulk load.
    let options = [
        ["--cluster-allow-replica-migration", "no"],
        ["--client-output-buffer-limit", "replica 0 0 0"],
        ["--repl-diskless-sync-delay", "0"],
    ];
    form_cluster(cluster, options.as_flattened())?;
    let id = |node| call(cluster.client(node), "CLUSTER MYID").map(|reply| reply.text());
    let primaries = [id(0)?, id(1)?].map(Option::unwrap_or_default);
    for node in 2..cluster.setup.nodes {
        cluster.wait_for_reply(
            node,
            &format!("CLUSTER REPLICATE {}", primaries[node % 2]),
            "OK",
        )?;
        cluster.wait_for_reply(node, "INFO replication", "master_link_status:up")?;
    }
    cluster.wait_for_reply(0, "CLUSTER NODES", &primaries[1])?;
    flaredb::target(cluster.client(0))
}

/// Starts a Redis Cluster, and gives all slots to its first node.
fn form_cluster(cluster: &mut Cluster, options: &[&str]) -> Result<(), BenchError> {
    let nodes = cluster.network.nodes().to_vec();
    for (node, addresses) in nodes.iter().enumerate() {
        let bus = addresses.listen_peer.port().to_string();
        let options = [&["--cluster-enabled", "yes", "--cluster-port", &bus], options].concat();
        spawn(cluster, node, addresses.client, &options)?;
        if node == 0 {
            call(addresses.client, &format!("CLUSTER ADDSLOTSRANGE 0 {}", SLOTS - 1))?;
        }
        for other in &nodes[..node] {
            let (port, bus) = (other.client.port(), other.listen_peer.port());
            call(addresses.client, &format!("CLUSTER MEET 127.0.0.1 {port} {bus}"))?;
        }
    }
    cluster.wait_for_all(flaredb::is_ready)
}

/// Starts one server, and waits until it has loaded its data.
fn spawn(
    cluster: &mut Cluster,
    node: usize,
    address: SocketAddr,
    options: &[&str],
) -> Result<(), BenchError> {
    let dir = cluster.data_dir(node);
    std::fs::create_dir_all(&dir).context(format!("creating {}", dir.display()))?;
    let mut command = cluster.command()?;
    command
        .args(["--bind", "127.0.0.1", "--port", &address.port().to_string()])
        .args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""])
        // An AOF rewrite during a run would be charged to the load.
        .args(["--auto-aof-rewrite-percentage", "0"])
        .args(options)
        .arg("--dir")
        .arg(dir);
    cluster.spawn(node, &mut command)?;
    cluster.servers[node].wait_until(|| reply_contains(address, "PING", "PONG"))
}
