//! The host of a shard: its ring, log, sockets, lanes and clients, and the loop that turns them.
//!
//! One turn, in order: reap completions, release what became durable, take in frames, parcels and
//! clients, move time on, turn the shard, then log before sends, and one entry into the kernel.

pub(crate) mod sharing;
pub(crate) mod time;

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use net::{SocketEvent, SocketId, SocketLimits, Sockets};

use crate::catchup::{CatchUp, Wanted};
use crate::connections::{Connections, Done, Surroundings};
use crate::handle::ShardHandle;
use crate::lanes::Lanes;
use crate::log::ShardLog;
use crate::mesh::{Caller, Inlet, Mesh, Parcel, Request};
use crate::metrics::ShardMetrics;
use crate::outlet::{HostOutlet, Outgoing};
use crate::protocol::ProtocolFactory;
use crate::request::{Outcome, RequestError};
use crate::ring::{Completion, Ring, TAG_NET, TAG_WAL};
use crate::shard::{Outlet, Shard};
use crate::snapshots::SnapshotTable;
use crate::snapshots::transfers::Transfers;
use crate::snapshots::worker::Worker;
use crate::storage::GroupLog;
use crate::strangers::Strangers;
use crate::timings::Timings;
use crate::view::NodeView;

/// Parcels taken per turn, so that a busy mesh does not starve the rest.
const PARCELS_PER_TURN: usize = 1024;
/// Rounds of outcomes that cause requests that cause outcomes, per turn.
const ROUNDS_PER_TURN: usize = 4;
/// How long requests under way may take to finish at shutdown.
pub(crate) const DRAIN_WAIT: Duration = Duration::from_millis(500);

/// Everything a shard's thread owns.
pub(crate) struct Host {
    pub(crate) index: usize,
    pub(crate) shard: Shard<GroupLog>,
    pub(crate) ring: Ring,
    pub(crate) wal: ShardLog,
    pub(crate) sockets: Sockets,
    pub(crate) lanes: Lanes,
    pub(crate) strangers: Strangers,
    pub(crate) worker: Worker,
    pub(crate) transfers: Transfers,
    pub(crate) catchup: CatchUp,
    pub(crate) snapshots: SnapshotTable,
    pub(crate) connections: Connections,
    pub(crate) protocol: Option<Arc<ProtocolFactory>>,
    pub(crate) handle: ShardHandle,
    pub(crate) mesh: Mesh,
    pub(crate) inlet: Inlet,
    pub(crate) view: Arc<NodeView>,
    pub(crate) metrics: Arc<ShardMetrics>,
    pub(crate) tick: Duration,
    /// How long a leader serves reads without asking again; 0 for never.
    pub(crate) lease_ticks: u64,
    pub(crate) connections_max: usize,
    /// What a client is told that is one too many.
    pub(crate) farewell: &'static [u8],
    /// None if the shard is pinned.
    pub(crate) sharing: Option<sharing::Sharing>,
    pub(crate) work: Work,
}

/// The lists and clocks of the loop, kept between turns.
pub(crate) struct Work {
    pub(crate) completions: Vec<Completion>,
    pub(crate) events: Vec<SocketEvent>,
    pub(crate) requests: Vec<Request>,
    pub(crate) outcomes: Vec<(Caller, Outcome)>,
    done: Vec<Done>,
    pub(crate) outgoing: Vec<Outgoing>,
    pub(crate) ticked: Instant,
    slept: time::Slept,
    /// When the turn began.
    pub(crate) now: Instant,
    /// The wall clock in microseconds since 1970, read once per turn.
    pub(crate) unix_micros: u64,
    /// Clients that were accepted and are not taken in yet.
    pub(crate) arrived: VecDeque<(OwnedFd, SocketAddr)>,
    pub(crate) next_client_shard: usize,
    /// Until when leaders may be handed over before the node ends.
    pub(crate) leaving: Option<Instant>,
    /// There was something to hand over.
    pub(crate) hands_over: bool,
    /// When clients know where to go.
    pub(crate) free_at: Option<Instant>,
    /// Nothing is left to hand over.
    pub(crate) rid: bool,
    /// Until when requests under way may finish.
    pub(crate) draining: Option<Instant>,
    pub(crate) drained: bool,
    pub(crate) client_listener: Option<SocketId>,
    /// When the senders of snapshots that are being restored hear of them again.
    pub(crate) remind_at: Option<Instant>,
    pub(crate) timings: Timings,
}

