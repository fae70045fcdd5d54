//! The event loop of a shard, which owns its ring, WAL, peer connections and clients.
//!
//! One iteration, or *turn*, reaps completions, reports durable writes, receives frames, clients
//! and mesh messages, advances time, and runs the shard. It then queues WAL writes ahead of sends
//! and enters the kernel once. An embedder's tasks run after the input and after each delivery. The
//! shard's backlog of slow work gets one slice after each turn.

mod awaited;
mod busy;
mod counters;
mod disk;
mod dispatch;
mod effects;
pub(crate) mod handle;
mod health;
mod inbound;
pub(crate) mod listener;
mod membership;
pub(crate) mod mesh;
mod node_messages;
pub(crate) mod open;
mod phases;
mod recovery;
pub(crate) mod repair;
mod scrub;
mod short_turns;
mod shrink;
mod shutdown;
mod sleep;
mod snapshots;
pub(crate) mod sync_delay;
mod task_io;
pub(crate) mod tasks;
mod time;
mod work;
mod yielding;

use std::io;
use std::net::TcpListener;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use net::flow::{Class, LARGE_REPLIES_TAG};
use net::{FORWARDING_TAG, SocketLimits, Sockets};
use wal::scrub::ScrubConfig;
use wal::{SnapshotTable, WalStorage};

use self::effects::HostEffects;
use self::handle::ShardHandle;
use self::listener::ClientListener;
use self::mesh::{Mesh, MeshReceiver, ShardMessage};
use self::phases::{Phase, PhaseClock};
use self::shrink::WalShrinker;
use self::shutdown::{EndGuard, Shutdown};
use self::sleep::Pacing;
use self::sync_delay::DelayedSyncs;
use self::work::Work;
use self::yielding::YieldPolicy;
use crate::api::reply::{Caller, ReplyTo, Request};
use crate::api::request::Op;
use crate::api::view::NodeView;
use crate::io::catchup::{CatchUp, Contention, FetchRange};
use crate::io::disk::DiskWorkers;
use crate::io::foreground::Foreground;
use crate::io::log::ShardLog;
use crate::io::ring::{Ring, TAG_NET, TAG_WAL};
use crate::io::runtime::{EventLoop, Pause};
use crate::io::snapshot::worker::Worker;
use crate::io::versions::KnownVersions;
use crate::shard::Shard;
use crate::telemetry::metrics::ShardMetrics;
use crate::transport::client::{ClientIo, Connections};
use crate::transport::peer::PeerConnections;
use crate::transport::peer::handshake::Handshakes;
use crate::transport::peer::relay::Relays;
use crate::transport::snapshots::Transfers;

/// Maximum mesh messages per turn, so that the mesh cannot starve other work.
const MESSAGES_PER_TURN: usize = 1024;
/// Maximum rounds per turn of delivering outcomes and running the requests that they trigger.
const ROUNDS_PER_TURN: usize = 4;
/// The time per turn after which no further task is polled.
const TASK_BUDGET: Duration = Duration::from_micros(500);

/// Everything a shard's thread owns.
pub(crate) struct Host {
    index: usize,
    shard: Shard<WalStorage>,
    ring: Ring,
    /// Dropped while the WAL still locks the data directory.
    disk: Option<Box<dyn DiskWorkers>>,
    wal: ShardLog,
    /// In a test cluster.
    delayed_syncs: Option<Box<DelayedSyncs>>,
    /// With on-disk state machines.
    shrinker: Option<WalShrinker>,
    sockets: Sockets,
    peers: PeerConnections,
    /// On shard 0.
    versions: Option<KnownVersions>,
    handshakes: Handshakes,
    relays: Relays,
    worker: Worker,
    transfers: Transfers,
    catchup: CatchUp,
    foreground: Foreground,
    snapshots: SnapshotTable,
    connections: Connections,
    node_messages: Option<node_messages::NodeMessages>,
    handle: ShardHandle,
    mesh: Mesh,
    receiver: MeshReceiver,
    view: Arc<NodeView>,
    metrics: Arc<ShardMetrics>,
    tick: Duration,
    /// The length of a read lease; 0 without leases.
    lease_ticks: u64,
    connections_max: usize,
    /// The reply to a client over the connection limit.
    max_clients_reply: &'static [u8],
    /// None if the shard is pinned.
    yielding: Option<YieldPolicy>,
    pacing: Pacing,
    phases: PhaseClock,
    shutdown: Shutdown,
    work: Work,
    /// Last, so that it is dropped after everything else.
    end: EndGuard,
}

