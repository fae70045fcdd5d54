//! The HTTP port. `data` serves clients, `admin` and `page` operators, and `health` the probes and
//! the metrics. All run on one thread, so whatever blocks goes to another.

mod access;
mod admin;
mod data;
mod error;
mod health;
mod input;
mod json;
mod page;
mod replies;

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Router, middleware};
use engine::ClientTls;
use ranges::remote::bare::Role;
use ranges::{Admin, Client, Config, Node, Service};
use server_common::http::listener::Routes;
use server_common::http::readiness::Probes;
use tokio::sync::Semaphore;

pub(crate) use self::access::Access;
pub(crate) use self::admin::{AdminCall, Line};
use self::error::HttpError;
use self::input::Admission;
use self::replies::ReplyBudget;
use crate::backups::Schedule;

/// The time for a TLS handshake and for the head of a request. It also ends idle connections.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
const ADMIN_CALLS_MAX: usize = 16;
/// The replies that wait for this port's thread to convert them to JSON.
const REPLY_BACKLOG_BYTES_MAX: usize = 64 << 20;

/// The state of the handlers.
pub(crate) struct Shared<S: Service> {
    program: String,
    config: Config,
    /// `None` once it stops.
    node: RwLock<Option<Node<S>>>,
    client: Client<S>,
    admin: Admin,
    backups: Arc<Schedule>,
    admission: Admission,
    replies: Arc<ReplyBudget>,
    admin_calls: Arc<Semaphore>,
    readiness: Probes,
    safety: Probes,
}

impl<S: Service> Shared<S> {
    pub(crate) fn new(
        program: &str,
        config: Config,
        node: Node<S>,
        backups: Arc<Schedule>,
        connections_max: usize,
    ) -> Self {
        Self {
            program: program.to_owned(),
            config,
            client: node.client().with_reply_backlog_max(REPLY_BACKLOG_BYTES_MAX),
            admin: node.admin(),
            node: RwLock::new(Some(node)),
            backups,
            // The other connections are for probes, operators and refusals.
            admission: Admission::new(connections_max - connections_max / 4),
            replies: Arc::default(),
            admin_calls: Arc::new(Semaphore::new(ADMIN_CALLS_MAX)),
            readiness: Probes::default(),
            safety: Probes::default(),
        }
    }

    /// Returns `None` if the node has stopped.
    pub(crate) fn with_node<T>(&self, look: impl FnOnce(&Node<S>) -> T) -> Option<T> {
        self.node.read().unwrap_or_else(PoisonError::into_inner).as_ref().map(look)
    }

    /// Blocks until it has transferred its leadership.
    pub(crate) fn stop_node(&self) {
        let node = self.node.write().unwrap_or_else(PoisonError::into_inner).take();
        drop(node);
    }
}

/// `own` has the program's routes for clients, and those for operators.
pub(crate) fn routes<S: Service>(
    shared: &Arc<Shared<S>>,
    access: Access,
    tls: Option<ClientTls>,
    [own_for_clients, own_for_operators]: [Vec<Router>; 2],
) -> Routes {
    let probes = Router::new()
        .route("/livez", get(async || "ok\n"))
        .route("/readyz", get(health::ready))
        .route("/safe-to-stop", get(health::safe_to_stop))
        .with_state(Arc::clone(shared));
    let for_operators = Router::new()
        .route("/", get(page::render))
        .route("/metrics", get(health::metrics))
        .route("/v1/status", get(admin::status))
        .route("/v1/admin/{call}", post(admin::call));
    let guarded = |builtin: Router<Arc<Shared<S>>>, own: Vec<Router>, role: Role| {
        let all = own.into_iter().fold(builtin.with_state(Arc::clone(shared)), Router::merge);
        all.route_layer(middleware::from_fn_with_state((access.clone(), role), access::guard))
    };
    let unknown = async || HttpError::new(StatusCode::NOT_FOUND, "not_found", "unknown route");
    let wrong_method = async || {
        let message = "this route takes another method; send a write with POST";
        HttpError::new(StatusCode::METHOD_NOT_ALLOWED, "wrong_method", message)
    };
    let all = guarded(data::routes(), own_for_clients, Role::Client)
        .route_layer(middleware::from_fn_with_state(Arc::clone(&shared.replies), replies::limit))
        .merge(guarded(for_operators, own_for_operators, Role::Operator))
        .merge(probes.clone())
        .method_not_allowed_fallback(wrong_method)
        .fallback(unknown);
    let head_timeout = Some(HEAD_TIMEOUT);
    let Some(tls) = tls else { return Routes { plaintext: all, secure: None, head_timeout } };
    let refuse = async || {
        HttpError::forbidden("only the probes work without TLS; use https, or give a command --ca")
    };
    Routes { plaintext: probes.fallback(refuse), secure: Some((tls, all)), head_timeout }
}

/// Runs `work` on a thread that may block.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, HttpError> {
    let failed = |error| HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", error);
    tokio::task::spawn_blocking(work).await.map_err(failed)
}
