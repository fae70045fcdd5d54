//! Accepts remote clients on every shard of a node.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use engine::{ClientTls, Engine, Secure, ShardHandle, ShardListener, ShardStream, Sleep, TlsError};
use futures_lite::{AsyncRead, AsyncWrite};

use super::access::Trust;
use super::channel::Channel;
use super::responder::{Clocks, Gateway, Responder};
use crate::client::Role;
use crate::registry::{ClientPort, Registry};

/// The time for the TLS handshake and the hello.
const HELLO_TIMEOUT_MS: u64 = 10_000;
/// A connection is closed after this long without a complete message or any sent output.
const IDLE_TIMEOUT_MS: u64 = 60_000;
/// This many connections beyond the limit are told why they are closed.
const REFUSED_MAX: u64 = 64;
const READ_BYTES: usize = 64 << 10;

/// Where and how a node accepts remote clients. See [`NodeBuilder::serve`](crate::NodeBuilder).
#[derive(Clone)]
#[must_use]
pub struct ServeOptions {
    pub(crate) address: SocketAddr,
    pub(crate) tokens: Vec<(String, Role)>,
    tls: Option<ClientTls>,
    trust: Trust,
    connections_max: u64,
}

impl ServeOptions {
    /// Listens on `address`. Without a [token](Self::token) or a [client CA](Self::tls), it
    /// serves only clients that connect through loopback.
    ///
    /// The node tells clients this address or, if it is a wildcard, the host of its peer address.
    /// Port 0 picks a free port.
    pub fn new(address: SocketAddr) -> Self {
        let (tokens, tls, trust) = Default::default();
        Self { address, tokens, tls, trust, connections_max: 10_000 }
    }

    /// Admits only clients with this token, or with that of another call. Two allow a rotation.
    /// The node does not start if a token has fewer than 16 characters.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.tokens.push((token.into(), Role::Client));
        self
    }

    /// Admits operators with this token. Only they may call [`delete_keys`] and [`discard`], which
    /// bypass the service. On a node without any token, local clients count as operators.
    ///
    /// [`delete_keys`]: crate::Client::delete_keys
    /// [`discard`]: crate::Client::discard
    pub fn operator_token(mut self, token: impl Into<String>) -> Self {
        self.tokens.push((token.into(), Role::Operator));
        self
    }

    /// Treats every client as local. Without a token, anyone who reaches the port can then read,
    /// change and delete all data.
    pub fn insecure_clients(mut self, is_insecure: bool) -> Self {
        self.trust.is_insecure = is_insecure;
        self
    }

    /// Requires TLS. If it has a CA and the node has no token for clients, a certificate from that
    /// CA admits a client.
    pub fn tls(mut self, tls: ClientTls) -> Self {
        self.trust.has_client_ca = tls.requires_certificate();
        Self { tls: Some(tls), ..self }
    }

    /// Refuses further connections. Each client has one to every node. Default: 10,000.
    pub fn connections_max(self, connections: usize) -> Self {
        Self { connections_max: connections as u64, ..self }
    }
}

impl std::fmt::Debug for ServeOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServeOptions").field("address", &self.address).finish_non_exhaustive()
    }
}

/// The state that the shards share.
#[derive(Debug)]
pub(crate) struct Server {
    options: ServeOptions,
    gateway: Arc<Gateway>,
    registry: Arc<Registry>,
    connections: AtomicU64,
    refusals: AtomicU64,
    /// The output of all connections.
    unsent_bytes: AtomicUsize,
}

impl Server {
    /// Listens on every shard, until the engine stops.
    pub(crate) fn start(
        engine: &Engine,
        options: ServeOptions,
        gateway: Gateway,
        registry: Arc<Registry>,
    ) -> io::Result<Arc<Self>> {
        let ServeOptions { address, tokens, tls, trust, .. } = options.clone();
        let needs_proof = trust.has_client_ca || tokens.iter().any(|it| it.1 == Role::Client);
        let is_open = trust.is_insecure && !needs_proof && !address.ip().is_loopback();
        registry.set_client_port(ClientPort { open_at: is_open.then_some(address), tls });
        let (gateway, (connections, refusals, unsent_bytes)) =
            (Arc::new(gateway), Default::default());
        let server =
            Arc::new(Self { options, gateway, registry, connections, refusals, unsent_bytes });
        for shard in 0..engine.view().shards().len() {
            let server = Arc::clone(&server);
            let listen = move |shard: ShardHandle| async move {
                let listener = shard.bind(server.options.address)?;
                shard.spawn(server.accept(shard.clone(), listener));
                io::Result::Ok(())
            };
            engine.spawn_on(shard, listen).and_then(|it| it.wait()).map_err(io::Error::other)??;
        }
        Ok(server)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.options.address
    }

    /// Returns the number of open connections, and of those that were refused or timed out.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.connections.load(Relaxed), self.refusals.load(Relaxed))
    }

    async fn accept(self: Arc<Self>, shard: ShardHandle, mut listener: ShardListener) {
        let buffer = Rc::new(RefCell::new(vec![0; READ_BYTES]));
        while let Ok(stream) = listener.accept().await {
            let (open, limit) = (self.connections.load(Relaxed), self.options.connections_max);
            if open >= limit.saturating_add(REFUSED_MAX) {
                self.refusals.fetch_add(1, Relaxed);
                continue;
            }
            let mut connection = Connection::new(&self, &shard, stream);
            if open >= limit {
                let cause = format!("the node has its limit of {limit} connections; retry later");
                connection.refusal = Some(cause);
            }
            let buffer = Rc::clone(&buffer);
            shard.spawn(poll_fn(move |context| connection.poll(context, &mut buffer.borrow_mut())));
        }
    }
}