impl Work {
    pub(crate) fn new(shards: usize) -> Self {
        Self {
            completions: Vec::new(),
            events: Vec::new(),
            requests: Vec::new(),
            outcomes: Vec::new(),
            done: Vec::new(),
            outgoing: (0..shards).map(|_| Outgoing::default()).collect(),
            ticked: Instant::now(),
            slept: time::Slept::new(),
            now: Instant::now(),
            unix_micros: time::unix_micros(),
            arrived: VecDeque::new(),
            next_client_shard: 0,
            leaving: None,
            hands_over: false,
            free_at: None,
            rid: false,
            draining: None,
            drained: false,
            client_listener: None,
            remind_at: None,
            timings: Timings::new(Instant::now()),
        }
    }
}

impl Host {
    /// The sockets of a shard.
    pub(crate) fn sockets(ring: &Ring) -> io::Result<Sockets> {
        Sockets::new(TAG_NET, SocketLimits::default(), &ring.submitter())
    }

    /// Accepts peers and clients here: shard 0 does for all, unless clients come to each.
    pub(crate) fn listen(&mut self, peers: Option<TcpListener>, clients: Option<TcpListener>) {
        peers.map(|peers| self.sockets.listen(peers));
        self.work.client_listener = clients.map(|clients| self.sockets.listen(clients));
    }

    /// Turns until shut down.
    pub(crate) fn run(&mut self) {
        self.work.ticked = Instant::now();
        self.shard.campaign_where_preferred(|node| node == self.view.node());
        loop {
            let now = Instant::now();
            let busy = self.turn(now);
            if self.is_over(now) {
                break;
            }
            self.give_way(now);
            let wait = if busy { Some(Duration::ZERO) } else { self.time_to_sleep(now) };
            let asleep = wait != Some(Duration::ZERO) && self.inlet.prepare_sleep();
            let wait = if asleep { wait } else { Some(Duration::ZERO) };
            if let Err(error) = self.ring.enter(wait) {
                tracing::error!(%error, "the ring of this shard has failed");
                break;
            }
            if asleep {
                self.inlet.woke();
            }
        }
        self.close();
    }

    /// Whether the loop ended because it was asked to.
    pub(crate) fn was_shut_down(&self) -> bool {
        self.work.draining.is_some()
    }

    /// One turn. True if there is more to do at once.
    fn turn(&mut self, now: Instant) -> bool {
        self.work.unix_micros = time::unix_micros();
        self.work.now = now;
        self.reap(now);
        let mut busy = self.take_arrived() | self.take_parcels(now);
        // Read after what came in was: a lease must not serve who asked when it was over.
        self.move_time(Instant::now());
        self.with_connections(Connections::resume);
        let mut more = false;
        for _ in 0..ROUNDS_PER_TURN {
            more = self.turn_shard();
            if self.work.outcomes.is_empty() && self.work.requests.is_empty() {
                break;
            }
            self.deliver();
        }
        busy |= more || !self.work.outcomes.is_empty() || !self.work.requests.is_empty();
        busy |= self.connections.has_resumable() || self.handle.has_requests();
        self.spread_nodes();
        busy |= self.move_snapshots(now);
        self.lanes.flush(now, &mut self.sockets, &self.metrics);
        busy |= self.flush_mesh();
        self.work.timings.submitting(now, &self.metrics.stages);
        busy |= self.submit(now);
        while let Some(group) = self.wal.take_should_compact() {
            self.metrics.wal_compactions.add(1);
            self.shard.want_snapshot(group);
            busy = true;
        }
        self.count();
        busy | self.ring.is_full() | self.sockets.has_starved()
    }

    /// Submits what is due: the log before the sends. True if the log has written already.
    fn submit(&mut self, now: Instant) -> bool {
        let log_bytes = self.metrics.wal_payload_bytes.read();
        let wal = &mut self.wal;
        self.catchup.go_on(now, log_bytes, |Wanted { group, from, to }, bytes| {
            wal.fetch(group, from, to, bytes);
        });
        let written = self.wal.write();
        let (wal, sockets) = (&mut self.wal, &mut self.sockets);
        self.ring.fill(|sq| {
            wal.submit(now, sq);
            sockets.submit(sq);
        });
        written
    }

    fn digest_completions(&mut self) {
        let mut completions = std::mem::take(&mut self.work.completions);
        self.ring.reap(&mut completions);
        for done in completions.drain(..) {
            match done.tag() {
                TAG_WAL => self.wal.complete(done.user_data, done.result),
                TAG_NET => self.sockets.complete(
                    done.user_data,
                    done.result,
                    done.flags,
                    &mut self.work.events,
                ),
                _ => {}
            }
        }
        self.work.completions = completions;
    }

