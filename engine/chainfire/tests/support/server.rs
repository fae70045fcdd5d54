//! A server in the test's own process.

use std::net::SocketAddr;

use chainfire::{Config, NodeEntry, Server};
use test_support::temp_dir;
use test_support::wait::wait_for_async;

use super::addresses;
use super::client::Client;

/// The only member of its cluster, and a connection to it.
pub(crate) struct LocalServer {
    pub(crate) client: Client,
    pub(crate) address: SocketAddr,
    _server: Server,
    _dir: tempfile::TempDir,
}

impl LocalServer {
    /// Returns once the server serves reads.
    pub(crate) async fn start() -> Self {
        let (all, dir) = (addresses(2), temp_dir());
        let entry = NodeEntry { id: 1, client: all[0], peer: all[1] };
        let server = Server::start(&Config::new(1, "test", dir.path(), vec![entry])).await.unwrap();
        let client = Client::connect(all[0]).await.unwrap();
        wait_for_async("the server serves reads", async || client.get("a").await).await;
        Self { client, address: all[0], _server: server, _dir: dir }
    }
}
