//! A running node with its HTTP port and its scheduled backups.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use ranges::remote::ServeOptions;
use ranges::remote::bare::Role;
use ranges::{Admin, Client, Config, NodeBuilder, Service, StartError};
use server_common::files;
use server_common::http::listener::HttpPort;
use server_common::threads::Periodic;

use crate::backups::Schedule;
use crate::http::{self, Access, Shared};
use crate::settings::{InvalidSettings, Settings};
use crate::{CommandError, Result};

/// The open files that clients leave to the WAL, the database and the peers.
const RESERVED_FILES: usize = 1024;
/// Once the node has stopped, the responses of its last requests get this long.
const LAST_RESPONSES: Duration = Duration::from_millis(100);

type ClientRoutes<S> = dyn Fn(Client<S>) -> Router;
type OperatorRoutes<S> = dyn Fn(Client<S>, Admin) -> Router;
type Adjust<S> = dyn Fn(NodeBuilder<S>, &Config) -> Result<NodeBuilder<S>>;

/// What a program gives to each of its nodes.
pub(crate) struct Parts<S> {
    pub(crate) name: String,
    pub(crate) service: Arc<S>,
    pub(crate) client_routes: Vec<Box<ClientRoutes<S>>>,
    pub(crate) operator_routes: Vec<Box<OperatorRoutes<S>>>,
    pub(crate) adjust: Box<Adjust<S>>,
}

/// Dropping it stops the node cleanly.
pub(crate) struct Server<S: Service> {
    shared: Arc<Shared<S>>,
    client_address: Option<SocketAddr>,
    http: HttpPort,
    _backups: Option<Periodic>,
}

impl<S: Service> Server<S> {
    pub(crate) fn start(parts: &Parts<S>, settings: &Settings) -> Result<Self> {
        let (tokens, config) = (settings.read_tokens(&parts.name)?, &settings.config);
        let [_, client_address, http_address] = settings.listen();
        let (remote_max, http_max) = connection_limits(settings);
        let mut options = ServeOptions::new(client_address)
            .connections_max(remote_max)
            .insecure_clients(settings.trust().is_insecure);
        for (token, role) in &tokens {
            options = match role {
                Role::Client => options.token(token),
                Role::Operator => options.operator_token(token),
            };
        }
        let tls = settings.client_tls().map(|files| files.load()).transpose();
        let tls = tls.map_err(|error| format!("[client_tls]: {error}"))?;
        if let Some(tls) = &tls {
            options = options.tls(tls.clone());
        }
        let listener = engine::bind_listener(http_address)?;

        let builder = NodeBuilder::shared(config.clone(), Arc::clone(&parts.service))
            .serve(options)
            .engine_builder(|engine| engine.optional_glommio(true));
        let node = (parts.adjust)(builder, config)?.start().map_err(classify)?;

        let (client, admin, client_address) = (node.client(), node.admin(), node.client_address());
        let (schedule, backups) = Schedule::start(settings.backups(), config, admin.clone())?;
        let shared = Arc::new(Shared::new(&parts.name, config.clone(), node, schedule, http_max));
        let own = [
            Vec::from_iter(parts.client_routes.iter().map(|routes| routes(client.restricted()))),
            Vec::from_iter(
                parts.operator_routes.iter().map(|it| it(client.clone(), admin.clone())),
            ),
        ];
        let routes = http::routes(&shared, Access::new(tokens, settings.trust()), tls, own);
        let http = HttpPort::start(listener, routes, http_max)?;
        Ok(Self { shared, client_address, http, _backups: backups })
    }

    /// Returns the addresses for remote clients and for HTTP, as text.
    pub(crate) fn describe(&self) -> String {
        let clients = self.client_address.map(|it| it.to_string()).unwrap_or_default();
        format!("Rust clients on {clients}, HTTP on {}", self.http.address())
    }

    /// Returns false once a core has failed.
    pub(crate) fn is_running(&self) -> bool {
        self.shared.with_node(|node| node.engine().is_running()) == Some(true)
    }
}

impl<S: Service> Drop for Server<S> {
    fn drop(&mut self) {
        self.shared.stop_node();
        std::thread::sleep(LAST_RESPONSES);
    }
}

/// Returns the limits for remote clients and for HTTP, lowered to fit the limit on open files.
fn connection_limits(settings: &Settings) -> (usize, usize) {
    files::raise_limit();
    let (remote, http) =
        (settings.server.client_connections_max, settings.server.http_connections_max);
    let room = files::client_limit(files::limit(), RESERVED_FILES.min(files::limit() / 2));
    if remote.saturating_add(http) <= room {
        return (remote, http);
    }
    let http = http.min(room / 2);
    let remote = remote.min(room - http);
    tracing::warn!(
        open_files = files::limit(),
        "only {remote} remote and {http} HTTP connections fit; raise the hard open file limit"
    );
    (remote, http)
}

fn classify(error: StartError) -> CommandError {
    match error {
        StartError::Config(_) => InvalidSettings(error.to_string()).into(),
        error => error.into(),
    }
}