    fn reap(&mut self, now: Instant) {
        self.digest_completions();
        let durable = self.wal.durable().0;
        self.work.timings.durable(durable, now, &self.metrics.stages);
        self.shard.durable(durable);
        while let Some(group) = self.wal.take_fetched() {
            self.metrics.wal_fetches.add(1);
            self.catchup.read(group, now);
            self.shard.fetched(group);
        }
        if let Some(error) = self.wal.poisoned().filter(|_| !self.shard.failed) {
            tracing::error!(%error, "a write to the log failed; it is never tried again");
            self.with_shard(|shard, io| shard.fail(io));
        }
        let mut events = std::mem::take(&mut self.work.events);
        for event in events.drain(..) {
            self.socket_event(event, now);
        }
        self.work.events = events;
    }

    /// Lets `act` work with the shard and the outlet of this host.
    pub(crate) fn with_shard<R>(
        &mut self,
        act: impl FnOnce(&mut Shard<GroupLog>, &mut HostOutlet<'_>) -> R,
    ) -> R {
        let mut io = HostOutlet {
            index: self.index,
            wal: &mut self.wal,
            lanes: &mut self.lanes,
            outcomes: &mut self.work.outcomes,
            outgoing: &mut self.work.outgoing,
            metrics: &self.metrics,
            worker: &self.worker,
            transfers: &mut self.transfers,
            catchup: &mut self.catchup,
            snapshots: &self.snapshots,
            now: self.work.now,
            begun: self.work.timings.begun,
            appended: &mut self.work.timings.appended,
        };
        act(&mut self.shard, &mut io)
    }

    /// Lets `act` work with the client connections and what they need of this host.
    pub(crate) fn with_connections(
        &mut self,
        act: impl FnOnce(&mut Connections, &mut Surroundings<'_>),
    ) {
        let mut around = Surroundings {
            sockets: &mut self.sockets,
            view: &self.view,
            now: self.work.now,
            unix_micros: self.work.unix_micros,
            requests: &mut self.work.requests,
        };
        act(&mut self.connections, &mut around);
    }

    fn turn_shard(&mut self) -> bool {
        let mut requests = std::mem::take(&mut self.work.requests);
        requests.append(&mut self.handle.take_requests());
        for request in requests.drain(..) {
            self.dispatch(request);
        }
        self.work.requests = requests;
        self.with_shard(|shard, io| shard.turn(io))
    }

    /// Brings a request to the shard that owns its group.
    fn dispatch(&mut self, request: Request) {
        let owner = self.view.shard_of(request.group);
        if self.work.draining.is_some() {
            // Who leads the group by now can do what this node will not.
            let leader = self
                .view
                .leader(request.group)
                .filter(|leader| *leader != self.view.node() && self.view.is_connected(*leader));
            let error =
                leader.map_or(RequestError::Stopped, |leader| RequestError::NotLeader { leader });
            self.with_shard(|_, io| io.reply(request.reply_to, Err(error)));
        } else if owner == self.index {
            self.with_shard(|shard, io| shard.request(request, io));
        } else {
            self.metrics.mesh_requests.add(1);
            self.work.outgoing[owner].requests.push(request);
        }
    }

    /// Hands outcomes to the callers that live here. They may make new requests.
    fn deliver(&mut self) {
        let mut outcomes = std::mem::take(&mut self.work.outcomes);
        if !outcomes.is_empty() {
            self.work.timings.answering();
        }
        let mut done = std::mem::take(&mut self.work.done);
        let mut rest = outcomes.drain(..).peekable();
        while let Some((caller, outcome)) = rest.next() {
            match caller {
                Caller::Connection { key, ticket, bytes, .. } => {
                    done.push((ticket, bytes as usize, outcome));
                    // Those of one connection mostly come together, and are handed over together.
                    let next = rest.peek().map(|(caller, _)| caller);
                    if !matches!(next, Some(Caller::Connection { key: next, .. }) if *next == key) {
                        self.with_connections(|c, around| c.complete(key, &mut done, around));
                    }
                }
                Caller::Handle { key, .. } => self.handle.complete(key, outcome),
            }
        }
        drop(rest);
        self.work.outcomes = outcomes;
        self.work.done = done;
    }

    fn take_parcels(&mut self, now: Instant) -> bool {
        for _ in 0..PARCELS_PER_TURN {
            let Some(parcel) = self.inlet.take() else {
                return false;
            };
            match parcel {
                Parcel::Requests(mut requests, since) => {
                    self.metrics.stages.queue.record(now.saturating_duration_since(since));
                    self.work.requests.append(&mut requests);
                }
                Parcel::Request(request, since) => {
                    self.metrics.stages.queue.record(now.saturating_duration_since(since));
                    self.work.requests.push(request);
                }
                Parcel::Replies(mut replies) => self.work.outcomes.append(&mut replies),
                Parcel::Lane { fd, hello, input, secure } => {
                    let socket = self.sockets.adopt(fd);
                    if let Some(secure) = secure {
                        self.sockets.secure(socket, secure);
                    }
                    self.adopt_lane(socket, &hello, &input);
                }
                Parcel::Connection { fd, peer } => self.adopt_client(fd, peer),
                Parcel::Disconnect(key) => self.connections.cut_off(key, &mut self.sockets),
                Parcel::Snapshot(news) => self.snapshot_news(*news),
                Parcel::Nodes(nodes) => self.take_nodes(&nodes),
                Parcel::Task(task) => (task.0)(&self.handle),
                Parcel::Shutdown => self.leave(now),
            }
        }
        true
    }

    fn count(&self) {
        let stats = self.wal.stats();
        let m = &self.metrics;
        m.wal_writes.set(stats.writes);
        m.wal_bytes.set(stats.bytes);
        m.wal_payload_bytes.set(stats.payload_bytes);
        m.wal_entries.set(stats.entries);
        m.wal_flushes.set(stats.flushes);
        m.wal_micros.set(stats.durable.micros);
        m.wal_micros_max.set(stats.durable.micros_max);
        m.wal_segments.set(stats.segments - stats.freed);
        m.wal_spares.set(stats.spares);
        m.wal_live_entries.set(stats.live_entries);
        m.wal_live_bytes.set(stats.live_bytes);
        m.wal_spare_misses.set(stats.spare_misses);
        m.wal_full.set(stats.full);
        m.wal_refused.set(stats.refused);
        m.wal_purges.set(stats.purges);
        m.wal_checkpoints.set(stats.checkpoints);
        m.wal_freed.set(stats.freed);
        m.wal_relocated.set(stats.relocated);
        m.wal_relocated_bytes.set(stats.relocated_bytes);
        self.metrics.connections.set(self.connections.len() as u64);
    }

    /// Nothing is under way here: no request of a caller that lives here, nothing for others.
    fn is_quiet(&self) -> bool {
        let answered = self.connections.outstanding() == 0 && self.handle.outstanding() == 0;
        let sent =
            self.work.outgoing.iter().all(Outgoing::is_empty) && self.work.outcomes.is_empty();
        let done = self.shard.requests == 0 && answered && sent && self.wal.in_flight() == 0;
        done && !self.connections.is_telling(self.work.now)
    }

    /// Whether the end has come: of this shard, because its log failed, or of the node.
    fn is_over(&mut self, now: Instant) -> bool {
        if self.shard.failed {
            return true;
        }
        self.go_on_leaving(now);
        let Some(until) = self.work.draining else { return false };
        if !self.work.drained && (self.is_quiet() || now >= until) {
            self.work.drained = true;
            // What is still open is answered with what is known.
            self.with_shard(|shard, io| shard.end(io));
            self.deliver();
            self.mesh.note_drained();
        }
        // The answers of other shards are awaited: their callers live here.
        let late = now >= until + DRAIN_WAIT;
        self.work.drained && (self.is_quiet() && self.mesh.all_drained() || late)
    }

    /// Ends: tells who still waits, closes the log and every socket, and leaves nothing to the
    /// kernel.
    fn close(&mut self) {
        self.with_shard(|shard, io| shard.end(io));
        self.deliver();
        self.flush_mesh();
        self.close_sockets(true);
        self.wal.close();
        self.finish();
    }

    fn close_sockets(&mut self, flush: bool) {
        for id in self.sockets.ids() {
            self.sockets.hold(id, false);
            self.sockets.close(id, flush);
        }
    }

    /// Enters the kernel until the log and the sockets need it no more.
    fn finish(&mut self) {
        let started = Instant::now();
        let mut flushing = true;
        while started.elapsed() < Duration::from_secs(2) {
            // Whoever does not take its last answers by now will not.
            if flushing && started.elapsed() > Duration::from_millis(500) {
                flushing = false;
                self.close_sockets(false);
            }
            self.submit(Instant::now());
            if self.wal.is_closed() && self.sockets.in_flight() == 0 {
                break;
            }
            if self.ring.enter(Some(Duration::from_millis(20))).is_err() {
                break;
            }
            self.digest_completions();
        }
    }
}
