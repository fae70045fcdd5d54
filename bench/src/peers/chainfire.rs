//! Three ChainFire processes on loopback, driven through the etcd API.

use std::fmt::Write;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use super::Running;
use crate::error::{BenchError, Tried};
use crate::load::{Dialect, Routing, Target};
use crate::process::{Server, answers, free_ports, local, on_path};

const NODES: usize = 3;
/// Until a leader is elected at the first start, and somewhat longer.
const ELECTION: Duration = Duration::from_secs(4);

/// The binary beside this program, or one on PATH.
fn find() -> Result<PathBuf, BenchError> {
    let beside = || {
        let own = std::env::current_exe().ok()?;
        let path = own.parent()?.join("chainfire");
        path.is_file().then_some(path)
    };
    beside().or_else(|| on_path("chainfire")).ok_or(BenchError::Missing {
        program: "chainfire",
        install: "cargo build --release -p chainfire",
    })
}

pub(super) fn start(folder: &Path) -> Result<Running, BenchError> {
    let program = find()?;
    let ports = free_ports(2 * NODES)?;
    let (clients, peers) = ports.split_at(NODES);
    let mut nodes = String::new();
    for n in 0..NODES {
        let (id, client, peer) = (n + 1, clients[n], peers[n]);
        // Writing to a text cannot fail.
        let _ = write!(
            nodes,
            "\n[[nodes]]\nid = {id}\npeer = \"127.0.0.1:{peer}\"\nclient = \"127.0.0.1:{client}\"\n"
        );
    }
    let config = folder.join("chainfire.toml");
    let text = format!(
        "node = 1\ncluster = \"bench\"\ndata = {:?}\nlog = \"warn\"\n\
         quota_bytes = 8589934592\n{nodes}",
        folder.join("chainfire")
    );
    fs::write(&config, text).tried("writing chainfire.toml")?;
    let mut servers = Vec::new();
    for id in 1..=NODES {
        let mut command = Command::new(&program);
        command.arg("start").arg("--config").arg(&config).args(["--node", &id.to_string()]);
        command.arg("--data").arg(folder.join(format!("chainfire-{id}")));
        let log = folder.join(format!("chainfire-{id}.log"));
        servers.push(Server::start("chainfire", &mut command, log)?);
    }
    let endpoints: Vec<SocketAddr> = clients.iter().map(|&port| local(port)).collect();
    for (server, &address) in servers.iter_mut().zip(&endpoints) {
        server.wait_until(|| answers(address))?;
    }
    thread::sleep(ELECTION);
    Ok(Running {
        servers,
        target: Target { endpoints, routing: Routing::PerClient, dialect: Dialect::Etcd },
    })
}
