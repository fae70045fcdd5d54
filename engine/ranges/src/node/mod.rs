//! A running node, its administration, and a cluster of nodes for tests.

mod admin;
mod agent;
mod builder;
mod config;
mod error;
mod memory;
mod metrics;
mod test_cluster;

use std::net::SocketAddr;
use std::sync::Arc;

use engine::Engine;

pub use self::admin::{
    Admin, AdminIo, AdminProcedures, LastBackup, Manifest, NodeStatus, Progress, RangeCheck,
    RangeStatus, Status,
};
use self::agent::AgentThread;
pub use self::builder::NodeBuilder;
pub use self::config::{Config, Tls};
pub use self::error::{AdminError, StartError};
pub use self::metrics::metric_prefix;
pub use self::test_cluster::TestCluster;
use crate::client::Client;
use crate::machine::Store;
use crate::remote::Server;
use crate::service::Service;

/// A running node of a service. Dropping it shuts it down.
pub struct Node<S: Service> {
    // The autopilot stops before the engine.
    parts: Parts<S>,
    engine: Engine,
}

/// The parts of a running node other than its engine.
struct Parts<S: Service> {
    _agent: AgentThread,
    client: Client<S>,
    admin: Admin,
    store: Store,
    server: Option<Arc<Server>>,
}

impl<S: Service> Node<S> {
    /// Starts a node on the default database. It does not wait for the other nodes; requests do.
    ///
    /// # Errors
    /// A [`StartError`] with the cause. Nothing is left running.
    pub fn start(config: Config, service: S) -> Result<Self, StartError> {
        Self::builder(config, service).start()
    }

    /// Returns a builder, for another database or for settings of the engine.
    pub fn builder(config: Config, service: S) -> NodeBuilder<S> {
        NodeBuilder::shared(config, service.into())
    }

    /// Returns a client for all keys of the cluster. It works until this node stops.
    #[must_use]
    pub fn client(&self) -> Client<S> {
        self.parts.client.clone()
    }

    /// Returns the administration of the whole cluster. It works until this node stops.
    #[must_use]
    pub fn admin(&self) -> Admin {
        self.parts.admin.clone()
    }

    /// Returns the address on which it accepts remote clients, after [`NodeBuilder::serve`].
    #[must_use]
    pub fn client_address(&self) -> Option<SocketAddr> {
        self.parts.server.as_ref().map(|server| server.address())
    }

    /// Returns the engine, for its events and for tasks on its shards.
    #[must_use]
    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Renders this node's metrics in the Prometheus text format. Every name starts with `prefix`
    /// and an underscore, which also replaces any character that a name cannot have.
    #[must_use]
    pub fn prometheus(&self, prefix: &str) -> String {
        metrics::render(prefix, &self.engine, &self.parts)
    }

    /// Transfers leadership, ends the requests in flight and closes the database. The node can then
    /// start again, even while its clients exist. On a shard's thread, this only begins to do so.
    pub fn shutdown(self) {
        drop(self);
    }
}

impl<S: Service> std::fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("id", &self.engine.view().node()).finish_non_exhaustive()
    }
}
