//! Three NATS servers on loopback, with JetStream streams of three replicas that flush every write.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use serde_json::json;

use super::Running;
use crate::error::{BenchError, Tried};
use crate::load::{Dialect, Routing, SLOTS, STREAMS, Target, nats_request};
use crate::process::{Server, answers, free_ports, local, on_path};

const NODES: usize = 3;

pub(super) fn start(folder: &Path) -> Result<Running, BenchError> {
    let program = on_path("nats-server").ok_or(BenchError::Missing {
        program: "nats-server",
        install: "apt-get install nats-server (2.10 or later, as in Debian 13)",
    })?;
    let ports = free_ports(2 * NODES)?;
    let (clients, peers) = ports.split_at(NODES);
    let routes: Vec<String> = peers.iter().map(|port| format!("nats://{}", local(*port))).collect();
    let endpoints: Vec<SocketAddr> = clients.iter().map(|&port| local(port)).collect();
    let mut servers = Vec::new();
    for n in 0..NODES {
        // Versions before 2.10 reject `sync_interval` and exit.
        let config = format!(
            "server_name: \"{n}\"\nlisten: \"{}\"\n\
             jetstream {{ store_dir: {:?}, sync_interval: always }}\n\
             cluster {{ name: bench, listen: \"{}\", routes: {routes:?} }}\n",
            endpoints[n],
            folder.join(format!("nats-{n}")),
            local(peers[n]),
        );
        let path = folder.join(format!("nats-{n}.conf"));
        fs::write(&path, config).tried(format!("writing {}", path.display()))?;
        let log = folder.join(format!("nats-{n}.log"));
        let mut server =
            Server::start("nats-server", Command::new(&program).arg("-c").arg(path), log)?;
        server.wait_until(|| answers(endpoints[n]))?;
        servers.push(server);
    }
    let mut leaders = [None; STREAMS];
    for (stream, leader) in leaders.iter_mut().enumerate() {
        servers[0].wait_until(|| {
            *leader = create_stream(endpoints[0], stream);
            leader.is_some()
        })?;
    }
    let leaders = (0..SLOTS).filter_map(|slot| leaders[slot % STREAMS]).collect();
    let routing = Routing::Slots(Arc::new(leaders));
    Ok(Running { servers, target: Target { endpoints, routing, dialect: Dialect::Nats } })
}

/// Creates a stream if it does not exist. Returns its leader once both followers are current.
fn create_stream(address: SocketAddr, stream: usize) -> Option<u8> {
    let name = format!("bench{stream}");
    let subjects = [format!("bench.{stream}")];
    let config =
        json!({ "name": name, "subjects": subjects, "storage": "file", "num_replicas": NODES });
    nats_request(address, &format!("$JS.API.STREAM.CREATE.{name}"), &config.to_string()).ok()?;
    let info = nats_request(address, &format!("$JS.API.STREAM.INFO.{name}"), "").ok()?;
    let followers = info["cluster"]["replicas"].as_array()?;
    let current = followers.iter().filter(|follower| follower["current"] == true).count();
    info["cluster"]["leader"].as_str().filter(|_| current == NODES - 1)?.parse().ok()
}
