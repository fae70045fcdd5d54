//! The servers with etcd's API: etcd and ChainFire.

use std::thread;
use std::time::Duration;

use super::Cluster;
use crate::error::BenchError;
use crate::load::{Protocol, Target};
use crate::process::is_listening;

/// More than any round writes; the default of 2 GiB would stop a long one.
const BACKEND_BYTES: &str = "8589934592";
/// Longer than ChainFire's first election takes.
const ELECTION: Duration = Duration::from_secs(4);

pub(super) fn start(cluster: &mut Cluster) -> Result<Target, BenchError> {
    let nodes = cluster.network.nodes().to_vec();
    let members = nodes.iter().enumerate().map(|(n, node)| format!("n{n}=http://{}", node.peer));
    let members = Vec::from_iter(members).join(",");
    for (n, node) in nodes.iter().enumerate() {
        let [client, peer, listen_peer] =
            [node.client, node.peer, node.listen_peer].map(|address| format!("http://{address}"));
        let mut command = cluster.command()?;
        command
            .args(["--name", &format!("n{n}"), "--log-level", "warn"])
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &listen_peer])
            .args(["--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &members])
            .args(["--initial-cluster-state", "new"])
            .args(["--quota-backend-bytes", BACKEND_BYTES])
            .arg("--data-dir")
            .arg(cluster.data_dir(n));
        cluster.spawn(n, &mut command)?;
    }
    // The client port is opened once the member has joined and knows a leader.
    cluster.wait_for_all(is_listening)?;
    thread::sleep(Duration::from_secs(1));
    Ok(Target::spread(cluster.clients(), Protocol::Etcd))
}

pub(super) fn start_chainfire(cluster: &mut Cluster) -> Result<Target, BenchError> {
    for node in 0..cluster.setup.nodes {
        cluster
            .spawn_configured(node, &format!("log = \"warn\"\nquota_bytes = {BACKEND_BYTES}"))?;
    }
    cluster.wait_for_all(is_listening)?;
    thread::sleep(ELECTION);
    Ok(Target::spread(cluster.clients(), Protocol::Etcd))
}
