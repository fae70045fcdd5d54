//! The calls of [`Admin`] over HTTP. The command line has the same calls, and sends them here.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{ConnectInfo, Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use clap::Subcommand;
use engine::Address;
use futures_lite::{StreamExt as _, stream};
use ranges::{Admin, AdminError, Config, Progress, Service};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use server_common::http::listener::KeepOpen;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::timeout;

use super::error::{HttpError, json_response};
use super::json::{Style, text_of};
use super::{Shared, blocking};

/// A call that has sent nothing for this long sends an empty line.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// A call of [`Admin`]. Its name is the end of the path, and its fields are the body.
#[derive(Debug, Subcommand, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum AdminCall {
    /// Add a node that runs with --join, or end the drain of a member
    AddNode {
        #[arg(id = "NODE")]
        node: u64,
        /// Its peer address [default: the one in the configuration]
        address: Option<Address>,
    },
    /// Move every replica off a node, which may be down
    DrainNode {
        #[arg(id = "NODE")]
        node: u64,
    },
    /// Remove a drained node from the cluster
    RemoveNode {
        #[arg(id = "NODE")]
        node: u64,
    },
    /// Add node NEW, move the replicas of node OLD to it, and remove OLD
    ReplaceNode {
        old: u64,
        new: u64,
        /// Peer address of NEW [default: the one in the configuration]
        address: Option<Address>,
    },
    /// Fail unless every range keeps a quorum without a node
    SafeToStop {
        #[arg(id = "NODE")]
        node: u64,
    },
    /// Start a range at a key
    Split { key: String },
    /// Compare the replicas of every range, and fail unless all are equal
    Check {},
    /// Replace a node's replica of a range with a copy of another
    RebuildReplica {
        range: u64,
        #[arg(id = "NODE")]
        node: u64,
    },
    /// Have every node return the disk space of deleted rows
    ReclaimSpace {},
    /// Repair the effect of wrong clocks on request IDs
    RepairRequestIds {},
    /// Set the time of timers back, after clocks that were ahead have moved it
    RepairTime {},
    /// Print the placement settings, after changing the given ones
    Placement {
        /// A change, such as split_bytes=1GiB
        #[arg(value_name = "KEY=VALUE")]
        #[serde(default)]
        changes: Vec<String>,
    },
    /// Check that a backup on the node's machine is complete and intact
    VerifyBackup { directory: PathBuf },
    #[command(skip)]
    Backup { directory: PathBuf },
    #[command(skip)]
    Restore { directory: PathBuf },
}

/// A line of a call's response. The last is its result or its error.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Line {
    Progress(Progress),
    Result(Value),
    Error(String),
}

impl AdminCall {
    fn run<S: Service>(
        self,
        shared: &Shared<S>,
        report: impl FnMut(Progress),
    ) -> crate::Result<Value> {
        let (admin, config) = (&shared.admin, &shared.config);
        match self {
            Self::AddNode { node, address } => {
                admin.add_node(node, resolve(config, node, address)?)?
            }
            Self::DrainNode { node } => admin.drain_node(node)?,
            Self::RemoveNode { node } => admin.remove_node(node)?,
            Self::ReplaceNode { old, new, address } => {
                admin.replace_node(old, new, resolve(config, new, address)?)?;
            }
            Self::SafeToStop { node } => shared.check_stop(node)?,
            Self::Split { key } => admin.split_at(key)?,
            Self::Check {} => return check(admin),
            Self::RebuildReplica { range, node } => admin.rebuild_replica(range, node)?,
            Self::ReclaimSpace {} => admin.reclaim_space()?,
            Self::RepairRequestIds {} => return Ok(json!({"ranges": admin.repair_request_ids()?})),
            Self::RepairTime {} => return Ok(json!({"ranges": admin.repair_time()?})),
            Self::Placement { changes } => return change_placement(admin, &changes),
            Self::VerifyBackup { directory } => admin.verify_backup(directory)?,
            Self::Backup { directory } => return Ok(json!(admin.backup(directory, report)?)),
            Self::Restore { directory } => return Ok(json!(admin.restore(directory, report)?)),
        }
        Ok(Value::Null)
    }
}

