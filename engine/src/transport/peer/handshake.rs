//! Inbound connections on the peer port that have not completed the handshake.
//!
//! Each must send its hello and its credentials within five seconds. It then becomes a peer
//! connection of this shard, moves to the shard that the hello names, or is rejected. A hello
//! with zero shards is a relay request or an inquiry, which only gets a reply. Busy notices and
//! join requests are inquiries.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::mpsc::SyncSender;
use std::time::Instant;

use bytes::BytesMut;
use net::identity::{Acceptor, ClusterIdentity, HandshakeError};
use net::log_limiter::LogLimiter;
use net::{HANDSHAKE_TIMEOUT, Hello, NodeVersions, Peers, Refusal, SocketId, Sockets, Tls};

/// Maximum pending handshakes. Above it, the oldest are closed.
const PENDING_MAX: usize = 256;

struct PendingHandshake {
    peer: SocketAddr,
    until: Instant,
    /// Set once the hello is valid.
    acceptor: Option<Acceptor>,
    /// Set while the connection is moving to another shard.
    leaving: Option<(usize, Hello)>,
}

/// The pending inbound handshakes.
pub(crate) struct Handshakes {
    by_socket: BTreeMap<SocketId, PendingHandshake>,
    cluster: ClusterIdentity,
    tls: Option<Tls>,
    /// Set if this node adds the nodes that ask for it.
    join_requests: Option<SyncSender<Hello>>,
    log_limiter: LogLimiter<IpAddr>,
}

/// The result of processing handshake input.
pub(crate) enum HandshakeEvent {
    /// The hello is incomplete, or the connection is moving to another shard.
    None,
    /// An inquiry has been answered.
    Inquiry,
    /// The connection was rejected and is being closed.
    Refused,
    /// The hello is a busy notice from this cluster.
    Busy(Hello),
    /// The connection belongs to this shard.
    Ours(Hello),
}

/// Checks the hello of a peer connection, an inquiry or a relay request.
fn validate(hello: &Hello, own: &Hello, peers: &Peers, out: &mut Vec<u8>) -> Result<(), Refusal> {
    if hello.relay_target().is_some() {
        return net::relay::validate(hello, own, peers);
    } else if hello.shards == 0 && hello.cluster_id == own.cluster_id {
        return Ok(());
    }
    net::validate(hello, own, peers).inspect_err(|refusal| {
        if matches!(refusal, Refusal::ShardCount { .. }) {
            // With the reply, the dialer finds and logs the same cause.
            net::encode_hello(&own.answer_to(hello), out);
        }
    })
}

impl PendingHandshake {
    /// Returns the dialer's hello once it has been accepted.
    fn advance(
        &mut self,
        (own, peers, cluster): (&Hello, &Peers, &ClusterIdentity),
        (id, sockets): (SocketId, &Sockets),
        input: &mut BytesMut,
        out: &mut Vec<u8>,
    ) -> Result<Option<Hello>, HandshakeError> {
        let acceptor = match &mut self.acceptor {
            Some(acceptor) => acceptor,
            None => {
                let Some(hello) = net::read_hello(input)? else { return Ok(None) };
                if !sockets.speaks_for(id, hello.node) {
                    return Err(Refusal::Certificate { node: hello.node }.into());
                }
                let acceptor = Acceptor::new(cluster.clone(), hello, sockets.channel(id))?;
                validate(&hello, own, peers, out)?;
                self.acceptor.insert(acceptor)
            }
        };
        Ok(acceptor.on_bytes(input, out)?.then(|| acceptor.hello()))
    }
}

impl Handshakes {
    /// Creates an empty set.
    pub(crate) fn new(
        cluster: ClusterIdentity,
        tls: Option<Tls>,
        join_requests: Option<SyncSender<Hello>>,
    ) -> Self {
        Self {
            by_socket: BTreeMap::new(),
            cluster,
            tls,
            join_requests,
            log_limiter: LogLimiter::new(),
        }
    }

