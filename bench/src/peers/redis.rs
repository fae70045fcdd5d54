//! Unreplicated redis-server with an append-only file: one server or a three-primary cluster.

use std::path::Path;
use std::process::Command;

use super::{Running, flaredb};
use crate::error::{BenchError, Tried};
use crate::load::{Dialect, Reply, Routing, SLOTS, Target, ask};
use crate::process::{Server, free_ports, local, on_path};

const NODES: usize = 3;

/// One server; `appendfsync` says when it flushes its log.
pub(super) fn start(folder: &Path, appendfsync: &str) -> Result<Running, BenchError> {
    let port = free_ports(1)?[0];
    Ok(Running {
        servers: vec![server(folder, port, &["--appendfsync", appendfsync])?],
        target: Target {
            endpoints: vec![local(port)],
            routing: Routing::PerClient,
            dialect: Dialect::Resp,
        },
    })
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
        servers.push(server(&folder, port, &more)?);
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

fn server(folder: &Path, port: u16, more: &[&str]) -> Result<Server, BenchError> {
    let program = on_path("redis-server").ok_or(BenchError::Missing {
        program: "redis-server",
        install: "apt-get install redis-server",
    })?;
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
    let mut server = Server::start("redis-server", &mut command, folder.join("redis.log"))?;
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