fn resolve(config: &Config, node: u64, given: Option<Address>) -> Result<SocketAddr, String> {
    let unknown = || format!("the configuration lacks node {node}; give its peer address");
    let address = given.or_else(|| config.address_of(node)).ok_or_else(unknown)?;
    address.resolve().first().copied().ok_or_else(|| format!("{address} does not resolve"))
}

fn check(admin: &Admin) -> crate::Result<Value> {
    let (equal, others): (Vec<_>, Vec<_>) = admin.check()?.into_iter().partition(|it| it.is_ok());
    if !others.is_empty() {
        return Err(format!("replicas differ or are down: {}", json!(others)).into());
    }
    Ok(json!({"equal_ranges": equal.len()}))
}

fn change_placement(admin: &Admin, changes: &[String]) -> crate::Result<Value> {
    let mut settings = json!(admin.placement()?);
    for change in changes {
        let (key, value) = change.split_once('=').ok_or("expected KEY=VALUE")?;
        settings[key.trim()] = value.into();
    }
    if !changes.is_empty() {
        admin.set_placement(serde_json::from_value(settings)?)?;
    }
    Ok(json!(admin.placement()?))
}

pub(super) async fn status<S: Service>(
    State(shared): State<Arc<Shared<S>>>,
) -> Result<Response, HttpError> {
    let status = blocking(move || shared.admin.status()).await?.map_err(unavailable)?;
    json_response(&status, Style::default())
}

pub(super) fn unavailable(error: AdminError) -> HttpError {
    HttpError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", error)
}

/// Responds with [lines](Line) of JSON. The call goes on if its caller leaves.
pub(super) async fn call<S: Service>(
    State(shared): State<Arc<Shared<S>>>,
    Path(name): Path<String>,
    ConnectInfo(caller): ConnectInfo<SocketAddr>,
    body: Body,
) -> Result<Response, HttpError> {
    let body = shared.admission.read_body(body).await?;
    let fields: Option<Value> = serde_json::from_slice(text_of(&body))
        .map_err(|error| HttpError::malformed(format!("invalid body: {error}")))?;
    let tagged = Map::from_iter([(name, fields.unwrap_or_else(|| json!({})))]);
    let call: AdminCall = serde_json::from_value(tagged.into()).map_err(HttpError::malformed)?;
    let permit = Arc::clone(&shared.admin_calls).try_acquire_owned();
    let permit = permit.map_err(|_| HttpError::overloaded("too many admin calls are running"))?;
    let (sender, mut lines) = unbounded_channel();
    let run = move || {
        tracing::info!(?call, %caller, "running an operator's call");
        let result = call.run(&shared, |progress| drop(sender.send(Line::Progress(progress))));
        drop(sender.send(result.map_or_else(|it| Line::Error(it.to_string()), Line::Result)));
        drop(permit);
    };
    std::thread::Builder::new().name("admin".into()).spawn(run).map_err(HttpError::overloaded)?;

    // A call that fails before its first line gets a status that says so.
    let first = timeout(KEEPALIVE_INTERVAL, lines.recv()).await.ok().flatten();
    let has_failed = matches!(first, Some(Line::Error(_)));
    let later = stream::unfold(lines, |mut lines| async {
        let line =
            timeout(KEEPALIVE_INTERVAL, lines.recv()).await.map_or(Some(None), |it| it.map(Some));
        line.map(|line| (line, lines))
    });
    let text = |line: Option<Line>| {
        line.and_then(|it| serde_json::to_string(&it).ok()).unwrap_or_default() + "\n"
    };
    let body =
        Body::from_stream(stream::once(first).chain(later).map(text).map(Ok::<_, Infallible>));
    let status = if has_failed { StatusCode::CONFLICT } else { StatusCode::OK };
    let headers = [(header::CONTENT_TYPE, "application/x-ndjson"), (header::CONNECTION, "close")];
    Ok((status, headers, Extension(KeepOpen), body).into_response())
}
