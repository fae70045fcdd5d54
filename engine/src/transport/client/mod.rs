//! Client connections, which pass input to a protocol and outcomes back to it.
//!
//! This module tracks and schedules the connections. `connection` drives one of them, and `shared`
//! holds their budgets. `slow_sender` and `throttle` detect clients that must be slowed down.

mod activity;
mod connection;
mod reservations;
mod shared;
mod slow_sender;
mod throttle;
mod worker;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use net::{ClientTls, Secure, SocketId, Sockets, TlsError};

use self::connection::{Callback, Connection};
use self::shared::Shared;
use self::worker::Worker;
use crate::api::connection_stats::ConnectionStats;
use crate::api::id_map::IdMap;
use crate::api::limits::Limits;
use crate::api::local_reader::LocalReader;
use crate::api::protocol::{ConnectionInfo, Protocol, ProtocolFactory, Ticket};
use crate::api::reply::Request;
use crate::api::request::Outcome;
use crate::api::view::NodeView;
use crate::api::waker::WakeQueue;
use crate::telemetry::metrics::ShardMetrics;

/// Shutdown does not wait for a client that has read nothing for this long.
const STALLED_AFTER: Duration = Duration::from_millis(200);
/// Maximum paused connections to resume per turn.
const UNPAUSES_PER_TURN: usize = 16;
/// Maximum connections to wake per turn, by their wakers and again by their timers.
pub(crate) const WAKES_PER_TURN: usize = 256;
/// A key that no connection has. Waking it only wakes the shard.
pub(crate) const NO_CONNECTION: u64 = 0;

/// The number of low bits in a connection ID that hold the shard index.
const SHARD_BITS: u32 = 10;

/// Splits a connection ID into its shard and key.
pub(crate) const fn split_connection_id(id: u64) -> (usize, u64) {
    ((id & ((1 << SHARD_BITS) - 1)) as usize, id >> SHARD_BITS)
}

/// The client connections of a shard. Keys are never reused.
pub(crate) struct Connections {
    /// The TLS configuration for clients, if enabled.
    tls: Option<ClientTls>,
    next: u64,
    by_key: IdMap<u64, Connection>,
    keys: IdMap<SocketId, u64>,
    worker: Option<Worker>,
    shared: Shared,
}

/// A completed request: its ticket, its size in bytes and its outcome.
pub(crate) type Done = (Ticket, usize, Outcome);

/// The parts of the host that a protocol callback needs.
pub(crate) struct ClientIo<'a> {
    pub(crate) sockets: &'a mut Sockets,
    pub(crate) view: &'a NodeView,
    /// When the turn began.
    pub(crate) now: Instant,
    /// The Unix time in microseconds.
    pub(crate) unix_micros: u64,
    /// `None` once a shutdown refuses requests.
    pub(crate) reader: Option<&'a mut dyn LocalReader>,
    /// Collects the requests that the protocol submits.
    pub(crate) requests: &'a mut Vec<Request>,
}

impl Connections {
    pub(crate) fn new(
        shard: usize,
        limits: Limits,
        metrics: Arc<ShardMetrics>,
        tls: Option<ClientTls>,
        wake_queue: Arc<dyn WakeQueue>,
        worker: Option<Box<dyn Protocol>>,
    ) -> Self {
        let shared = Shared::new(shard, limits, metrics, wake_queue);
        let worker = worker.map(|protocol| Worker::new(protocol, &shared));
        Self { tls, next: 0, by_key: IdMap::default(), keys: IdMap::default(), worker, shared }
    }

    /// The connection that a socket belongs to.
    pub(crate) fn key_of(&self, socket: SocketId) -> Option<u64> {
        self.keys.get(&socket).copied()
    }

    /// Returns the requests in flight over all connections, including delegated writes.
    pub(crate) fn outstanding(&self) -> usize {
        self.shared.outstanding + self.shared.delegated
    }

    /// Whether buffered replies are still being streamed to a client that reads them.
    pub(crate) fn is_sending_replies(&self, now: Instant) -> bool {
        let taking = now.saturating_duration_since(self.shared.sent_at) < STALLED_AFTER;
        taking && self.by_key.values().any(Connection::has_buffered_replies)
    }

    /// Returns the bytes of the unsent replies over all connections.
    pub(crate) fn output_bytes(&self) -> usize {
        self.shared.client_output_bytes()
    }

    /// Sets the bytes of unsent replies to other nodes, which count toward the same limit.
    pub(crate) fn note_forwarded_output(&mut self, bytes: usize) {
        self.shared.note_forwarded_output(bytes);
    }

    /// Discards all further input.
    pub(crate) fn stop_input(&mut self) {
        self.shared.is_stopping = true;
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.shared.is_stopping
    }

    /// Closes the connections whose commands have all been served. Returns whether all are closed.
    pub(crate) fn close_finished(&mut self, now: Instant) -> bool {
        let all = self.by_key.values_mut();
        all.fold(true, |are_closed, it| it.close_if_finished(now, &mut self.shared) & are_closed)
    }

    /// Returns the number of connections.
    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Whether clients use TLS.
    pub(crate) fn is_secure(&self) -> bool {
        self.tls.is_some()
    }

    /// Creates the TLS session of a new connection, if TLS is enabled.
    pub(crate) fn secure(&self) -> Result<Option<Secure>, TlsError> {
        self.tls.as_ref().map(ClientTls::accept).transpose()
    }

