//! Inbound connections on the peer port that have not completed the handshake.
//!
//! Each must send one hello, and nothing else, within five seconds. It then becomes a peer
//! connection of this shard, moves to the shard that the hello names, or is rejected. A hello
//! with zero shards is an inquiry or a busy notice, which only gets a reply, or a relay request.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use net::{HANDSHAKE_TIMEOUT, Hello, NodeVersions, Peers, Refusal, SocketId, Sockets, Tls};

use crate::telemetry::log_limiter::LogLimiter;

/// Maximum pending handshakes. Above it, the oldest are closed.
const PENDING_MAX: usize = 256;

struct PendingHandshake {
    peer: SocketAddr,
    until: Instant,
    /// Set while the connection is moving to another shard.
    leaving: Option<(usize, Hello)>,
}

/// The pending inbound handshakes.
pub(crate) struct Handshakes {
    by_socket: BTreeMap<SocketId, PendingHandshake>,
    tls: Option<Tls>,
    log_limiter: LogLimiter<IpAddr>,
}

/// The result of processing handshake input.
pub(crate) enum HandshakeEvent {
    /// The hello is incomplete or an inquiry, or the connection is moving to another shard.
    None,
    /// The connection was rejected and is being closed.
    Refused,
    /// The hello is a busy notice from this cluster.
    Busy(Hello),
    /// The connection belongs to this shard.
    Ours(Hello),
}

/// Whether the acceptor sends its hello before it closes the connection.
fn is_explained(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::ShardCount { .. })
}

impl Handshakes {
    /// Creates an empty set.
    pub(crate) fn new(tls: Option<Tls>) -> Self {
        Self { by_socket: BTreeMap::new(), tls, log_limiter: LogLimiter::new() }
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
        self.by_socket
            .insert(id, PendingHandshake { peer, until: now + HANDSHAKE_TIMEOUT, leaving: None });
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
        let Some(input) = sockets.input(id) else {
            return HandshakeEvent::None;
        };
        let hello = match net::read_hello(input) {
            Ok(None) => return HandshakeEvent::None,
            Ok(Some(hello)) if !sockets.speaks_for(id, hello.node) => {
                Err(Refusal::Certificate { node: hello.node })
            }
            Ok(Some(hello)) if hello.relay_target().is_some() => {
                net::relay::validate(&hello, own, peers).map(|()| hello)
            }
            Ok(Some(hello)) => {
                if let Some(mut reply) = own.reply_to_inquiry(&hello, versions) {
                    self.by_socket.remove(&id);
                    sockets.output(id).into_iter().for_each(|out| out.append(&mut reply));
                    sockets.close(id, true);
                    return match hello.is_busy_notice() {
                        true => HandshakeEvent::Busy(hello),
                        false => HandshakeEvent::None,
                    };
                }
                net::validate(&hello, own, peers).map(|()| hello).inspect_err(|refusal| {
                    // With the reply, the dialer finds and logs the same cause.
                    let output = sockets.output(id).filter(|_| is_explained(refusal));
                    output
                        .into_iter()
                        .for_each(|out| net::encode_hello(&own.answer_to(&hello), out));
                })
            }
            Err(refusal) => Err(refusal),
        };
        match hello {
            // A relay needs the socket without its TLS session, even on this shard.
            Ok(hello)
                if hello.shard % own.shards == own.shard && hello.relay_target().is_none() =>
            {
                self.by_socket.remove(&id);
                HandshakeEvent::Ours(hello)
            }
            Ok(hello) => {
                pending.leaving = Some(((hello.shard % own.shards) as usize, hello));
                sockets.release(id);
                HandshakeEvent::None
            }
            Err(refusal) => {
                let from = pending.peer;
                self.by_socket.remove(&id);
                sockets.close(id, is_explained(&refusal));
                self.log_refusal(from, &refusal, now);
                HandshakeEvent::Refused
            }
        }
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