    /// Starts the handshake of an accepted connection.
    pub(crate) fn add(
        &mut self,
        id: SocketId,
        peer: SocketAddr,
        now: Instant,
        sockets: &mut Sockets,
    ) {
        match self.tls.as_ref().map(Tls::accept).transpose() {
            Ok(Some(secure)) => sockets.secure(id, Box::new(secure)),
            Ok(None) => {}
            Err(error) => {
                tracing::error!(from = %peer, %error, "failed to start TLS for an inbound peer");
                sockets.close(id, false);
            }
        }
        let until = now + HANDSHAKE_TIMEOUT;
        self.by_socket.insert(id, PendingHandshake { peer, until, acceptor: None, leaving: None });
    }

    /// Logs a rejected handshake, rate-limited per IP address and reason.
    pub(crate) fn log_refusal(
        &mut self,
        from: SocketAddr,
        reason: &dyn std::fmt::Display,
        now: Instant,
    ) {
        if self.log_limiter.allow(from.ip(), &reason.to_string(), now) {
            tracing::warn!(%from, "peer handshake rejected: {reason}");
        }
    }

    /// Processes received bytes.
    pub(crate) fn received(
        &mut self,
        id: SocketId,
        now: Instant,
        own: &Hello,
        peers: &Peers,
        versions: &NodeVersions,
        sockets: &mut Sockets,
    ) -> HandshakeEvent {
        let Some(pending) = self.by_socket.get_mut(&id) else {
            return HandshakeEvent::None;
        };
        if pending.leaving.is_some() {
            return HandshakeEvent::None;
        }
        let Some(mut input) = sockets.input(id).map(std::mem::take) else {
            return HandshakeEvent::None;
        };
        let (local, mut out) = ((own, peers, &self.cluster), Vec::new());
        let result = pending.advance(local, (id, sockets), &mut input, &mut out);
        sockets.input(id).into_iter().for_each(|place| std::mem::swap(place, &mut input));
        sockets.output(id).into_iter().for_each(|output| output.extend_from_slice(&out));
        let hello = match result {
            Ok(None) => return HandshakeEvent::None,
            Ok(Some(hello)) => hello,
            Err(error) => {
                let from = pending.peer;
                self.by_socket.remove(&id);
                sockets.close(id, !out.is_empty());
                if error.is_pending() {
                    return HandshakeEvent::None;
                }
                self.log_refusal(from, &error, now);
                return HandshakeEvent::Refused;
            }
        };
        let shard = hello.shard % own.shards;
        // A relay needs the socket without its TLS session, even on this shard.
        if hello.relay_target().is_some() || hello.shards > 0 && shard != own.shard {
            pending.leaving = Some((shard as usize, hello));
            sockets.release(id);
            return HandshakeEvent::None;
        }
        self.by_socket.remove(&id);
        let Some(mut reply) = own.reply_to_inquiry(&hello, versions) else {
            return HandshakeEvent::Ours(hello);
        };
        sockets.output(id).into_iter().for_each(|output| output.append(&mut reply));
        sockets.close(id, true);
        if let Some(requests) = self.join_requests.as_ref().filter(|_| hello.is_join_request()) {
            // The sender repeats a request that finds the queue full.
            let _ = requests.try_send(hello);
        }
        if hello.is_busy_notice() { HandshakeEvent::Busy(hello) } else { HandshakeEvent::Inquiry }
    }

    /// Returns the target shard and hello of a connection that was released from the ring.
    pub(crate) fn released(&mut self, id: SocketId) -> Option<(usize, Hello)> {
        self.by_socket.remove(&id)?.leaving
    }

    /// Removes a connection that closed during its handshake, and returns its address.
    pub(crate) fn closed(&mut self, id: SocketId) -> Option<SocketAddr> {
        self.by_socket.remove(&id).map(|pending| pending.peer)
    }

    /// Closes handshakes that have timed out, and the oldest ones above [`PENDING_MAX`].
    pub(crate) fn advance_to(&mut self, now: Instant, sockets: &mut Sockets) {
        while self.by_socket.len() > PENDING_MAX || self.next_deadline().is_some_and(|at| at <= now)
        {
            let oldest = self.by_socket.iter().min_by_key(|(_, s)| s.until).map(|(id, _)| *id);
            let Some(id) = oldest else { return };
            self.by_socket.remove(&id);
            sockets.close(id, false);
        }
    }

    /// Returns the next handshake timeout.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.by_socket.values().map(|s| s.until).min()
    }
}
