//! The routes for clients, with the service's types as JSON.
//!
//! Those types need not be `Send`, so no handler keeps one while it waits.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequest, Request, State};
use axum::http::{HeaderValue, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use bytes::Bytes;
use futures_lite::{StreamExt as _, stream};
use ranges::{Client, Error, KeyRange, RequestId, Service, Watch};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use server_common::http::listener::KeepOpen;
use server_common::values::parse_number;
use tokio::sync::OwnedSemaphorePermit;

use super::Shared;
use super::error::{HttpError, json_response, respond_with_json};
use super::input::{Key, Parameters, key_of};
use super::json::{self, Style};
use super::replies::{ReplyBudget, ReplyWriter};

const REQUEST_ID: &str = "request-id";
const IDEMPOTENCY_KEY: &str = "idempotency-key";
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
    /// Only a write uses these two.
    request_id: Option<HeaderValue>,
    idempotency_key: Option<HeaderValue>,
    /// Set by [`Call::open`].
    style: Style,
    body: Vec<u8>,
    permit: OwnedSemaphorePermit,
}

impl<S: Service> FromRequest<Arc<Shared<S>>> for Call {
    type Rejection = HttpError;

    async fn from_request(request: Request, shared: &Arc<Shared<S>>) -> Result<Self, HttpError> {
        let (permit, (mut head, body)) = (shared.admission.admit()?, request.into_parts());
        let [request_id, idempotency_key] =
            [REQUEST_ID, IDEMPOTENCY_KEY].map(|name| head.headers.remove(name));
        let (body, style) = (shared.admission.read_body(body).await?, Style::default());
        Ok(Self { uri: head.uri, request_id, idempotency_key, style, body, permit })
    }
}

