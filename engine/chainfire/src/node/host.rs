//! The node's event loop, which drives a replica with a WAL, peer connections and a clock.
//!
//! Each iteration drains the inputs, issues one WAL write and sends one batch per peer. While a
//! write is in flight, the next iteration collects the following batch.

mod busy;
mod greeting;
mod health;
mod members;
mod placement;
mod query;
mod removal;
mod scrub;
mod snapshot;
mod transfer;
mod versions;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use net::identity::AddressFile;
use raft_core::{ConfState, Index, LogId, Message, NodeId, SnapshotStatus, Tick};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep_until;
use wal::uring::DriverError;
use wal::{SnapshotTable, WalStorage};

use super::cluster::{self, Cluster};
use super::config::NodeConfig;
use super::error::{StartError, TransferError};
use super::export::SnapshotExport;
use super::health::NodeHealth;
use super::identity::{self, Identity};
use super::incarnations::Incarnations;
use super::log::Log;
use super::options::NodeOptions;
use super::pending_proposals::Responder;
use super::pending_reads::ReadFn;
use super::recovery::{Recovered, recover};
use super::replica::{Replica, fail_stopped};
use super::replica_io::{Batch, ReplicaIo};
use super::rpc::{Proposal, Rpc};
use super::snapshots::{
    SNAPSHOT_POLL_INTERVAL, SnapshotEvent, SnapshotFile, SnapshotJob, SnapshotSchedule, Snapshots,
};
use super::state_files::{StateFiles, Wait};
use super::state_machine::StateMachine;
use super::status::{NodeStatus, StatusPublisher};
use super::transport::{Inbound, Transport, own_hello};
use busy::Stalls;
use health::HealthMonitor;
pub(crate) use query::AnswerFn;
use query::Queries;
use scrub::Scrub;

/// Maximum inputs taken from each channel per iteration.
const INPUTS_MAX: usize = 1024;
/// Interval between peer address refreshes, and removal and health checks.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// A request from a `RaftNode` handle.
pub(crate) enum Request<M: StateMachine> {
    Propose(Proposal, Responder<M::Reply>),
    Read(ReadFn<M>),
    Local(Box<dyn FnOnce(&mut M) + Send>),
    Transfer(NodeId, oneshot::Sender<Result<(), TransferError>>),
    Snapshot(oneshot::Sender<Option<SnapshotFile>>),
    #[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only the server exports"))]
    Export(oneshot::Sender<SnapshotExport<M>>),
    SetPeerAddress(NodeId, SocketAddr),
    #[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only the server queries"))]
    Query(NodeId, Bytes, oneshot::Sender<Bytes>),
    Stop,
}

/// Performs the replica's I/O.
struct HostIo<M> {
    log: Log,
    transport: Transport,
    snapshots: Snapshots<M>,
}

impl<M: StateMachine> ReplicaIo for HostIo<M> {
    fn send_rpc(&mut self, to: NodeId, rpc: &Rpc) -> bool {
        self.transport.send_rpc(to, rpc)
    }

    fn send(&mut self, to: NodeId, message: Message) {
        match message {
            Message::InstallSnapshot(message) => {
                self.snapshots.send(to, message);
            }
            message => self.transport.send(to, &message),
        }
    }

    fn persist(&mut self, batch: Batch) {
        self.log.persist(batch);
    }

    fn fetch(&mut self, from: Index, to: Index) {
        self.log.fetch(from, to);
    }
}

pub(crate) struct Host<M: StateMachine> {
    config: NodeConfig,
    /// The configured `host:port` names of members.
    host_names: std::collections::BTreeMap<NodeId, String>,
    identity: Identity,
    cluster: Cluster,
    incarnations: Incarnations,
    files: StateFiles,
    /// Peers whose greeting has arrived since startup.
    greeted: BTreeSet<NodeId>,
    health: HealthMonitor,
    queries: Queries<M>,
    scrub: Scrub,
    stalls: Stalls,
    replica: Replica<WalStorage, M>,
    io: HostIo<M>,
    newest: SnapshotTable,
    requests: mpsc::Receiver<Request<M>>,
    inbound: mpsc::Receiver<Inbound>,
    snapshot_events: mpsc::UnboundedReceiver<SnapshotEvent<M>>,
    status: StatusPublisher,
    conf_index: Index,
    started: Instant,
    refresh_at: Instant,
    snapshot_schedule: SnapshotSchedule,
    snapshot_failures: snapshot::SnapshotFailures,
    snapshot_job: Option<SnapshotJob>,
    /// A snapshot that was found unreadable, and must be replaced if it is the newest.
    unreadable_snapshot: Option<LogId>,
    /// Callers waiting for the snapshot in progress.
    snapshot_waiters: Vec<oneshot::Sender<Option<SnapshotFile>>>,
    /// Callers that arrived after it began. They need a new snapshot, which includes everything
    /// applied before their request.
    next_snapshot_waiters: Vec<oneshot::Sender<Option<SnapshotFile>>>,
    /// Callers that wait for their turn to stream a snapshot.
    export_waiters: std::collections::VecDeque<oneshot::Sender<SnapshotExport<M>>>,
    /// Deadline of the leadership transfer, set once shutdown is requested.
    stop_deadline: Option<Tick>,
    /// When this node last led during shutdown, or awaited the election of its successor.
    handover_at: Option<Tick>,
    /// The earliest time of a transfer to a healthier voter.
    next_transfer: Tick,
    /// Consecutive removal checks that found no leader, or this node outside the membership.
    leaderless_checks: u32,
    /// The leader confirmed that this node was removed.
    is_removed: bool,
}

