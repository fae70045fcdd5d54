//! Client connections: bytes to the protocol, requests from it, outcomes back to it.
//!
//! Here is who they are and whose turn it is; `call` is one turn of one of them, `common` what they
//! share. `crumbs` and `floods` find those that are put off for the sake of the others.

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
use self::shared::Common;
use crate::api::limits::Limits;
use crate::api::protocol::{ConnectionInfo, ProtocolFactory, Ticket};
use crate::api::reply::Request;
use crate::api::request::Outcome;
use crate::api::view::NodeView;
use crate::telemetry::metrics::ShardMetrics;

/// A client that has taken nothing for so long is not waited for when the node ends.
const TAKING: Duration = Duration::from_millis(200);
/// Connections that were put off and are listened to again in one turn.
const HEARD_PER_TURN: usize = 16;

/// The low bits of a connection's number are its shard's.
const SHARD_BITS: u32 = 10;

/// The shard of a connection, and its key there.
pub(crate) const fn place_of(id: u64) -> (usize, u64) {
    ((id & ((1 << SHARD_BITS) - 1)) as usize, id >> SHARD_BITS)
}

/// The client connections of one shard, by a key that is never used again.
pub(crate) struct Connections {
    /// What clients speak TLS with, if they do.
    tls: Option<ClientTls>,
    next: u64,
    by_key: BTreeMap<u64, Connection>,
    keys: BTreeMap<SocketId, u64>,
    common: Common,
}

/// The outcome of a request: its ticket, its size in bytes, and what came of it.
pub(crate) type Done = (Ticket, usize, Outcome);

/// What a protocol call needs of the shard around it.
pub(crate) struct Surroundings<'a> {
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
        let common = Common::new(shard, limits, metrics);
        Self { tls, next: 0, by_key: BTreeMap::new(), keys: BTreeMap::new(), common }
    }

    /// The connection that a socket belongs to.
    pub(crate) fn key_of(&self, socket: SocketId) -> Option<u64> {
        self.keys.get(&socket).copied()
    }

    /// Requests under way of all connections.
    pub(crate) fn outstanding(&self) -> usize {
        self.common.outstanding
    }

    /// Whether a protocol keeps answers whose client takes them.
    pub(crate) fn is_telling(&self, now: Instant) -> bool {
        let taking = now.saturating_duration_since(self.common.taken_at) < TAKING;
        taking && self.by_key.values().any(Connection::keeps_answers)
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
        let (key, shard) = (self.next, self.common.shard);
        let protocol = make(ConnectionInfo { id: key << SHARD_BITS | shard as u64, peer, shard });
        self.by_key.insert(key, Connection::new(key, socket, peer, protocol));
        self.keys.insert(socket, key);
    }

    /// The connection is gone. Outcomes that still come for it are dropped.
    pub(crate) fn remove(&mut self, key: u64) {
        if let Some(connection) = self.by_key.remove(&key) {
            self.keys.remove(&connection.socket);
            connection.leave(&mut self.common);
        }
    }

    /// Ends a connection at once; answers that it has not taken are lost.
    pub(crate) fn cut_off(&mut self, key: u64, sockets: &mut Sockets) {
        if let Some(connection) = self.by_key.get_mut(&key) {
            connection.cut_off(sockets);
        }
    }

    /// Bytes came in.
    pub(crate) fn received(&mut self, key: u64, around: &mut Surroundings<'_>) {
        if let Some(connection) = self.by_key.get_mut(&key) {
            connection.received(&mut self.common, around);
        }
    }

    /// Requests of a connection have their outcomes. Takes them out of the list.
    pub(crate) fn complete(
        &mut self,
        key: u64,
        done: &mut Vec<Done>,
        around: &mut Surroundings<'_>,
    ) {
        if let Some(connection) = self.by_key.get_mut(&key) {
            connection.call(done, &mut self.common, around);
        }
        done.clear();
    }

    /// Output was sent, and so much is left: a connection that waits for room may go on.
    pub(crate) fn sent(&mut self, key: u64, left: usize, now: Instant) {
        if let Some(connection) = self.by_key.get_mut(&key) {
            connection.sent(left, now, &mut self.common);
        }
    }

    /// Feeds the connections that have room again, or whose time has come.
    pub(crate) fn resume(&mut self, around: &mut Surroundings<'_>) {
        let common = &mut self.common;
        for _ in 0..HEARD_PER_TURN {
            let Some(key) = common.take_due(around.now) else { break };
            if let Some(connection) = self.by_key.get_mut(&key) {
                connection.listen_again(common, around.sockets);
            }
        }
        for _ in 0..common.resume.len() {
            let Some(key) = common.resume.pop_front() else { break };
            if let Some(connection) = self.by_key.get_mut(&key) {
                connection.resuming = false;
                connection.feed(common, around);
            }
        }
        // Everybody who waited gets a turn before anybody gets two: who is not done by then goes to
        // the end of the queue.
        for _ in 0..common.waiting.len() {
            if !common.has_room() {
                return;
            }
            let Some(key) = common.waiting.pop_front() else { return };
            if let Some(connection) = self.by_key.get_mut(&key) {
                connection.waiting = false;
                common.serving = true;
                connection.feed(common, around);
                common.serving = false;
            }
        }
    }

    /// Whether a connection waits to be fed again and may be.
    pub(crate) fn has_resumable(&self) -> bool {
        let common = &self.common;
        !common.resume.is_empty() || !common.waiting.is_empty() && common.has_room()
    }

    /// When a connection that was put off is to be listened to again.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.common.put_off.first().map(|(until, _)| *until)
    }
}
