//! Three NATS servers on loopback, with JetStream streams of three replicas that flush every write.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::json;

use super::Cluster;
use crate::error::{BenchError, Context};
use crate::load::{Protocol, Routing, SLOTS, STREAMS, Target, nats_request};
use crate::process::is_listening;

const REPLICAS: usize = 3;

pub(super) fn start(cluster: &mut Cluster) -> Result<Target, BenchError> {
    let (nodes, endpoints) = (cluster.network.nodes().to_vec(), cluster.clients());
    let routes = Vec::from_iter(nodes.iter().map(|node| format!("nats://{}", node.peer)));
    for (n, node) in nodes.iter().enumerate() {
        // Versions before 2.10 reject `sync_interval` and exit.
        let config = format!(
            "server_name: \"{n}\"\nlisten: \"{}\"\n\
             jetstream {{ store_dir: {:?}, sync_interval: always }}\n\
             cluster {{ name: bench, listen: \"{}\", routes: {routes:?} }}\n",
            node.client,
            cluster.data_dir(n),
            node.listen_peer,
        );
        let path = cluster.data_dir(n).with_extension("conf");
        fs::write(&path, config).context(format!("writing {}", path.display()))?;
        cluster.spawn(n, cluster.command()?.arg("-c").arg(path))?;
        cluster.servers[n].wait_until(|| is_listening(node.client))?;
    }
    let mut leaders = [None; STREAMS];
    for (stream, leader) in leaders.iter_mut().enumerate() {
        cluster.servers[0].wait_until(|| {
            *leader = create_stream(endpoints[0], stream);
            leader.is_some()
        })?;
    }
    let leaders = (0..SLOTS).filter_map(|slot| leaders[slot % STREAMS]).collect();
    let routing = Routing::Slots(Arc::new(leaders));
    Ok(Target { endpoints, routing, protocol: Protocol::Nats })
}

/// Creates a stream if it does not exist. Returns its leader once both followers are current.
fn create_stream(address: SocketAddr, stream: usize) -> Option<u8> {
    let name = format!("bench{stream}");
    let subjects = [format!("bench.{stream}")];
    let config =
        json!({ "name": name, "subjects": subjects, "storage": "file", "num_replicas": REPLICAS });
    nats_request(address, &format!("$JS.API.STREAM.CREATE.{name}"), &config.to_string()).ok()?;
    let info = nats_request(address, &format!("$JS.API.STREAM.INFO.{name}"), "").ok()?;
    let followers = info["cluster"]["replicas"].as_array()?;
    let current = followers.iter().filter(|follower| follower["current"] == true).count();
    info["cluster"]["leader"].as_str().filter(|_| current == REPLICAS - 1)?.parse().ok()
}