/// Creates an empty state machine. May be called on any thread.
pub(crate) type Factory<M> = Arc<dyn Fn() -> M + Send + Sync>;

impl<M: StateMachine> Host<M> {
    /// Binds the peer port and recovers from disk. Blocks; call it in the node's own runtime.
    pub(crate) async fn open(
        mut config: NodeConfig,
        options: NodeOptions,
        make: Factory<M>,
        answer: AnswerFn<M>,
        requests: mpsc::Receiver<Request<M>>,
    ) -> Result<(Self, watch::Receiver<NodeStatus>, watch::Receiver<NodeHealth>), StartError> {
        // Validate before writing: the first start binds the directory to this node permanently.
        let (address, _) = (options.listen.unwrap_or(config.address()?), config.core()?);
        config.tls = config.peer_tls(address)?;
        let previous = identity::read(&config.data).ok().flatten().map(|found| found.incarnation);
        let failed = |error| StartError::Folder { path: config.data.clone(), error };
        let address_file = AddressFile::read(&config.data, config.address()?);
        if let Some(previous) = previous {
            let own = (config.cluster_id, config.node);
            address_file.check_former(own, previous, config.tls.as_ref()).map_err(failed)?;
        }
        let (state, survey) = cluster::survey(&config, address, previous)?;
        let listener = super::listen(address).await?;
        let mut incarnations = Incarnations::read(&config.data);
        let latest = survey.latest_incarnation().max(incarnations.latest());
        let mut identity = identity::open(&config.data, config.cluster_id, config.node, latest)?;
        let name = options.host_names.get(&config.node).cloned();
        let cluster = Cluster::open(&config, &identity, state, &options).map_err(failed)?;
        config.tls = config.tls.take().map(|tls| tls.with_identity(cluster.identity().clone()));
        let reported = survey.versions(&state, previous);
        let versions = versions::resume(&config.data, &identity, previous, &reported);
        let Recovered { mut log, snapshot_dir, newest, core, machine } =
            recover(&config, options.on_wal_corruption, &mut identity, &incarnations, &*make)?;
        let mut files = StateFiles::new(&config.data);
        let started = incarnations.update(&mut files, Wait::UntilDurable, |file| {
            // A directory of an early release lists no incarnation, but may be an old copy too.
            if let Some(previous) = previous.filter(|_| !file.has_run()) {
                file.record_start(previous);
            }
            file.record_start(identity.incarnation);
        });
        started.map_err(failed)?;
        address_file.update();
        cluster.set_incarnations(&incarnations);
        let scrub = Scrub::start(log.wal(), snapshot_dir.path(), options.scrub);
        let scrub = scrub.map_err(StartError::Thread)?;
        let stalls = Stalls::start(&config, &own_hello(&identity)).map_err(StartError::Thread)?;
        let (transport, inbound) = Transport::open(
            &identity,
            cluster.identity().clone(),
            config.group,
            config.tls.clone(),
            listener,
        );
        transport.set_versions(versions);
        for (member, address) in &config.members {
            transport.set_peer_address(*member, *address);
            let name = options.host_names.get(member).cloned();
            transport.set_peer_names(*member, name.into_iter().collect());
        }
        let (snapshots, snapshot_events) = Snapshots::new(snapshot_dir, make);
        let mut replica = Replica::new(core, machine);
        if identity.log_lost {
            replica.start_with_lost_log();
        } else if identity.new {
            replica.mark_new();
            tracing::info!(
                "new data directory; this node must catch up before it votes in an existing group"
            );
        }
        if replica.core().conf().voters == [config.node] {
            // A sole voter need not wait for an election timeout.
            replica.campaign();
        }
        let (health, watched_health) = HealthMonitor::new();
        let (status, watched) = watch::channel(NodeStatus::of(&replica, ConfState::default(), 0));
        let mut snapshot_schedule = SnapshotSchedule::default();
        snapshot_schedule.taken(newest.get(config.group).last.index);
        let now = Instant::now();
        let mut host = Self {
            config,
            replica,
            io: HostIo { log, transport, snapshots },
            queries: Queries::new(answer, identity.incarnation),
            identity,
            cluster,
            incarnations,
            files,
            host_names: options.host_names,
            greeted: BTreeSet::new(),
            health,
            scrub,
            stalls,
            newest,
            requests,
            inbound,
            snapshot_events,
            status: StatusPublisher(status),
            // Matches no configuration, so the first iteration publishes the membership.
            conf_index: Index(u64::MAX),
            started: now,
            refresh_at: now,
            snapshot_schedule,
            snapshot_failures: snapshot::SnapshotFailures::default(),
            snapshot_job: None,
            unreadable_snapshot: None,
            snapshot_waiters: Vec::new(),
            next_snapshot_waiters: Vec::new(),
            export_waiters: Default::default(),
            stop_deadline: None,
            handover_at: None,
            next_transfer: Tick(0),
            leaderless_checks: 0,
            is_removed: false,
        };
        host.refresh_addresses();
        host.cluster.start_agent(&host.config, name).map_err(StartError::Thread)?;
        Ok((host, watched, watched_health))
    }