impl EventLoop for Host {
    fn run(&mut self, tasks_ran: bool) -> Pause {
        let pause = match catch_unwind(AssertUnwindSafe(|| self.run_turns(tasks_ran))) {
            Ok(Ok(pause)) => pause,
            Ok(Err(error)) => {
                tracing::error!(%error, "io_uring failed; stopping the shard");
                Pause::Stop
            }
            Err(panic) => {
                self.fail_requests();
                resume_unwind(panic)
            }
        };
        if pause == Pause::Stop {
            self.close();
        }
        pause
    }

    fn task_panicked(&mut self, panic: &str) {
        self.metrics.task_panics.add(1);
        tracing::error!(
            panic,
            "a task spawned directly on glommio panicked; the shard continues, but its other such \
             tasks never resume. Use ShardHandle::spawn to isolate panics"
        );
    }
}

impl Host {
    /// Creates the socket set of a shard.
    fn sockets(ring: &Ring) -> io::Result<Sockets> {
        Sockets::new(TAG_NET, SocketLimits::default(), &ring.submitter())
    }

    /// Starts accepting peers and clients. Only shard 0 listens, unless each shard has its own
    /// client port.
    fn listen(&mut self, peers: Option<TcpListener>, clients: Vec<ClientListener>) {
        peers.map(|peers| self.sockets.listen(peers));
        for ClientListener { socket, service } in clients {
            self.work.client_listeners.push((self.sockets.listen(socket), service));
        }
    }

    /// Starts the scrubber, Raft time and the first elections.
    fn start(&mut self) {
        self.open_disk_machines();
        self.wal.grow_segments_on_demand();
        self.start_scrub(ScrubConfig::default());
        self.work.ticked = Instant::now();
        self.shard.campaign_where_preferred(|node| node == self.view.node());
    }

    /// Runs turns until glommio needs the thread, or until shutdown or failure.
    fn run_turns(&mut self, tasks_ran: bool) -> io::Result<Pause> {
        self.resume(tasks_ran);
        loop {
            let now = Instant::now();
            let busy = self.turn(now);
            if self.advance_shutdown(now) {
                return Ok(Pause::Stop);
            }
            self.yield_cpu(now);
            if self.shard.has_backlog() {
                // The output of the turn must not wait for the slice.
                self.ring.submit();
                self.phases.begin();
                self.run_backlog();
                self.end_phase(Phase::Backlog);
            }
            let wait = if busy { Some(Duration::ZERO) } else { self.time_to_sleep(now) };
            if let Some(pause) = self.sleep(wait)? {
                self.metrics.task_pauses.add(1);
                return Ok(pause);
            }
        }
    }

    #[inline]
    fn end_phase(&mut self, phase: Phase) {
        if let Some(slow) = self.phases.end(phase) {
            self.phases.log(self.index, slow);
        }
    }

    /// Runs one turn. Returns whether more work is ready.
    fn turn(&mut self, now: Instant) -> bool {
        self.work.unix_micros = time::unix_micros();
        self.shard.set_unix_ms(self.work.unix_micros / 1000);
        self.work.now = now;
        self.phases.begin();
        self.reap(now);
        let mut busy = self.adopt_accepted() | self.receive_messages(now);
        self.receive_disk_reports();
        let mut task_budget = TASK_BUDGET;
        self.fire_task_timers(now);
        self.run_tasks(&mut task_budget);
        // Read the clock after the input, so that a lease never serves a read that arrived after it
        // expired.
        self.move_time();
        self.wake_connections();
        self.with_connections(Connections::resume);
        self.end_phase(Phase::Input);
        let mut more = false;
        for _ in 0..ROUNDS_PER_TURN {
            let is_overdue = self.dispatch_requests();
            more = self.turn_shard();
            if self.work.outcomes.is_empty() && self.work.requests.is_empty() {
                break;
            }
            self.deliver();
            self.queue_mail();
            // Tasks read their own sockets, so their requests are new input as well.
            let tasks_ran = self.run_tasks(&mut task_budget);
            if tasks_ran && self.lease_ticks > 0 {
                self.move_time();
                more = true;
            }
            let has_input =
                tasks_ran || !self.work.requests.is_empty() || self.handle.has_requests();
            // Other work, such as the next scripts, waits until the replies have been sent.
            if !has_input || is_overdue || self.shard.is_overdue() {
                break;
            }
        }
        busy |= more || !self.work.outcomes.is_empty() || !self.work.requests.is_empty();
        busy |= self.connections.has_resumable() || self.handle.has_requests();
        self.end_phase(Phase::Apply);
        self.start_disk_tasks();
        self.flush_task_sockets();
        self.broadcast_nodes();
        busy |= self.advance_transfers(now) | self.work.resend_nodes;
        self.flush_peers(now);
        busy |= self.flush_mesh();
        let clock = self.work.timings.submitting(now, &self.metrics.stages);
        self.time_disk(now, clock);
        busy |= self.submit(now);
        busy |= self.schedule_snapshots_for_wal() | self.shrink_wal(now);
        self.count();
        self.end_phase(Phase::Output);
        busy | self.ring.is_full() | self.sockets.has_starved()
    }

