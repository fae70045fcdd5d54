//! A cluster of one node in the test's process, with real sockets.

use std::net::SocketAddr;
use std::path::Path;

use flaredb::config::{Config, ConfigError};
use flaredb::server::node::Node;
pub(crate) use test_support::ports::address;
use test_support::resp::Connection;
use test_support::wait::wait_for;

/// Returns the configuration of node 1 of the nodes at `clients`. `more` overrides the defaults.
pub(crate) fn config(
    dir: &Path,
    clients: &[SocketAddr],
    more: &str,
) -> Result<Config, ConfigError> {
    let entry = |(client, id): (&SocketAddr, u64)| {
        format!("{{ id = {id}, peer = '{}', client = '{client}' }}", address())
    };
    let nodes = Vec::from_iter(clients.iter().zip(1..).map(entry)).join(", ");
    let usual = format!(
        "node = 1
        cluster = 'alone'
        nodes = [{nodes}]
        data = {dir:?}
        cores = 2
        groups = 4
        pin = false
        log_sync = 'dsync'
        segment_bytes = '16MiB'"
    );
    Config::from_toml(&[&usual, more])
}

/// Starts a node with this client address.
pub(crate) fn start(dir: &Path, client: SocketAddr, more: &str) -> Node {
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
