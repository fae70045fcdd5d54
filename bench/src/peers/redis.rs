//! Redis or Valkey with an append-only file: one server, a primary with replicas, or a
//! three-primary cluster.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::{Running, flaredb};
use crate::error::{BenchError, Tried};
use crate::load::{Conversation, Dialect, Reply, Routing, SLOTS, Target, ask};
use crate::network::Network;
use crate::process::{Server, free_ports, local, on_path};

const NODES: usize = 3;

/// The name of a server program, and how to install it.
pub(crate) type Program = (&'static str, &'static str);
pub(crate) const REDIS: Program = ("redis-server", "apt-get install redis-server");
pub(super) const VALKEY: Program = ("valkey-server", "conda install -c conda-forge valkey-server");

/// One server; `appendfsync` says when it flushes its log.
pub(super) fn start(folder: &Path, appendfsync: &str) -> Result<Running, BenchError> {
    let port = free_ports(1)?[0];
    Ok(Running {
        servers: vec![server(REDIS, folder, port, &["--appendfsync", appendfsync])?],
        target: Target {
            endpoints: vec![local(port)],
            routing: Routing::PerClient,
            dialect: Dialect::Resp,
        },
    })
}

/// A primary on the first node of `network`, and replicas on the others. All flush their log before
/// they acknowledge a write.
pub(crate) fn start_replicated(
    program: Program,
    folder: &Path,
    network: &Network,
) -> Result<Running, BenchError> {
    // Redis has one port for clients and replicas. Only the replicas connect through the relay.
    let nodes = network.nodes();
    let (primary, primary_port) = (nodes[0].listen_peer, nodes[0].peer.port().to_string());
    let mut servers = Vec::new();
    for (place, port) in nodes.iter().map(|node| node.listen_peer.port()).enumerate() {
        let folder = folder.join(format!("redis-{place}"));
        std::fs::create_dir(&folder).tried(format!("creating {}", folder.display()))?;
        let mut more = vec!["--appendfsync", "always", "--repl-diskless-sync-delay", "0"];
        if place > 0 {
            more.extend(["--replicaof", "127.0.0.1", &primary_port]);
        }
        servers.push(server(program, &folder, port, &more)?);
    }
    if let Reply::Error(error) = ask(primary, &[b"WAITAOF", b"0", b"0", b"1"])? {
        let name = program.0;
        return Err(BenchError::Usage(format!("{name} must be 7.2 or later for WAITAOF: {error}")));
    }
    servers[0].wait_until(|| is_durable_everywhere(primary, nodes.len() - 1).unwrap_or(false))?;
    let (routing, dialect) = (Routing::PerClient, Dialect::RespWaitAof);
    Ok(Running { servers, target: Target { endpoints: vec![primary], routing, dialect } })
}

/// Writes a key, and returns whether the primary and all replicas have flushed it.
fn is_durable_everywhere(primary: SocketAddr, replicas: usize) -> Result<bool, BenchError> {
    let mut connection = Conversation::open(primary, Duration::from_secs(5))?;
    connection.ask(&[b"SET", b"probe", b"1"])?;
    let flushed = connection.ask(&[b"WAITAOF", b"1", replicas.to_string().as_bytes(), b"1500"])?;
    Ok(flushed == Reply::List(vec![Reply::Integer(1), Reply::Integer(replicas as i64)]))
}

/// Three servers with a third of the slots each.
pub(super) fn start_cluster(folder: &Path) -> Result<Running, BenchError> {
    let ports = free_ports(2 * NODES)?;
    let (ports, buses) = ports.split_at(NODES);
    let mut servers = Vec::new();
    for (place, &port) in ports.iter().enumerate() {
        let folder = folder.join(format!("redis-{place}"));
        std::fs::create_dir(&folder).tried(format!("creating {}", folder.display()))?;
        let bus = buses[place].to_string();
        let more = ["--appendfsync", "always", "--cluster-enabled", "yes", "--cluster-port", &bus];
        servers.push(server(REDIS, &folder, port, &more)?);
        let (first, end) = (place * SLOTS / NODES, (place + 1) * SLOTS / NODES);
        tell(port, &format!("CLUSTER ADDSLOTSRANGE {first} {}", end - 1))?;
        for (other, bus) in ports.iter().zip(buses).take(place) {
            tell(port, &format!("CLUSTER MEET 127.0.0.1 {other} {bus}"))?;
        }
    }
    for (server, &port) in servers.iter_mut().zip(ports) {
        server.wait_until(|| flaredb::is_ready(local(port)))?;
    }
    Ok(Running { servers, target: flaredb::target(local(ports[0]))? })
}

fn server(
    (name, install): Program,
    folder: &Path,
    port: u16,
    more: &[&str],
) -> Result<Server, BenchError> {
    let program = on_path(name).ok_or(BenchError::Missing { program: name, install })?;
    let mut command = Command::new(program);
    command
        .args(["--bind", "127.0.0.1", "--appendonly", "yes", "--save", ""])
        // A rewrite of the log in the middle of a run would be measured as if it were the load.
        .args(["--auto-aof-rewrite-percentage", "0"])
        .args(more)
        .arg("--port")
        .arg(port.to_string())
        .arg("--dir")
        .arg(folder);
    let mut server = Server::start(name, &mut command, folder.join("redis.log"))?;
    server.wait_until(|| tell(port, "PING").is_ok())?;
    Ok(server)
}

fn tell(port: u16, command: &str) -> Result<(), BenchError> {
    let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    match ask(local(port), &words)? {
        Reply::Text(_) => Ok(()),
        other => Err(BenchError::Answer(format!("{command}: {other:?}"))),
    }
}