    /// Queues WAL writes, then socket operations. Returns true if a blocking WAL has written or
    /// failed.
    fn submit(&mut self, now: Instant) -> bool {
        let log_bytes = self.metrics.wal_payload_bytes.read();
        let wal = &mut self.wal;
        self.catchup.poll(now, log_bytes, |FetchRange { group, from, to }, bytes| {
            wal.fetch(group, from, to, bytes);
        });
        let written = self.wal.write();
        let (wal, sockets) = (&mut self.wal, &mut self.sockets);
        self.ring.fill(|sq| {
            wal.submit(now, sq);
            sockets.submit(sq);
        });
        self.shard.set_wal_on_reserve(self.wal.is_on_reserve());
        written
    }

    /// Passes completions to the WAL and the sockets, and returns their number.
    fn digest_completions(&mut self) -> usize {
        self.work.completions.clear();
        let count = self.ring.reap(&mut self.work.completions);
        for done in &self.work.completions {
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
        count
    }

    fn reap(&mut self, now: Instant) {
        self.digest_completions();
        if self.lease_ticks > 0 && self.work.suspended.has_tick_passed() {
            // Reads are served while this input is parsed, so the clock must be read behind it.
            self.advance_raft_time(Instant::now());
        }
        let durable = self.durable_position(now);
        if std::mem::replace(&mut self.work.durable, durable) != durable {
            self.work.timings.durable(durable, now, &self.metrics.stages);
            self.note_disk_progress(durable, now);
        }
        self.report_durable(durable);
        while let Some(group) = self.wal.take_fetched() {
            self.metrics.wal_fetches.add(1);
            let contention = match self.peers.has_entry_backlog() {
                true => Contention::Network,
                false => Contention::Clients(self.foreground.pause_ratio(now)),
            };
            self.catchup.read(group, now, contention);
            self.shard.fetched(group);
        }
        if let Some(error) = self.wal.poisoned().filter(|_| !self.shard.has_failed()) {
            tracing::error!(%error, "WAL write failed and will not be retried");
            self.with_shard(|shard, io| shard.fail(io));
        }
        if !self.work.events.is_empty() {
            self.handle_socket_events(now);
        }
    }

    fn handle_socket_events(&mut self, now: Instant) {
        let mut events = std::mem::take(&mut self.work.events);
        for event in events.drain(..) {
            self.socket_event(event, now);
        }
        self.work.events = events;
    }

    /// Calls `act` with the shard and this host's effects.
    fn with_shard<R>(
        &mut self,
        act: impl FnOnce(&mut Shard<WalStorage>, &mut HostEffects<'_>) -> R,
    ) -> R {
        let mut io = HostEffects {
            index: self.index,
            wal: &mut self.wal,
            disk: &mut self.disk,
            peers: &mut self.peers,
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

    /// Calls `act` with the client connections and their I/O context.
    fn with_connections(&mut self, act: impl FnOnce(&mut Connections, &mut ClientIo<'_>)) {
        let mut io = ClientIo {
            sockets: &mut self.sockets,
            view: &self.view,
            now: self.work.now,
            unix_micros: self.work.unix_micros,
            reader: if self.shutdown.refuses_requests() { None } else { Some(&mut self.shard) },
            requests: &mut self.work.requests,
        };
        act(&mut self.connections, &mut io);
    }

    fn flush_peers(&mut self, now: Instant) {
        self.flush_repair();
        self.flush_node_messages();
        self.shard.flush_forwarding(|peer, bytes| {
            self.peers.push_stream(peer, Class::Requests, FORWARDING_TAG, bytes)
        });
        if self.shard.forwarding().has_large_replies() {
            self.flush_large_replies();
        }
        self.peers.flush(now, &mut self.sockets, &self.metrics);
    }

    /// Sends large replies to peers. Those that remain share the output limit with the clients.
    #[cold]
    fn flush_large_replies(&mut self) {
        self.shard.forwarding_mut().flush_large_replies(|peer, bytes| {
            self.peers.push_stream(peer, Class::LargeReplies, LARGE_REPLIES_TAG, bytes)
        });
        self.connections.note_forwarded_output(self.shard.forwarding().large_reply_bytes());
        self.shard.forwarding_mut().note_client_output(self.connections.output_bytes());
    }

    fn turn_shard(&mut self) -> bool {
        let more = self.with_shard(|shard, io| shard.turn(io));
        self.queue_mail();
        more
    }

    fn queue_mail(&mut self) {
        while let Some(packet) = self.shard.take_mail() {
            let caller = Caller::Mail { ticket: packet.ticket };
            let reply_to = ReplyTo::Shard { shard: self.index, caller };
            let (group, op) = (packet.group, Op::Write(packet.command));
            self.work.requests.push(Request { group, op, reply_to, forward: true });
        }
    }

    /// Delivers outcomes to this shard's callers, which may submit new requests.
    fn deliver(&mut self) {
        let mut outcomes = std::mem::take(&mut self.work.outcomes);
        if !outcomes.is_empty() {
            self.work.timings.answering();
        }
        let mut done = std::mem::take(&mut self.work.done);
        let mut rest = outcomes.drain(..);
        while let Some((caller, outcome)) = rest.next() {
            match caller {
                Caller::Connection { key, ticket, bytes, .. } => {
                    done.push((ticket, bytes as usize, outcome));
                    // Deliver consecutive outcomes of one connection as a batch.
                    let next = rest.as_slice().first().map(|(caller, _)| caller);
                    if !matches!(next, Some(Caller::Connection { key: next, .. }) if *next == key) {
                        self.with_connections(|c, io| c.complete(key, &mut done, io));
                    }
                }
                Caller::Handle { key, .. } => self.handle.complete(key, outcome),
                Caller::Mail { ticket } => self.shard.mail_outcome(ticket, &outcome),
            }
        }
        drop(rest);
        self.work.outcomes = outcomes;
        self.work.done = done;
    }

    fn receive_messages(&mut self, now: Instant) -> bool {
        for _ in 0..MESSAGES_PER_TURN {
            let Some(message) = self.receiver.take() else {
                return false;
            };
            match message {
                ShardMessage::Requests(mut requests, since) => {
                    self.metrics.stages.queue.record(now.saturating_duration_since(since));
                    self.work.requests.append(&mut requests);
                }
                ShardMessage::Request(request, since) => {
                    self.metrics.stages.queue.record(now.saturating_duration_since(since));
                    self.work.requests.push(request);
                }
                ShardMessage::Replies(mut replies) => self.work.outcomes.append(&mut replies),
                ShardMessage::PeerConnection { fd, hello, input, secure } => {
                    self.adopt_released(fd, secure, &hello, &input);
                }
                ShardMessage::Connection(client) => self.adopt_client(client),
                ShardMessage::Disconnect(key) => {
                    self.connections.disconnect(key, &mut self.sockets)
                }
                ShardMessage::Snapshot(event) => self.snapshot_news(*event),
                // Every turn takes the reports.
                ShardMessage::DiskReport => {}
                ShardMessage::Scrub(config) => self.start_scrub(config),
                ShardMessage::Defragment(done) => {
                    // The caller may have given up.
                    self.shard.begin_defragmentation(Box::new(move || _ = done.send(())));
                }
                ShardMessage::Corrupt(file) => self.replace_corrupt(file),
                ShardMessage::Nodes(nodes) => self.take_nodes(&nodes),
                ShardMessage::PeerBusy(node) => self.excuse_peers(node, self.shard.now()),
                ShardMessage::Task(task) => {
                    self.pacing.note_closure(now);
                    self.handle.tasks().contain(|| (task.0)(&self.handle));
                }
                ShardMessage::Shutdown => self.begin_shutdown(now),
                ShardMessage::Abort => self.abort(now),
            }
        }
        true
    }
}
