//! The node's end of a connection. It passes calls to the node's routers, and keeps the closures
//! and snapshots of its client. Dropping it cancels them all.

mod admission;
mod gateway;

use std::collections::BTreeMap;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{self, Poll, Wake, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use engine::NodeView;

use self::admission::{Admission, Circumstances};
pub use self::gateway::Gateway;
use super::access::Origin;
use super::messages::{
    self, Body, CALL_BYTES_MAX, Context, FORBIDDEN_VERSION, HELLO_BYTES_MAX, Header, Hello,
    NAMED_VERSION, PREFACE, REPLY_BYTES_MAX, Refusal, Reply, Routes, ToClient, ToNode,
};
use crate::client::{Role, inbox};
use crate::error::{Error, Failure};
use crate::router::{Cut, Operation, Output, Session, Source};
use crate::sync::lock;

/// Any bytes from the client get a status after this long. So it also hears of the node while its
/// ping waits behind a large call.
const STATUS_INTERVAL_MS: u64 = 500;
/// The closures and snapshots of one connection. The routers limit its calls.
const CONTEXTS_MAX: usize = 65_536;
/// Above this much unsent output, no more calls are read.
const OUTPUT_BYTES_PAUSE: usize = 4 << 20;
/// Above this much, only small replies are added.
const OUTPUT_BYTES_MAX: usize = 64 << 20;
const SMALL_REPLY_BYTES: usize = 1 << 10;
/// Above this much unsent output on all connections, each may have only [`OUTPUT_BYTES_MIN`].
const NODE_OUTPUT_BYTES_MAX: usize = 128 << 20;
/// The same for the replies of writes, which have been applied already.
const NODE_OUTPUT_BYTES_MAX_FOR_WRITES: usize = 2 * NODE_OUTPUT_BYTES_MAX;
const OUTPUT_BYTES_MIN: usize = 16 << 10;

/// A node's clocks, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// The monotonic time of its routers.
    pub now_ms: u64,
    /// Its wall clock.
    pub unix_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Preface,
    Hello,
    Open,
    /// The connection is to be closed once the output is sent.
    Refused,
}

#[derive(Debug)]
struct Call {
    receiver: oneshot::AsyncReceiver<inbox::Reply>,
    is_write: bool,
    waker: Arc<CallWaker>,
    /// A waiting command ends with it.
    _presence: Option<Arc<()>>,
}

/// The tickets of the calls that have been woken, and the waker of the connection.
type Ready = Mutex<(Vec<u64>, Option<Waker>)>;

#[derive(Debug)]
struct CallWaker {
    ticket: u64,
    ready: Arc<Ready>,
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        let mut ready = lock(&self.ready);
        ready.0.push(self.ticket);
        let connection = ready.1.take();
        drop(ready);
        connection.into_iter().for_each(Waker::wake);
    }
}

/// Serves one connection. Call [`Responder::poll`] after [`Responder::receive`], and when woken.
#[derive(Debug)]
pub struct Responder {
    gateway: Arc<Gateway>,
    stage: Stage,
    address: IpAddr,
    origin: Origin,
    /// The client's hello decides these two.
    role: Role,
    version: u8,
    /// All three are by ticket.
    calls: BTreeMap<u64, Call>,
    sessions: BTreeMap<u64, Arc<Session>>,
    snapshots: BTreeMap<u64, Arc<Cut>>,
    ready: Arc<Ready>,
    output: Vec<u8>,
    /// The unsent output of all connections.
    unsent_on_node: usize,
    /// When the latest status was sent, and the routes that the client has.
    status_ms: u64,
    routes: Option<Arc<Routes>>,
}