impl Call {
    /// Returns the `known` parameters, and a client with the request's `timeout`.
    fn open<S: Service>(
        &mut self,
        shared: &Shared<S>,
        known: &[&'static str],
    ) -> Result<(Parameters, Client<S>), HttpError> {
        let known = [known, &["timeout", "large_integers"]].concat();
        let parameters = Parameters::parse(&self.uri, &known)?;
        let are_quoted = parameters.value("large_integers", |form| match form {
            "string" | "number" => Ok(form == "string"),
            _ => Err("expected `string` or `number`"),
        });
        self.style = Style { quotes_large_integers: are_quoted?.unwrap_or(false) };
        let client = match parameters.duration("timeout")? {
            Some(timeout) => shared.client.with_timeout(timeout),
            None => shared.client.clone(),
        };
        Ok((parameters, client))
    }

    /// A `Request-Id` of another form may come from a proxy, so it yields to an `Idempotency-Key`.
    fn id(&self) -> Result<Option<RequestId>, HttpError> {
        let id = self.request_id.as_ref().map(|id| id.to_str().unwrap_or_default().parse());
        let (Some(key), None | Some(Err(_))) = (&self.idempotency_key, &id) else {
            return id.transpose().map_err(HttpError::from);
        };
        // The standard has it in quotes, and most callers send none.
        let key = key.as_bytes();
        match key.strip_prefix(b"\"").and_then(|it| it.strip_suffix(b"\"")).unwrap_or(key) {
            [] => Err(HttpError::malformed("the Idempotency-Key is empty; send a UUID")),
            key => Ok(Some(RequestId::from_key(key))),
        }
    }

    /// Frees the body, because the request may wait for long.
    fn parse_body<T: Serialize + DeserializeOwned>(
        &mut self,
        subject: &str,
    ) -> Result<T, HttpError> {
        json::parse(subject, &std::mem::take(&mut self.body))
    }

    /// Like [`Call::parse_body`], for a list of keys with their commands or queries.
    fn parse_steps<T: Serialize + DeserializeOwned, P: DeserializeOwned>(
        &mut self,
        subject: &str,
        parts_of: fn(P) -> (Key, Option<Box<RawValue>>),
    ) -> Result<Vec<(Key, T)>, HttpError> {
        let steps: Vec<P> = serde_json::from_slice(json::text_of(&std::mem::take(&mut self.body)))
            .map_err(|it| HttpError::malformed(format!("invalid list of keys: {it}")))?;
        let parse = |(position, (key, input)): (usize, (Key, Option<Box<RawValue>>))| {
            let text = input.as_deref().map_or("", RawValue::get);
            Ok((key, json::parse(&format!("{subject} at position {position}"), text.as_bytes())?))
        };
        steps.into_iter().map(parts_of).enumerate().map(parse).collect()
    }

    fn parse_query<T: Serialize + DeserializeOwned>(
        &mut self,
        parameters: &Parameters,
    ) -> Result<T, HttpError> {
        match parameters.bytes("query") {
            Some(_) if !self.body.is_empty() => {
                Err(HttpError::malformed("the query is both a parameter and the body; send one"))
            }
            Some(query) => json::parse("query", query),
            None => self.parse_body("query"),
        }
    }

    fn respond_to_write(&self, result: Result<impl Serialize, Error<impl Serialize>>) -> Handled {
        json_response(&result.map_err(|error| HttpError::of(error, self.style))?, self.style)
    }

    fn respond_to_read(
        &self,
        budget: &Arc<ReplyBudget>,
        result: Result<impl Serialize, Error<impl Serialize>>,
    ) -> Handled {
        let mut json = ReplyWriter::new(budget, self.style);
        json.append("", &result.map_err(|error| HttpError::of_read(error, self.style))?, "\n")?;
        Ok(respond_with_json(json.finish()))
    }
}

async fn write<S: Service>(State(shared): State<Arc<Shared<S>>>, mut call: Call) -> Handled {
    let ((parameters, client), key) = (call.open(&shared, &["wait"])?, key_of(&call.uri));
    let pending = match (call.id()?, parameters.duration("wait")?) {
        (None, None) => client.write(key, call.parse_body("command")?),
        (Some(id), None) => client.write_with_id(id, key, call.parse_body("command")?),
        (None, Some(limit)) => client.write_when_ready(key, call.parse_body("command")?, limit),
        (Some(_), Some(_)) => {
            return Err(HttpError::malformed("`wait` takes no Request-Id and no Idempotency-Key"));
        }
    };
    let result = pending.await;
    call.respond_to_write(result)
}

async fn read<S: Service>(State(shared): State<Arc<Shared<S>>>, mut call: Call) -> Handled {
    let (parameters, client) = call.open(&shared, &["query"])?;
    let pending = client.read(key_of(&call.uri), call.parse_query(&parameters)?);
    let result = pending.await;
    call.respond_to_read(&shared.replies, result)
}

async fn write_many<S: Service>(State(shared): State<Arc<Shared<S>>>, mut call: Call) -> Handled {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Step {
        key: Key,
        command: Box<RawValue>,
    }
    let ((_, client), id) = (call.open(&shared, &[])?, call.id()?);
    let pending = {
        let commands = call.parse_steps("command", |it: Step| (it.key, Some(it.command)))?;
        match id {
            Some(id) => client.write_many_with_id(id, commands),
            None => client.write_many(commands),
        }
    };
    let result = pending.await;
    call.respond_to_write(result)
}

async fn read_many<S: Service>(State(shared): State<Arc<Shared<S>>>, mut call: Call) -> Handled {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Step {
        key: Key,
        query: Option<Box<RawValue>>,
    }
    let (_, client) = call.open(&shared, &[])?;
    let pending = client.read_many(call.parse_steps("query", |it: Step| (it.key, it.query))?);
    let result = pending.await;
    call.respond_to_read(&shared.replies, result)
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
    let (mut page, mut items, mut cursor) =
        (ReplyWriter::new(&shared.replies, call.style), 0, None);
    page.append_text(r#"{"items":["#)?;
    while let Some(item) = scan.next().await {
        let (key, reply) = item.map_err(|error| HttpError::of_scan(error, call.style))?;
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

/// Returns the keys that have the `prefix`, from `start` and `cursor` on, and below `end`. An empty
/// parameter is no bound.
fn keys_of(parameters: &Parameters) -> Result<KeyRange, HttpError> {
    let decode = |text: &str| hex::decode(text).map_err(|_| "expected the `cursor` of a page");
    let cursor = Bytes::from(parameters.value("cursor", decode)?.unwrap_or_default());
    let bound =
        |name| parameters.bytes(name).filter(|it| !it.is_empty()).map(Bytes::copy_from_slice);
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
    let style = call.style;
    let first = next_event(&mut watch, &shared.replies, style).await?;
    // An event's future outlasts the keepalives, so that it reaches its timeout in an outage.
    let start = move |(mut watch, budget)| {
        Box::pin(async move { (next_event(&mut watch, &budget, style).await, (watch, budget)) })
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
    style: Style,
) -> Result<Bytes, HttpError> {
    let mut event = ReplyWriter::new(budget, style);
    match watch.next().await {
        Ok(reply) => event.append("data: ", &reply, "\n\n")?,
        Err(Error::Rejected { error, .. }) => {
            event.append("event: rejected\ndata: ", &error, "\n\n")?;
        }
        Err(error) => return Err(HttpError::of_read(error, style)),
    }
    Ok(event.finish())
}

/// The last event of a response. The client connects again, perhaps to another node.
fn failed_event(error: &HttpError) -> Bytes {
    format!("event: failed\ndata: {}\n\n", error.to_json()).into()
}
