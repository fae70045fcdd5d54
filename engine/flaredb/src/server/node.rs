//! A running node: the engine with the key-value state machine and the Redis door in it.

use std::net::SocketAddr;
use std::sync::Arc;

use engine::{Engine, Metrics, NodeView, StartError};

use crate::config::Config;
use crate::server::connection::Connection;
use crate::server::http::{Http, Source};
use crate::server::idle::IdleWatch;
use crate::state::Server;

/// A running node. Dropping it shuts it down.
#[derive(Debug)]
pub struct Node {
    /// Before the engine, which it asks.
    http: Option<Http>,
    engine: Engine,
    server: Arc<Server>,
    _idle: IdleWatch,
}

impl Node {
    /// Starts a node; returns when its shards run.
    ///
    /// # Errors
    /// [`StartError`], one sentence. Nothing runs then.
    pub fn start(config: &Config) -> Result<Self, StartError> {
        // First: a port that is taken is known before anything runs.
        let listener = config.http.map(engine::bind_listener).transpose()?;
        let server = Server::new(config.settings());
        let cluster_id = config.cluster_id();
        let (machines, connections) = (Arc::clone(&server), Arc::clone(&server));
        let engine = Engine::builder(config.engine())
            .state_machine(move |group| Box::new(machines.state_machine(group, cluster_id)))
            .protocol(move |info| Box::new(Connection::new(info, Arc::clone(&connections))))
            .start()?;
        server.running(engine.client());
        let source = Source {
            view: engine.view(),
            server: Arc::clone(&server),
            metrics: engine.metrics(),
            client: engine.client(),
        };
        let no_thread = |error: std::io::Error| StartError::Thread(error.to_string());
        let idle = IdleWatch::start(Arc::clone(&server)).map_err(no_thread)?;
        let http = listener.map(|listener| Http::start(listener, source)).transpose();
        Ok(Self { http: http.map_err(no_thread)?, engine, server, _idle: idle })
    }

    /// Where the http port listens, if there is one.
    #[must_use]
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.http.as_ref().map(Http::addr)
    }

    /// What the node knows of itself, the cluster and the leaders.
    #[must_use]
    pub fn view(&self) -> Arc<NodeView> {
        self.engine.view()
    }

    /// How long a durable write takes, for people.
    pub(crate) fn fsync_text(&self) -> String {
        self.engine.view().fsync().map_or_else(
            || "an unknown time: the disk is full".to_owned(),
            |time| format!("{} us", time.as_micros()),
        )
    }

    /// Counters, gauges and timings of the engine, also as text for Prometheus.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.engine.metrics()
    }

    /// What the connections of the node share.
    #[must_use]
    pub fn server(&self) -> &Server {
        &self.server
    }

    /// Whether all shards still run.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.engine.is_running()
    }

    /// Ends the node: what is under way is finished or answered. Blocks until done.
    pub fn shutdown(self) {
        drop(self.http);
        self.engine.shutdown();
    }
}