    /// Runs until the node is stopped or removed, or its WAL fails.
    pub(crate) async fn run(mut self) {
        let result = loop {
            if let Err(error) = self.poll() {
                break Err(error);
            }
            if self.is_removed {
                tracing::error!(
                    "node was removed from the group, stopping; rejoin as a new member"
                );
                break Ok(());
            }
            let abandoned = self.requests.is_closed() && self.requests.is_empty();
            if abandoned || self.stop_deadline.is_some() && self.is_ready_to_stop() {
                break Ok(());
            }
            // Let the connection tasks on this thread send the queued output.
            tokio::task::yield_now().await;
            if !self.replica.has_work() {
                self.wait().await;
            }
        };
        self.replica.stop();
        self.requests.close();
        while let Ok(request) = self.requests.try_recv() {
            reject_request(request);
        }
        match result.and_then(|()| self.io.log.close()) {
            Ok(()) => tracing::info!(node = %self.config.node, "node stopped"),
            Err(error) => {
                tracing::error!(node = %self.config.node, %error, "WAL failed, node stopped")
            }
        }
    }

    fn now(&self) -> Tick {
        let ticks = self.started.elapsed().as_nanos() / self.config.tick.as_nanos();
        Tick(ticks as u64)
    }

    fn poll(&mut self) -> Result<(), DriverError> {
        self.stalls.set_awake(true);
        let mut worked_since = self.started.elapsed();
        self.advance_time();
        for _ in 0..INPUTS_MAX {
            let Ok(event) = self.inbound.try_recv() else { break };
            self.handle_inbound(event);
        }
        for _ in 0..INPUTS_MAX {
            let Ok(request) = self.requests.try_recv() else { break };
            self.handle_request(request);
        }
        while let Ok(event) = self.snapshot_events.try_recv() {
            self.handle_snapshot_event(event);
        }
        self.replica.poll(&mut self.io);
        while let Some(receipt) = self.poll_log(&mut worked_since)? {
            self.replica.persisted(receipt);
            self.replica.poll(&mut self.io);
        }
        if self.io.log.take_fetched() {
            self.replica.fetched();
            self.replica.poll(&mut self.io);
        }
        self.advance_snapshot();
        self.check_caught_up();
        self.publish();
        if self.refresh_at <= Instant::now() {
            self.refresh_at = Instant::now() + REFRESH_INTERVAL;
            self.refresh_addresses();
            self.publish_peers();
            self.check_removal();
            self.check_health();
            self.record_redundancy();
            self.handle_scrub_findings();
            self.replace_unreadable_snapshot();
            self.retry_failed_snapshot();
            self.purge_corrupt_entries();
        }
        self.watch_impairment();
        self.update_health();
        self.io.transport.flush();
        Ok(())
    }

