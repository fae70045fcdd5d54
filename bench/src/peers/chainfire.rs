//! ChainFire processes on loopback, driven through the etcd API.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use super::Running;
use crate::error::{BenchError, Tried};
use crate::load::{Dialect, Routing, Target};
use crate::network::Network;
use crate::process::{Server, answers, on_path};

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

/// Starts one process per node of `network`.
pub(crate) fn start(
    folder: &Path,
    network: &Network,
    binary: Option<PathBuf>,
) -> Result<Running, BenchError> {
    let program = binary.map_or_else(find, Ok)?;
    let mut servers = Vec::new();
    for (id, node) in (1..).zip(network.nodes()) {
        let data = folder.join(format!("node-{id}"));
        let mut text = format!(
            "node = {id}\ncluster = \"bench\"\ndata = {data:?}\nlog = \"warn\"\n\
             quota_bytes = 8589934592\n"
        );
        // Older releases lack this key.
        if node.listen_peer != node.peer {
            text += &format!("listen_peer = \"{}\"\n", node.listen_peer);
        }
        let config = data.with_extension("toml");
        fs::write(&config, text + &network.members_toml()).tried("writing a config file")?;
        let mut command = network.command(id - 1, &program);
        command.arg("start").arg("--config").arg(&config);
        let log = folder.join(format!("chainfire-{id}.log"));
        servers.push(Server::start("chainfire", &mut command, log)?);
    }
    let endpoints: Vec<SocketAddr> = network.nodes().iter().map(|node| node.client).collect();
    for (server, &address) in servers.iter_mut().zip(&endpoints) {
        server.wait_until(|| answers(address))?;
    }
    thread::sleep(ELECTION);
    Ok(Running {
        servers,
        target: Target { endpoints, routing: Routing::PerClient, dialect: Dialect::Etcd },
    })
}
