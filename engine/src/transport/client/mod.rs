//! Client connections: bytes to the protocol, requests from it, outcomes back to it.
//!
//! Here is who they are and whose turn it is; `call` is one turn of one of them, `shared` what they
//! share. `slow_sender` and `throttled` find those that are put off for the sake of the others.

mod activity;
mod connection;
mod shared;
mod slow_sender;
mod throttle;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use net::{ClientTls, Secure, SocketId, Sockets, TlsError};

use self::connection::Connection;
use self::shared::Shared;
use crate::api::limits::Limits;
use crate::api::protocol::{ConnectionInfo, ProtocolFactory, Ticket};
use crate::api::reply::Request;
use crate::api::request::Outcome;
use crate::api::view::NodeView;
use crate::telemetry::metrics::ShardMetrics;

/// A client that has taken nothing for so long is not waited for when the node ends.
const STALLED_AFTER: Duration = Duration::from_millis(200);
/// Connections that were put off and are listened to again in one turn.
const UNPAUSES_PER_TURN: usize = 16;

/// The low bits of a connection's number are its shard's.
const SHARD_BITS: u32 = 10;

/// The shard of a connection, and its key there.
pub(crate) const fn split_connection_id(id: u64) -> (usize, u64) {
    ((id & ((1 << SHARD_BITS) - 1)) as usize, id >> SHARD_BITS)
}

/// The client connections of one shard, by a key that is never used again.
pub(crate) struct Connections {
    /// What clients speak TLS with, if they do.
    tls: Option<ClientTls>,
    next: u64,
    by_key: BTreeMap<u64, Connection>,
    keys: BTreeMap<SocketId, u64>,
    shared: Shared,
}

/// The outcome of a request: its ticket, its size in bytes, and what came of it.
pub(crate) type Done = (Ticket, usize, Outcome);

/// What a protocol call needs of the shard around it.
pub(crate) struct ClientIo<'a> {
    pub(crate) sockets: &'a mut Sockets,
    pub(crate) view: &'a NodeView,
    /// When the turn began.
    pub(crate) now: Instant,
    /// The wall clock in microseconds since 1970.
    pub(crate) unix_micros: u64,
    /// Where the requests go that the protocol submits.
    pub(crate) requests: &'a mut Vec<Request>,
}

impl Connections {
    pub(crate) fn new(
        shard: usize,
        limits: Limits,
        metrics: Arc<ShardMetrics>,
        tls: Option<ClientTls>,
    ) -> Self {
        let shared = Shared::new(shard, limits, metrics);
        Self { tls, next: 0, by_key: BTreeMap::new(), keys: BTreeMap::new(), shared }
    }

    /// The connection that a socket belongs to.
    pub(crate) fn key_of(&self, socket: SocketId) -> Option<u64> {
        self.keys.get(&socket).copied()
    }

    /// Requests under way of all connections.
    pub(crate) fn outstanding(&self) -> usize {
        self.shared.outstanding
    }

    /// Whether a protocol keeps answers whose client takes them.
    pub(crate) fn is_sending_replies(&self, now: Instant) -> bool {
        let taking = now.saturating_duration_since(self.shared.sent_at) < STALLED_AFTER;
        taking && self.by_key.values().any(Connection::has_buffered_replies)
    }

    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Whether clients speak TLS.
    pub(crate) fn is_secure(&self) -> bool {
        self.tls.is_some()
    }

    /// What secures a new connection, if clients speak TLS.
    pub(crate) fn secure(&self) -> Result<Option<Secure>, TlsError> {
        self.tls.as_ref().map(ClientTls::accept).transpose()
    }

    /// Takes in a connection.
    pub(crate) fn add(&mut self, socket: SocketId, peer: SocketAddr, make: &ProtocolFactory) {
        self.next += 1;
        let (key, shard) = (self.next, self.shared.shard);
        let protocol = make(ConnectionInfo { id: key << SHARD_BITS | shard as u64, peer, shard });
        self.by_key.insert(key, Connection::new(key, socket, peer, protocol));
        self.keys.insert(socket, key);
    }

    /// The connection is gone. Outcomes that still come for it are dropped.
    pub(crate) fn remove(&mut self, key: u64) {
        if let Some(connection) = self.by_key.remove(&key) {
            self.keys.remove(&connection.socket);
            connection.release(&mut self.shared);
        }
    }

    /// Ends a connection at once; answers that it has not taken are lost.
    pub(crate) fn disconnect(&mut self, key: u64, sockets: &mut Sockets) {
        if let Some(connection) = self.by_key.get_mut(&key) {
            connection.disconnect(sockets);
        }
    }

    /// Bytes came in.
    pub(crate) fn received(&mut self, key: u64, io: &mut ClientIo<'_>) {
        if let Some(connection) = self.by_key.get_mut(&key) {
            connection.received(&mut self.shared, io);
        }
    }

    /// Requests of a connection have their outcomes. Takes them out of the list.
    pub(crate) fn complete(&mut self, key: u64, done: &mut Vec<Done>, io: &mut ClientIo<'_>) {
        if let Some(connection) = self.by_key.get_mut(&key) {
            connection.call(done, &mut self.shared, io);
        }
        done.clear();
    }

    /// Output was sent, and so much is left: a connection that waits for room may go on.
    pub(crate) fn sent(&mut self, key: u64, left: usize, now: Instant) {
        if let Some(connection) = self.by_key.get_mut(&key) {
            connection.sent(left, now, &mut self.shared);
        }
    }

    /// Feeds the connections that have room again, or whose time has come.
    pub(crate) fn resume(&mut self, io: &mut ClientIo<'_>) {
        let shared = &mut self.shared;
        for _ in 0..UNPAUSES_PER_TURN {
            let Some(key) = shared.take_due(io.now) else { break };
            if let Some(connection) = self.by_key.get_mut(&key) {
                connection.unpause(shared, io.sockets);
            }
        }
        for _ in 0..shared.resume.len() {
            let Some(key) = shared.resume.pop_front() else { break };
            if let Some(connection) = self.by_key.get_mut(&key) {
                connection.resuming = false;
                connection.feed(shared, io);
            }
        }
        // Everybody who waited gets a turn before anybody gets two: who is not done by then goes to
        // the end of the queue.
        for _ in 0..shared.waiting.len() {
            if !shared.has_room() {
                return;
            }
            let Some(key) = shared.waiting.pop_front() else { return };
            if let Some(connection) = self.by_key.get_mut(&key) {
                connection.waiting = false;
                shared.serving = true;
                connection.feed(shared, io);
                shared.serving = false;
            }
        }
    }

    /// Whether a connection waits to be fed again and may be.
    pub(crate) fn has_resumable(&self) -> bool {
        let shared = &self.shared;
        !shared.resume.is_empty() || !shared.waiting.is_empty() && shared.has_room()
    }

    /// When a connection that was put off is to be listened to again.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.shared.paused.first().map(|(until, _)| *until)
    }
}
