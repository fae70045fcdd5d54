//! A cluster of one node in the test's process, with real sockets.

use std::net::SocketAddr;
use std::path::Path;

use flaredb::config::{Config, ConfigError, NodeEntry, NumberOrWord, Partial};
use flaredb::node::Node;
pub(crate) use test_support::ports::address;
use test_support::resp::Connection;
use test_support::wait::wait_for;

/// Returns the configuration of node 1 of the nodes at `clients`. `more` overrides the defaults.
pub(crate) fn config(
    dir: &Path,
    clients: &[SocketAddr],
    more: Partial,
) -> Result<Config, ConfigError> {
    let entry =
        |(client, id): (&SocketAddr, u64)| NodeEntry { id, peer: address(), client: *client };
    let usual = Partial {
        node: Some(1),
        cluster: Some("alone".into()),
        nodes: Some(clients.iter().zip(1..).map(entry).collect()),
        data: Some(dir.to_owned()),
        cores: Some(NumberOrWord::Number(2)),
        groups: Some(4),
        pin: Some(false),
        log_sync: Some("dsync".into()),
        segment_bytes: Some(16 << 20),
        ..Partial::default()
    };
    Config::merge(&usual, &Partial::default(), &more)
}

/// Starts a node with this client address.
pub(crate) fn start(dir: &Path, client: SocketAddr, more: Partial) -> Node {
    Node::start(&config(dir, &[client], more).unwrap()).unwrap()
}

/// Waits until every slot has a leader.
pub(crate) fn wait_until_ready(client: &mut Connection) {
    // An unknown user gets LOADING until the users are confirmed. Unlike GET, AUTH does not wait.
    wait_for("the node has leaders and confirmed users", || {
        client.run("CLUSTER INFO").text().starts_with("cluster_state:ok")
            && client.run("AUTH unknown password").error_code() != Some("LOADING")
    });
}
