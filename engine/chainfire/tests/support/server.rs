//! A server in the test's own process.

use std::net::SocketAddr;

use chainfire::Server;
use test_support::wait::wait_for_async;

use super::client::Client;
use super::cluster::{Cluster, Kind};

/// The only member of its cluster, and a connection to it.
pub(crate) struct LocalServer {
    pub(crate) client: Client,
    pub(crate) address: SocketAddr,
    _server: Server,
    _cluster: Cluster,
}

impl LocalServer {
    /// Returns once the server serves reads.
    pub(crate) async fn start() -> Self {
        let cluster = Cluster::prepare(Kind::ChainFire, 1, "");
        let server = cluster.serve(0).await;
        let client = cluster.client(0).await;
        wait_for_async("the server serves reads", async || client.get("a").await).await;
        Self { client, address: cluster.clients[0], _server: server, _cluster: cluster }
    }
}
