//! A restart succeeds although a child process briefly keeps the old listener open.

use std::net::{SocketAddr, TcpListener};
use std::thread;
use std::time::Duration;

use chainfire::NodeId;
use test_support::temp_dir;

use crate::support::{config, members, start};

/// Occupies `address` for a part of the time that a starting node waits.
fn hold_briefly(address: SocketAddr) {
    let listener = TcpListener::bind(address).unwrap();
    thread::spawn(move || {
        thread::sleep(Duration::from_millis(300));
        drop(listener);
    });
}

#[tokio::test]
async fn a_node_waits_for_its_peer_port() {
    let (dir, members) = (temp_dir(), members(1));
    hold_briefly(members[&NodeId(1)]);
    let node = start(config(1, &members, dir.path())).await;
    assert_eq!(node.propose("item").await, Ok(1));
}

#[cfg(feature = "server")]
#[tokio::test]
async fn a_server_waits_for_its_client_port() {
    use crate::support::cluster::{Cluster, Kind};
    use test_support::wait::wait_for_async;

    let cluster = Cluster::prepare(Kind::ChainFire, 1, "");
    hold_briefly(cluster.clients[0]);
    let _server = cluster.serve(0).await;
    let client = cluster.client(0).await;
    wait_for_async("a read succeeds", async || client.get("a").await.is_ok()).await;
}
