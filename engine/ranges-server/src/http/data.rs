//! The routes for clients, with the service's types as JSON.
//!
//! Those types need not be `Send`, so no handler keeps one while it waits.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequest, Request, State};
use axum::http::{Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use bytes::Bytes;
use futures_lite::{StreamExt as _, stream};
use ranges::{Client, Error, Failure, KeyRange, RequestId, Service, Watch};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use server_common::http::listener::KeepOpen;
use server_common::values::parse_number;
use tokio::sync::OwnedSemaphorePermit;

use super::Shared;
use super::error::{HttpError, json_response, respond_with_json};
use super::input::{Key, Parameters, key_of, parse_json};
use super::replies::{ReplyBudget, ReplyWriter};

const REQUEST_ID: &str = "request-id";
const SCAN_LIMIT: usize = 1000;
/// A page of a scan ends with the item that reaches this size.
const SCAN_PAGE_BYTES: usize = 4 << 20;
/// A watch sends a comment after this long, for proxies and to notice a client that has gone.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

const EVENT_STREAM: &str = "text/event-stream";

type Handled = Result<Response, HttpError>;

pub(super) fn routes<S: Service>() -> Router<Arc<Shared<S>>> {
    let mut routes = Router::new()
        .route("/v1/write", post(write_many))
        .route("/v1/read", post(read_many))
        .route("/v1/scan", get(scan).post(scan));
    // A wildcard does not match the empty key.
    for key in ["", "{*key}"] {
        routes = routes
            .route(&format!("/v1/write/{key}"), post(write))
            .route(&format!("/v1/read/{key}"), get(read).post(read))
            .route(&format!("/v1/watch/{key}"), get(watch).post(watch));
    }
    routes
}

/// A request that has been admitted, with its whole body.
struct Call {
    uri: Uri,
    id: Option<RequestId>,
    body: Vec<u8>,
    permit: OwnedSemaphorePermit,
}

impl<S: Service> FromRequest<Arc<Shared<S>>> for Call {
    type Rejection = HttpError;

    async fn from_request(request: Request, shared: &Arc<Shared<S>>) -> Result<Self, HttpError> {
        let (permit, (head, body)) = (shared.admission.admit()?, request.into_parts());
        let id = head.headers.get(REQUEST_ID).map(|id| id.to_str().unwrap_or_default().parse());
        let id = id.transpose().map_err(|failure: Failure| failure)?;
        Ok(Self { uri: head.uri, id, body: shared.admission.read_body(body).await?, permit })
    }
}

impl Call {
    /// Returns the `known` parameters, and a client with the request's `timeout`.
    fn open<S: Service>(
        &self,
        shared: &Shared<S>,
        known: &[&'static str],
    ) -> Result<(Parameters, Client<S>), HttpError> {
        let parameters = Parameters::parse(&self.uri, &[known, &["timeout"]].concat())?;
        let client = match parameters.duration("timeout")? {
            Some(timeout) => shared.client.with_timeout(timeout),
            None => shared.client.clone(),
        };
        Ok((parameters, client))
    }

    /// Frees the body, because the request may wait for long.
    fn parse_body<T: DeserializeOwned>(&mut self, subject: &str) -> Result<T, HttpError> {
        parse_json(subject, &std::mem::take(&mut self.body))
    }

    fn parse_query<T: DeserializeOwned>(
        &mut self,
        parameters: &Parameters,
    ) -> Result<T, HttpError> {
        match parameters.bytes("query") {
            Some(_) if !self.body.is_empty() => {
                Err(HttpError::malformed("the query is both a parameter and the body; send one"))
            }
            Some(query) => parse_json("query", query),
            None => self.parse_body("query"),
        }
    }
}

async fn write<S: Service>(State(shared): State<Arc<Shared<S>>>, mut call: Call) -> Handled {
    let ((parameters, client), key) = (call.open(&shared, &["wait"])?, key_of(&call.uri));
    let pending = match (call.id, parameters.duration("wait")?) {
        (None, None) => client.write(key, call.parse_body("command")?),
        (Some(id), None) => client.write_with_id(id, key, call.parse_body("command")?),
        (None, Some(limit)) => client.write_when_ready(key, call.parse_body("command")?, limit),
        (Some(_), Some(_)) => return Err(HttpError::malformed("`wait` takes no Request-Id")),
    };
    json_response(&pending.await?)
}

async fn read<S: Service>(State(shared): State<Arc<Shared<S>>>, mut call: Call) -> Handled {
    let (parameters, client) = call.open(&shared, &["query"])?;
    let pending = client.read(key_of(&call.uri), call.parse_query(&parameters)?);
    respond_to_read(&shared.replies, &pending.await?)
}

fn respond_to_read(budget: &Arc<ReplyBudget>, reply: &impl Serialize) -> Handled {
    let mut json = ReplyWriter::new(budget);
    json.append("", reply, "\n")?;
    Ok(respond_with_json(json.finish()))
}

async fn write_many<S: Service>(State(shared): State<Arc<Shared<S>>>, mut call: Call) -> Handled {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Step<C> {
        key: Key,
        command: C,
    }
    let (_, client) = call.open(&shared, &[])?;
    let pending = {
        let steps: Vec<Step<S::Command>> = call.parse_body("list of keys and commands")?;
        let commands = steps.into_iter().map(|step| (step.key, step.command));
        match call.id {
            Some(id) => client.write_many_with_id(id, commands),
            None => client.write_many(commands),
        }
    };
    json_response(&pending.await?)
}

async fn read_many<S: Service>(State(shared): State<Arc<Shared<S>>>, mut call: Call) -> Handled {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Step<Q> {
        key: Key,
        query: Option<Q>,
    }
    let (_, client) = call.open(&shared, &[])?;
    let pending = {
        let steps: Vec<Step<S::Query>> = call.parse_body("list of keys and queries")?;
        let with_query = |Step { key, query }| match query {
            Some(query) => Ok((key, query)),
            None => parse_json("query", b"").map(|query| (key, query)),
        };
        client.read_many(steps.into_iter().map(with_query).collect::<Result<Vec<_>, _>>()?)
    };
    respond_to_read(&shared.replies, &pending.await?)
}

/// Returns a page with `items`, and the `cursor` of the next page unless this is the last. The
/// cursor is in hexadecimal, because it ends with a zero byte, which a shell would drop.
async fn scan<S: Service>(State(shared): State<Arc<Shared<S>>>, mut call: Call) -> Handled {
    #[derive(Serialize)]
    struct Item<R> {
        key: Key,
        reply: R,
    }
    let (parameters, client) =
        call.open(&shared, &["query", "prefix", "start", "end", "limit", "cursor"])?;
    let limit = parameters.value("limit", parse_number)?.unwrap_or(SCAN_LIMIT);
    if limit == 0 {
        return Err(HttpError::malformed("the limit of a scan must be at least 1"));
    }
    let mut scan = client.scan_all(keys_of(&parameters)?, call.parse_query(&parameters)?);
    let (mut page, mut items, mut cursor) = (ReplyWriter::new(&shared.replies), 0, None);
    page.append_text(r#"{"items":["#)?;
    while let Some(item) = scan.next().await {
        let (key, reply) = item?;
        let successor = [&key[..], &[0]].concat();
        page.append(if items == 0 { "" } else { "," }, &Item { key: key.into(), reply }, "")?;
        items += 1;
        if items == limit || page.len() >= SCAN_PAGE_BYTES {
            cursor = Some(hex::encode(successor));
            break;
        }
    }
    page.append(r#"],"cursor":"#, &cursor, "}\n")?;
    Ok(respond_with_json(page.finish()))
}

/// Returns the keys that have the `prefix`, from `start` and `cursor` on, and below `end`.
fn keys_of(parameters: &Parameters) -> Result<KeyRange, HttpError> {
    let decode = |text: &str| hex::decode(text).map_err(|_| "expected the `cursor` of a page");
    let cursor = Bytes::from(parameters.value("cursor", decode)?.unwrap_or_default());
    let bound = |name| parameters.bytes(name).map(Bytes::copy_from_slice);
    let prefixed = KeyRange::prefix(bound("prefix").unwrap_or_default());
    let start = bound("start").unwrap_or_default().max(prefixed.start().clone()).max(cursor);
    Ok(match bound("end").into_iter().chain(prefixed.end().cloned()).min() {
        Some(end) => (start..end).into(),
        None => (start..).into(),
    })
}

/// Any status but 200 closes an `EventSource` for good, so it gets a temporary failure as an event.
async fn watch<S: Service>(State(shared): State<Arc<Shared<S>>>, request: Request) -> Handled {
    let mut accepted = request.headers().get_all(header::ACCEPT).iter();
    let wants_events = accepted.any(|it| it.to_str().is_ok_and(|it| it.contains(EVENT_STREAM)));
    let body = match start_watch(shared, request).await {
        Err(error) if wants_events && error.is_temporary() => failed_event(&error).into(),
        result => result?,
    };
    let headers = [
        (header::CONTENT_TYPE, EVENT_STREAM),
        (header::CACHE_CONTROL, "no-cache"),
        (header::CONNECTION, "close"),
    ];
    Ok((headers, Extension(KeepOpen), body).into_response())
}

/// Returns the current reply and each later one as server-sent events.
async fn start_watch<S: Service>(
    shared: Arc<Shared<S>>,
    request: Request,
) -> Result<Body, HttpError> {
    let mut call = Call::from_request(request, &shared).await?;
    let (parameters, client) = call.open(&shared, &["query"])?;
    let mut watch = client.watch(key_of(&call.uri), call.parse_query(&parameters)?);
    let first = next_event(&mut watch, &shared.replies).await?;
    // An event's future outlasts the keepalives, so that it reaches its timeout in an outage.
    let start = |(mut watch, budget)| {
        Box::pin(async move { (next_event(&mut watch, &budget).await, (watch, budget)) })
    };
    let state = Some((start((watch, Arc::clone(&shared.replies))), call.permit));
    let later = stream::unfold(state, move |state| async move {
        let (mut next, permit) = state?;
        Some(match tokio::time::timeout(KEEPALIVE_INTERVAL, &mut next).await {
            Ok((Ok(event), watch)) => (event, Some((start(watch), permit))),
            Err(_) => (":\n\n".into(), Some((next, permit))),
            Ok((Err(error), _)) => (failed_event(&error), None),
        })
    });
    Ok(Body::from_stream(stream::once(first).chain(later).map(Ok::<_, Infallible>)))
}

async fn next_event<S: Service>(
    watch: &mut Watch<S>,
    budget: &Arc<ReplyBudget>,
) -> Result<Bytes, HttpError> {
    let mut event = ReplyWriter::new(budget);
    match watch.next().await {
        Ok(reply) => event.append("data: ", &reply, "\n\n")?,
        Err(Error::Rejected { error, .. }) => {
            event.append("event: rejected\ndata: ", &error, "\n\n")?;
        }
        Err(error) => return Err(error.into()),
    }
    Ok(event.finish())
}

/// The last event of a response. The client connects again, perhaps to another node.
fn failed_event(error: &HttpError) -> Bytes {
    format!("event: failed\ndata: {}\n\n", error.body()).into()
}