    /// Waits for an input or the next deadline.
    async fn wait(&mut self) {
        let nanos = self.config.tick.as_nanos() as u64;
        let tick = |at: Tick| self.started + Duration::from_nanos(nanos.saturating_mul(at.0));
        let snapshot_due = self
            .snapshot_job
            .as_ref()
            .filter(|job| job.has_more())
            .map(|_| Instant::now() + SNAPSHOT_POLL_INTERVAL);
        let due = self.replica.next_deadline().map(tick).into_iter().chain(snapshot_due);
        let due = due.chain(self.io.log.next_deadline()).chain([self.refresh_at]).min();
        let due = due.unwrap_or(self.refresh_at);
        self.stalls.set_awake(false);
        tokio::select! {
            biased;
            Some(event) = self.inbound.recv() => {
                self.stalls.set_awake(true);
                self.handle_inbound(event);
            }
            Some(request) = self.requests.recv() => {
                self.stalls.set_awake(true);
                self.handle_request(request);
            }
            Some(event) = self.snapshot_events.recv() => self.handle_snapshot_event(event),
            // If the readiness wait fails, the timer below still polls the WAL.
            Ok(()) = self.io.log.ready() => {}
            () = sleep_until(due.into()) => {}
        }
    }

    fn handle_inbound(&mut self, event: Inbound) {
        match event {
            Inbound::Message(from, message) => self.handle_message(from, message),
            Inbound::Rpc(from, rpc) => self.handle_rpc(from, rpc),
            Inbound::Bulk(from, bulk) => self.io.snapshots.handle_bulk(from, bulk),
            Inbound::Busy(peer) => self.peer_busy(peer),
            Inbound::Reset(peer) => {
                self.observe_running_cluster();
                self.publish_peers();
                self.replica.unreachable(peer);
                self.io.snapshots.cancel_transfers(peer);
                self.replica.snapshot_status(peer, SnapshotStatus::Failed);
                self.queries.cancel(peer);
                self.health.forget(peer);
                self.greet(peer);
                self.io.transport.send_versions();
                self.store_versions();
            }
        }
    }

    fn handle_message(&mut self, from: NodeId, message: Message) {
        if !self.awaits_greeting(from, &message) {
            self.replica.handle_message(from, message);
            self.observe_leader_at(from, self.replica.core().now());
        }
    }

    fn handle_request(&mut self, request: Request<M>) {
        let deadline = Tick(self.replica.core().now().0 + self.config.request_ticks());
        let is_stop = matches!(request, Request::Stop);
        if self.replica.fault().is_some() && !is_stop {
            return reject_request(request);
        }
        match request {
            Request::Propose(proposal, responder) => {
                self.replica.propose(proposal, responder, deadline)
            }
            Request::Read(read) => self.replica.read(read, deadline),
            Request::Local(read) => read(self.replica.machine()),
            Request::Transfer(to, reply_tx) => self.transfer(to, reply_tx),
            Request::Snapshot(reply_tx) if self.snapshot_job.is_some() => {
                self.next_snapshot_waiters.push(reply_tx)
            }
            Request::Snapshot(reply_tx) => {
                self.snapshot_waiters.push(reply_tx);
                self.begin_snapshot();
            }
            Request::Export(reply_tx) => self.export_waiters.push_back(reply_tx),
            Request::SetPeerAddress(node, address) => {
                self.io.transport.set_peer_address(node, address);
                self.publish_members();
            }
            Request::Query(to, data, reply_tx) => self.query(to, data, reply_tx),
            Request::Stop => self.begin_shutdown(),
        }
    }

    /// Publishes the status, waking watchers only if it changed.
    fn publish(&mut self) {
        let (core, leader) = (self.replica.core(), self.live_leader());
        let (conf_index, conf) = (core.conf_index(), core.conf());
        let changed = std::mem::replace(&mut self.conf_index, conf_index) != conf_index;
        let members = changed.then(|| conf.clone());
        if changed {
            self.refresh_at = self.started;
        }
        self.status.0.send_if_modified(|status| {
            let members = members.unwrap_or_else(|| std::mem::take(&mut status.members));
            let version = self.io.transport.command_version(&members);
            let new = NodeStatus { leader, ..NodeStatus::of(&self.replica, members, version) };
            let watched = |it: &NodeStatus| {
                (it.role, it.term, it.leader, it.commit, it.applied, it.stopped, it.command_version)
            };
            let same = watched(&new) == watched(status);
            *status = new;
            !same || changed
        });
    }
}

fn reject_request<M: StateMachine>(request: Request<M>) {
    match request {
        Request::Propose(_, responder) => fail_stopped(responder),
        Request::Read(read) => read(Err(super::error::ReadError::Stopped)),
        // Dropping the reply channel, if there is one, notifies the caller.
        Request::Local(_)
        | Request::Transfer(..)
        | Request::Snapshot(_)
        | Request::Export(_)
        | Request::SetPeerAddress(..)
        | Request::Query(..)
        | Request::Stop => {}
    }
}
