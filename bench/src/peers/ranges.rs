//! The servers of `bench ycsb`, which are child processes of this program.

use super::{Cluster, Peer};
use crate::error::BenchError;
use crate::load::{Protocol, Target, call};

pub(super) fn start(cluster: &mut Cluster) -> Result<Target, BenchError> {
    let nodes = cluster.network.nodes().to_vec();
    for (index, node) in nodes.iter().enumerate() {
        let mut command = cluster.command()?;
        if cluster.peer().is_ranges() {
            command
                .args(["ycsb-node", &format!("--id={}", index + 1)])
                .args(nodes.iter().map(|node| format!("--peer={}", node.peer)))
                .arg(format!("--listen-peer={}", node.listen_peer))
                .arg(format!("--control={}", node.http))
                .args((cluster.peer() == Peer::RangesRocksdb).then_some("--rocksdb"));
        } else {
            command.arg("ycsb-database");
        }
        command.arg(format!("--listen={}", node.client)).args(&cluster.setup.arguments);
        cluster.spawn(index, command.arg("--dir").arg(cluster.data_dir(index)))?;
    }
    cluster.wait_for_all(|address| call(address, "GET ready").is_ok())?;
    Ok(Target::spread(cluster.clients(), Protocol::Resp))
}