impl Responder {
    /// Creates the state of a new connection from this machine.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>) -> Self {
        let (calls, sessions, snapshots, ready, output, status_ms, routes) = Default::default();
        Self {
            gateway,
            stage: Stage::Preface,
            address: Ipv4Addr::LOCALHOST.into(),
            origin: Origin::Local,
            role: Role::Client,
            version: 0,
            calls,
            sessions,
            snapshots,
            ready,
            output,
            unsent_on_node: 0,
            status_ms,
            routes,
        }
    }

    /// Like [`Responder::new`], for a client at any address.
    pub(super) fn for_client(gateway: Arc<Gateway>, address: IpAddr, origin: Origin) -> Self {
        Self { address, origin, ..Self::new(gateway) }
    }

    /// Consumes the complete messages of `input`. Returns whether there was one.
    pub fn receive(&mut self, input: &mut BytesMut, view: &NodeView, clocks: Clocks) -> bool {
        let (bytes, mut needs_status) = (input.len(), false);
        loop {
            match self.receive_message(input) {
                Ok(Some(asks_for_status)) => needs_status |= asks_for_status,
                Ok(None) => break,
                Err(cause) => self.refuse(cause, true),
            }
        }
        needs_status |= clocks.now_ms >= self.status_ms + STATUS_INTERVAL_MS;
        if needs_status && self.stage == Stage::Open {
            let mut status = self.gateway.status(view, clocks);
            let known = std::mem::replace(&mut self.routes, status.routes.clone());
            status.routes.take_if(|routes| known.is_some_and(|known| Arc::ptr_eq(&known, routes)));
            messages::append(&mut self.output, &ToClient::Status(status));
            self.status_ms = clocks.now_ms;
        }
        input.len() < bytes
    }

    /// Adds the replies of the calls that have ended to the output. `waker` is woken for the next.
    pub fn poll(&mut self, waker: &Waker) {
        let tickets = {
            let (tickets, connection) = &mut *lock(&self.ready);
            connection.get_or_insert_with(|| waker.clone());
            std::mem::take(tickets)
        };
        tickets.into_iter().for_each(|ticket| self.poll_call(ticket));
    }

    /// Returns the bytes for the client. Remove those that are sent.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Returns whether the connection is to be closed once the output is sent.
    #[must_use]
    pub fn has_refused(&self) -> bool {
        self.stage == Stage::Refused
    }

    pub(super) fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }

    pub(super) fn wants_input(&self) -> bool {
        let is_node_full = self.unsent_on_node > NODE_OUTPUT_BYTES_MAX;
        let pause_bytes = if is_node_full { OUTPUT_BYTES_MIN } else { OUTPUT_BYTES_PAUSE };
        !self.has_refused() && self.output.len() <= pause_bytes
    }

    pub(super) fn set_unsent_on_node(&mut self, bytes: usize) {
        self.unsent_on_node = bytes;
    }

    pub(super) fn refuse(&mut self, cause: String, is_permanent: bool) {
        tracing::debug!(cause, "refused a remote client");
        messages::append(&mut self.output, &ToClient::Refused(Refusal { cause, is_permanent }));
        self.stage = Stage::Refused;
        (self.calls, self.sessions, self.snapshots) = Default::default();
    }

    /// Returns whether the message asks for a status, or `None` if there is none.
    fn receive_message(&mut self, input: &mut BytesMut) -> Result<Option<bool>, String> {
        match self.stage {
            Stage::Preface if input.starts_with(PREFACE) => {
                input.advance(PREFACE.len());
                self.stage = Stage::Hello;
                Ok(Some(false))
            }
            Stage::Preface if PREFACE.starts_with(input) => Ok(None),
            Stage::Preface => Err("this port is for `ranges::remote::connect`".to_owned()),
            Stage::Hello => {
                let hello = messages::take(input, HELLO_BYTES_MAX)?;
                let Some(Hello { version, token, service }) = hello else { return Ok(None) };
                self.role = self.gateway.admit(&token, self.origin).map_err(|it| it.to_string())?;
                self.gateway.check_service(service.as_deref(), self.address)?;
                (self.stage, self.version) = (Stage::Open, version);
                Ok(Some(true))
            }
            Stage::Open => {
                let (bytes, message) = (input.len(), messages::take(input, CALL_BYTES_MAX)?);
                Ok(message.map(|message| self.serve(message, bytes - input.len())))
            }
            Stage::Refused => Ok(None),
        }
    }

    /// The `bytes` of a call count towards the limit of its router.
    fn serve(&mut self, message: ToNode, bytes: usize) -> bool {
        match message {
            ToNode::Call(header, body) => self.start(header, body, bytes),
            ToNode::Release(tickets) => tickets.iter().for_each(|ticket| {
                self.calls.remove(ticket);
                self.sessions.remove(ticket);
                self.snapshots.remove(ticket);
            }),
            ToNode::Ping => return true,
        }
        false
    }

    fn start(&mut self, header: Header, body: Body, bytes: usize) {
        let Header { ticket, timeout_ms, id, context } = header;
        let presence = matches!(body, Body::WriteWhenReady { .. }).then(|| Arc::new(()));
        let creates_context = matches!(body, Body::Snapshot { .. });
        let operation = self.source(context, creates_context).and_then(|source| {
            let presence = presence.as_ref().map(Arc::downgrade).unwrap_or_default();
            let circumstances = Circumstances { id, source, presence };
            let operation = Admission::new(self.gateway.classify()).admit(body, circumstances)?;
            self.authorize(&operation).map(|()| (operation, bytes))
        });
        let is_write = operation.as_ref().is_ok_and(|(operation, _)| operation.is_write());
        let receiver = self.gateway.submit(operation, Duration::from_millis(timeout_ms));
        let waker = Arc::new(CallWaker { ticket, ready: Arc::clone(&self.ready) });
        self.calls.insert(ticket, Call { receiver, is_write, waker, _presence: presence });
        self.poll_call(ticket);
    }

    fn authorize(&self, operation: &Operation) -> Result<(), Failure> {
        self.role.authorize(operation, &self.address).map_err(|failure| match failure {
            Failure::Forbidden(cause) if self.version < FORBIDDEN_VERSION => {
                Failure::Malformed(cause)
            }
            failure => failure,
        })
    }

    fn source(&mut self, context: Context, creates_context: bool) -> Result<Source, Failure> {
        let is_new = matches!(context, Context::Closure(it) if !self.sessions.contains_key(&it));
        let is_full = self.sessions.len() + self.snapshots.len() >= CONTEXTS_MAX;
        match context {
            _ if is_full && (is_new || creates_context) => Err(Failure::Overloaded),
            Context::None => Ok(Source::Current),
            Context::Closure(ticket) => {
                Ok(Source::Closure(Arc::clone(self.sessions.entry(ticket).or_default())))
            }
            Context::Snapshot(ticket) => match self.snapshots.get(&ticket) {
                Some(cut) => Ok(Source::Snapshot(Arc::clone(cut))),
                None => Err(Failure::SnapshotExpired("the node does not know it".to_owned())),
            },
        }
    }

    fn poll_call(&mut self, ticket: u64) {
        let Some(call) = self.calls.get_mut(&ticket) else { return };
        let (waker, is_write) = (Waker::from(Arc::clone(&call.waker)), call.is_write);
        let polled = Pin::new(&mut call.receiver).poll(&mut task::Context::from_waker(&waker));
        let Poll::Ready(result) = polled else { return };
        self.calls.remove(&ticket);
        let result = result.unwrap_or_else(|_| Err(inbox::stopped(is_write).into()));
        let reply = ToClient::Reply(ticket, result.map(|output| self.reply(ticket, output)));
        let (bytes_max, capacity) = (self.reply_bytes_max(is_write), self.output.capacity());
        if let Err(bytes) = messages::try_append(&mut self.output, &reply, bytes_max) {
            // The dropped reply may have grown the buffer.
            self.output.shrink_to(capacity);
            let error: Error<Bytes> = failure_of_dropped_reply(bytes, is_write).into();
            messages::append(&mut self.output, &ToClient::Reply(ticket, Err(error)));
        }
    }

    fn reply_bytes_max(&self, is_write: bool) -> usize {
        let node_bytes_max =
            if is_write { NODE_OUTPUT_BYTES_MAX_FOR_WRITES } else { NODE_OUTPUT_BYTES_MAX };
        if self.unsent_on_node > node_bytes_max || self.output.len() > OUTPUT_BYTES_MAX {
            return OUTPUT_BYTES_MIN.saturating_sub(self.output.len()).max(SMALL_REPLY_BYTES);
        }
        REPLY_BYTES_MAX
    }

    fn reply(&mut self, ticket: u64, output: Output) -> Reply {
        match output {
            Output::Reply(reply) => Reply::Replies(vec![reply]),
            Output::Replies(replies) => Reply::Replies(replies),
            Output::Page(page) => Reply::Page(page),
            Output::Recorded(replies) => Reply::Recorded(replies),
            Output::Stale(key) => Reply::Stale(key),
            Output::Snapshot(cut) => {
                self.snapshots.insert(ticket, cut);
                Reply::Snapshot
            }
            Output::Failures(mut items) => {
                if self.version < NAMED_VERSION {
                    items.iter_mut().for_each(|(_, _, failed)| self.gateway.remove_names(failed));
                }
                Reply::Failures(items)
            }
        }
    }
}

/// A client repeats an uncertain write, and then gets its stored reply.
fn failure_of_dropped_reply(bytes: usize, is_write: bool) -> Failure {
    let cause = format!("the replies have {bytes} bytes, and the limit is {REPLY_BYTES_MAX}");
    match (bytes > REPLY_BYTES_MAX, is_write) {
        (true, true) => Failure::MalformedReply(cause),
        (true, false) => Failure::TooLarge(cause),
        (false, true) => Failure::Uncertain,
        (false, false) => Failure::Overloaded,
    }
}
