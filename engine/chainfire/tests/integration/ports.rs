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
    use crate::support::{addresses, client::Client};
    use chainfire::{Config, NodeEntry, Server};
    use test_support::wait::wait_for_async;

    let (dir, all) = (temp_dir(), addresses(2));
    let entry = NodeEntry { id: 1, client: all[0], peer: all[1] };
    hold_briefly(all[0]);
    let _server = Server::start(&Config::new(1, "ports", dir.path(), vec![entry])).await.unwrap();
    let client = Client::connect(all[0]).await.unwrap();
    wait_for_async("a read succeeds", async || client.get("a").await.is_ok()).await;
}