    /// Registers a connection.
    pub(crate) fn add(
        &mut self,
        socket: SocketId,
        peer: SocketAddr,
        stats: ConnectionStats,
        make: &ProtocolFactory,
    ) {
        self.next += 1;
        let (key, shard) = (self.next, self.shared.shard);
        let protocol = make(ConnectionInfo { id: key << SHARD_BITS | shard as u64, peer, shard });
        self.by_key.insert(key, Connection::new(key, socket, peer, stats.into(), protocol));
        self.keys.insert(socket, key);
    }

    /// Removes a connection that has closed with this `error`. Its later outcomes are dropped.
    pub(crate) fn remove(&mut self, key: u64, error: Option<&std::io::Error>) {
        if let Some(connection) = self.by_key.remove(&key) {
            if let Some(error) = error {
                TlsError::log_refusal("client", connection.peer.ip(), error);
            }
            self.keys.remove(&connection.socket);
            connection.release(&mut self.shared);
        }
        if self.len() < self.by_key.capacity() / 8 {
            self.by_key.shrink_to(2 * self.len());
            self.keys.shrink_to(2 * self.len());
        }
    }

    /// Closes a connection immediately and discards its unsent replies.
    pub(crate) fn disconnect(&mut self, key: u64, sockets: &mut Sockets) {
        if let Some(connection) = self.by_key.get_mut(&key) {
            connection.disconnect(sockets);
        }
    }

    /// Processes received bytes.
    pub(crate) fn received(&mut self, key: u64, io: &mut ClientIo<'_>) {
        if let Some(connection) = self.by_key.get_mut(&key) {
            connection.received(&mut self.shared, io);
        }
    }

    /// Delivers the outcomes in `done` to a connection and clears the list.
    pub(crate) fn complete(&mut self, key: u64, done: &mut Vec<Done>, io: &mut ClientIo<'_>) {
        if let Some(connection) = self.by_key.get_mut(&key) {
            connection.call(Callback::Outcomes(done), &mut self.shared, io);
        } else if let (worker::KEY, Some(worker)) = (key, &mut self.worker) {
            worker.complete(done, &mut self.shared, io);
        }
        done.clear();
    }

    /// Handles a wake-up by the connection's waker.
    pub(crate) fn wake(&mut self, key: u64, io: &mut ClientIo<'_>) {
        if let Some(connection) = self.by_key.get_mut(&key).filter(|c| c.take_wakeup()) {
            connection.call(Callback::Wake, &mut self.shared, io);
        } else if let (worker::KEY, Some(worker)) = (key, &mut self.worker) {
            worker.poll(&mut self.shared, io);
        }
    }

    /// Handles a completed send with `left` bytes remaining, which may unblock the connection.
    pub(crate) fn sent(&mut self, key: u64, left: usize, now: Instant) {
        if let Some(connection) = self.by_key.get_mut(&key) {
            connection.sent(left, now, &mut self.shared);
        }
    }

    /// Feeds the connections that have capacity again or whose pause has ended, and wakes those
    /// whose timer has expired.
    pub(crate) fn resume(&mut self, io: &mut ClientIo<'_>) {
        let shared = &mut self.shared;
        if let Some(worker) = self.worker.as_mut().filter(|it| it.timer().is_some()) {
            worker.poll(shared, io);
        }
        for _ in 0..WAKES_PER_TURN {
            let Some(&(_, key)) = shared.timers.first().filter(|(at, _)| *at <= io.now) else {
                break;
            };
            if let Some(connection) = self.by_key.get_mut(&key) {
                connection.set_timer(None, shared);
                connection.call(Callback::Wake, shared, io);
            }
        }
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
        if shared.reservations.has_waiters() {
            self.grant_reservations(io);
        }
        let shared = &mut self.shared;
        // Round-robin: a connection that still has input afterwards rejoins the end of the queue.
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

    /// Feeds the next connection that gets memory. If none does, evicts a client that has stalled.
    #[cold]
    fn grant_reservations(&mut self, io: &mut ClientIo<'_>) {
        let shared = &mut self.shared;
        shared.reservations.trim(io.now);
        let ready = shared.reservations.next_ready();
        if let Some(connection) = ready.and_then(|key| self.by_key.get_mut(&key)) {
            return connection.feed(shared, io);
        }
        let stalled = shared.reservations.next_stall().filter(|(at, _)| *at <= io.now);
        if let Some(connection) = stalled.and_then(|(_, key)| self.by_key.get_mut(&key)) {
            connection.evict_stalled(shared, io.sockets);
        }
    }

    /// Whether a connection is ready to be fed again.
    pub(crate) fn has_resumable(&self) -> bool {
        let shared = &self.shared;
        !shared.resume.is_empty()
            || !shared.waiting.is_empty() && shared.has_room()
            || shared.reservations.next_ready().is_some()
    }

    /// Returns the time at which the next pause ends or timer expires.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let Shared { paused, timers, reservations, .. } = &self.shared;
        let worker = self.worker.as_ref().and_then(Worker::timer);
        if paused.is_empty() && timers.is_empty() && !reservations.has_waiters() {
            return worker;
        }
        let (stall, trim) = (reservations.next_stall(), reservations.next_trim());
        let deadlines = [paused.first(), timers.first(), stall.as_ref()];
        deadlines.into_iter().flatten().map(|(at, _)| *at).chain(worker).chain(trim).min()
    }
}
