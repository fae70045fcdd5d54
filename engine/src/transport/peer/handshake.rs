//! Connections to the peer port that have not yet said who they are.
//!
//! They may send one hello within five seconds and nothing else. Then they are a lane of this
//! shard, or are handed to the shard that the hello names, or are refused.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use net::{HANDSHAKE_TIMEOUT, Hello, Peers, Refusal, SocketId, Sockets, Tls};

use crate::telemetry::log_limiter::LogLimiter;

/// How many may be unknown at a time; more are closed at once.
const PENDING_MAX: usize = 256;

struct PendingHandshake {
    peer: SocketAddr,
    until: Instant,
    /// Set when the connection is on its way to another shard.
    leaving: Option<(usize, Hello)>,
}

/// The connections that have not yet said who they are.
pub(crate) struct Handshakes {
    by_socket: BTreeMap<SocketId, PendingHandshake>,
    tls: Option<Tls>,
    log_limiter: LogLimiter<IpAddr>,
}

/// What became of a stranger's bytes.
pub(crate) enum HandshakeEvent {
    /// Nothing yet, or it is on its way to another shard.
    None,
    /// It was refused and its connection is being closed.
    Refused,
    /// It is a lane of this shard.
    Ours(Hello),
}

impl Handshakes {
    /// Nobody yet.
    pub(crate) fn new(tls: Option<Tls>) -> Self {
        Self { by_socket: BTreeMap::new(), tls, log_limiter: LogLimiter::new() }
    }

    /// A connection was accepted.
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
                tracing::error!(from = %peer, %error, "a connection cannot be accepted");
                sockets.close(id, false);
            }
        }
        self.by_socket
            .insert(id, PendingHandshake { peer, until: now + HANDSHAKE_TIMEOUT, leaving: None });
    }

    /// Says what was wrong with a stranger, once of those from the same place.
    pub(crate) fn log_refusal(
        &mut self,
        from: SocketAddr,
        what: &dyn std::fmt::Display,
        now: Instant,
    ) {
        if self.log_limiter.allow(from.ip(), &what.to_string(), now) {
            tracing::warn!(%from, "a stranger is refused: {what}");
        }
    }

    /// Bytes came in.
    pub(crate) fn received(
        &mut self,
        id: SocketId,
        now: Instant,
        own: &Hello,
        peers: &Peers,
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
            Ok(Some(hello)) => net::validate(&hello, own, peers).map(|()| hello),
            Err(refusal) => Err(refusal),
        };
        match hello {
            Ok(hello) if hello.shard == own.shard => {
                self.by_socket.remove(&id);
                HandshakeEvent::Ours(hello)
            }
            Ok(hello) => {
                pending.leaving = Some((hello.shard as usize, hello));
                sockets.release(id);
                HandshakeEvent::None
            }
            Err(refusal) => {
                let from = pending.peer;
                self.by_socket.remove(&id);
                sockets.close(id, false);
                self.log_refusal(from, &refusal, now);
                HandshakeEvent::Refused
            }
        }
    }

    /// A connection left the ring; to which shard it goes, with its hello.
    pub(crate) fn released(&mut self, id: SocketId) -> Option<(usize, Hello)> {
        self.by_socket.remove(&id)?.leaving
    }

    /// A connection ended before it had said who it is: where it came from.
    pub(crate) fn closed(&mut self, id: SocketId) -> Option<SocketAddr> {
        self.by_socket.remove(&id).map(|pending| pending.peer)
    }

    /// Closes those that took too long, and the oldest where there are too many.
    pub(crate) fn advance_to(&mut self, now: Instant, sockets: &mut Sockets) {
        while self.by_socket.len() > PENDING_MAX || self.next_deadline().is_some_and(|at| at <= now)
        {
            let oldest = self.by_socket.iter().min_by_key(|(_, s)| s.until).map(|(id, _)| *id);
            let Some(id) = oldest else { return };
            self.by_socket.remove(&id);
            sockets.close(id, false);
        }
    }

    /// When the next one has taken too long.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.by_socket.values().map(|s| s.until).min()
    }
}