struct Connection {
    server: Arc<Server>,
    shard: ShardHandle,
    stream: ShardStream,
    /// `None` before the first byte, which tells whether the client uses TLS.
    channel: Option<Channel>,
    responder: Responder,
    /// The reply to the first plaintext.
    refusal: Option<String>,
    /// Its part of [`Server::unsent_bytes`].
    unsent_bytes: usize,
    deadline_ms: u64,
    /// It fires at an earlier deadline, so that most polls leave it alone.
    timer: Sleep,
}

impl Connection {
    fn new(server: &Arc<Server>, shard: &ShardHandle, stream: ShardStream) -> Self {
        server.connections.fetch_add(1, Relaxed);
        let address = stream.peer_addr().ip();
        let origin = server.options.trust.origin(address);
        Self {
            server: Arc::clone(server),
            shard: shard.clone(),
            stream,
            channel: None,
            responder: Responder::for_client(Arc::clone(&server.gateway), address, origin),
            refusal: None,
            unsent_bytes: 0,
            deadline_ms: uptime_ms(shard) + HELLO_TIMEOUT_MS,
            timer: shard.sleep(Duration::from_millis(HELLO_TIMEOUT_MS)),
        }
    }

    fn poll(&mut self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<()> {
        let now_ms = uptime_ms(&self.shard);
        self.responder.set_unsent_on_node(self.server.unsent_bytes.load(Relaxed));
        let result = self.exchange(context, buffer, now_ms);
        let sending = self.channel.as_ref().map_or(0, Channel::output_bytes);
        let unsent_bytes = self.responder.output().len() + sending;
        self.count_unsent(unsent_bytes);
        if let Err(error) = &result {
            tracing::debug!(peer = %self.stream.peer_addr(), %error, "a remote client has left");
        }
        let has_unsent = self.channel.as_ref().is_some_and(Channel::has_unsent);
        let is_refused = self.responder.has_refused() && !has_unsent || now_ms >= self.deadline_ms;
        if is_refused || result.is_err() {
            self.server.refusals.fetch_add(is_refused.into(), Relaxed);
            return Poll::Ready(());
        }
        while Pin::new(&mut self.timer).poll(context).is_ready() {
            self.timer = self.shard.sleep(Duration::from_millis(self.deadline_ms - now_ms));
        }
        Poll::Pending
    }

    fn count_unsent(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.unsent_bytes, bytes);
        if bytes != before {
            // The addition wraps, so it also subtracts.
            self.server.unsent_bytes.fetch_add(bytes.wrapping_sub(before), Relaxed);
        }
    }

    /// Reads and writes until the socket or the responder must wait.
    fn exchange(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
        now_ms: u64,
    ) -> io::Result<()> {
        loop {
            let mut has_progressed = false;
            while self.responder.wants_input() {
                match Pin::new(&mut self.stream).poll_read(context, buffer)? {
                    Poll::Ready(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                    Poll::Ready(bytes) => {
                        has_progressed |= self.receive(&buffer[..bytes], now_ms)?
                    }
                    Poll::Pending => break,
                }
            }
            self.responder.poll(context.waker());
            let was_paused = !self.responder.wants_input();
            // A status also answers a slow sender, so only a backlog counts as progress.
            has_progressed |=
                self.channel.as_ref().is_some_and(Channel::has_unsent) & self.write(context)?;
            if has_progressed && self.responder.is_open() {
                self.deadline_ms = now_ms + IDLE_TIMEOUT_MS;
            }
            if !was_paused || !self.responder.wants_input() {
                return Ok(());
            }
        }
    }

    /// Returns whether a message was complete.
    fn receive(&mut self, bytes: &[u8], now_ms: u64) -> io::Result<bool> {
        let channel = match &mut self.channel {
            Some(channel) => channel,
            None => {
                let secure = self.accept_tls(bytes[0] == Secure::FIRST_BYTE)?;
                self.channel.insert(Channel::new(secure))
            }
        };
        let input = match channel.receive(bytes) {
            Ok(input) => input,
            Err(error) => {
                // This sends the alert.
                self.responder.refuse(error.to_string(), true);
                let remote = self.stream.peer_addr().ip();
                TlsError::log_refusal("client", remote, &io::Error::other(error));
                return Ok(false);
            }
        };
        if let Some(cause) = self.refusal.take_if(|_| !input.is_empty()) {
            self.responder.refuse(cause, false);
        }
        let clocks = Clocks { now_ms, unix_ms: self.server.registry.unix_ms() };
        Ok(self.responder.receive(input, self.shard.view(), clocks))
    }

    fn accept_tls(&mut self, client_uses_tls: bool) -> io::Result<Option<Secure>> {
        match &self.server.options.tls {
            Some(tls) if client_uses_tls => tls.accept().map(Some).map_err(io::Error::other),
            Some(_) => {
                self.responder.refuse("the node requires TLS; give its CA".to_owned(), true);
                Ok(None)
            }
            None => Ok(None),
        }
    }

    /// Returns whether the socket has taken any bytes.
    fn write(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let (Some(channel), mut has_written) = (&mut self.channel, false) else { return Ok(false) };
        loop {
            let unsent = channel.unsent(self.responder.output())?;
            if unsent.is_empty() {
                return Ok(has_written);
            }
            match Pin::new(&mut self.stream).poll_write(context, unsent)? {
                Poll::Ready(bytes) => channel.note_sent(bytes),
                Poll::Pending => return Ok(has_written),
            }
            has_written = true;
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.count_unsent(0);
        self.server.connections.fetch_sub(1, Relaxed);
    }
}

fn uptime_ms(shard: &ShardHandle) -> u64 {
    shard.view().uptime().as_millis() as u64
}
