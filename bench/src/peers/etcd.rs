//! etcd processes on loopback.

use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::Duration;

use super::Running;
use crate::error::BenchError;
use crate::load::{Dialect, Routing, Target};
use crate::network::Network;
use crate::process::{Server, answers, on_path};

/// More than any round writes; the default of 2 GiB would stop a long one.
const BACKEND_BYTES: &str = "8589934592";

/// Starts one member per node of `network`.
pub(crate) fn start(folder: &Path, network: &Network) -> Result<Running, BenchError> {
    let program = on_path("etcd")
        .ok_or(BenchError::Missing { program: "etcd", install: "apt-get install etcd-server" })?;
    let nodes = || network.nodes().iter().enumerate();
    let cluster: Vec<String> =
        nodes().map(|(n, node)| format!("n{n}=http://{}", node.peer)).collect();
    let cluster = cluster.join(",");
    let mut servers = Vec::new();
    for (n, node) in nodes() {
        let [client, peer, listen_peer] =
            [node.client, node.peer, node.listen_peer].map(|address| format!("http://{address}"));
        let mut command = network.command(n, &program);
        command
            .args(["--name", &format!("n{n}"), "--log-level", "warn"])
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &listen_peer])
            .args(["--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &cluster])
            .args(["--initial-cluster-state", "new"])
            .args(["--quota-backend-bytes", BACKEND_BYTES])
            .arg("--data-dir")
            .arg(folder.join(format!("node-{}", n + 1)));
        let log = folder.join(format!("etcd-{n}.log"));
        servers.push(Server::start("etcd", &mut command, log)?);
    }
    let endpoints: Vec<SocketAddr> = network.nodes().iter().map(|node| node.client).collect();
    for (server, &address) in servers.iter_mut().zip(&endpoints) {
        // The client port is opened once the member has joined and knows a leader.
        server.wait_until(|| answers(address))?;
    }
    thread::sleep(Duration::from_secs(1));
    Ok(Running {
        servers,
        target: Target { endpoints, routing: Routing::PerClient, dialect: Dialect::Etcd },
    })
}
