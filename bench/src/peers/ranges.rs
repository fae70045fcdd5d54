//! Our servers in `bench ycsb`: child processes of this program, and `range-store`.

use super::{Cluster, Peer, metrics};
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
        command.arg(format!("--cache-bytes={}", cluster.setup.cache_bytes));
        cluster.spawn(index, command.arg("--dir").arg(cluster.data_dir(index)))?;
    }
    cluster.wait_for_all(|address| call(address, "GET ready").is_ok())?;
    Ok(Target::spread(cluster.clients(), Protocol::Resp))
}

/// Its nodes serve HTTP at their client addresses.
pub(super) fn start_range_store(cluster: &mut Cluster) -> Result<Target, BenchError> {
    let nodes = cluster.network.nodes().to_vec();
    let members = (1..).zip(&nodes).map(|(id, node)| format!("{id} = \"{}\"\n", node.peer));
    let members = String::from_iter(members);
    for (index, node) in nodes.iter().enumerate() {
        let settings = [
            format!("node = {}", index + 1),
            format!("data = {:?}", cluster.data_dir(index)),
            format!("cache_bytes = {}", cluster.setup.cache_bytes),
            format!("listen = \"{}\"", node.listen_peer),
            format!("listen_http = \"{}\"", node.client),
            format!("listen_client = \"{}\"", node.standalone),
            format!("[nodes]\n{members}"),
        ];
        cluster.spawn_with_config(index, &settings.join("\n"))?;
    }
    cluster.wait_for_all(|address| {
        metrics::get(address, "/v1/read/ready").is_ok_and(|reply| reply.trim() == "null")
    })?;
    Ok(Target::spread(cluster.clients(), Protocol::Http))
}
