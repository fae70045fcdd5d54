//! The node's event loop, which drives a replica with a WAL, peer connections and a clock.
//!
//! Each iteration drains the inputs, issues one WAL write and sends one batch per peer. While a
//! write is in flight, the next iteration collects the following batch.

mod removal;
mod snapshot;
mod transfer;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use net::Bulk;
use raft_core::{
    BootError, ConfState, Config, Index, Message, NodeId, RaftCore, SnapshotMeta, SnapshotStatus,
    StorageError, Tick,
};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep_until;
use wal::uring::DriverError;
use wal::{SnapshotTable, WalConfig, WalStorage};

use super::config::NodeConfig;
use super::error::{StartError, TransferError};
use super::identity::{self, Identity};
use super::joining::JoiningNode;
use super::log::Log;
use super::pending_proposals::Responder;
use super::pending_reads::ReadFn;
use super::replica::{Batch, Replica, ReplicaIo, fail_stopped};
use super::rpc::{Proposal, Rpc};
use super::snapshots::{
    SNAPSHOT_POLL_INTERVAL, SnapshotDir, SnapshotEvent, SnapshotFile, SnapshotJob,
    SnapshotSchedule, Snapshots,
};
use super::state_machine::StateMachine;
use super::status::{NodeStatus, StatusPublisher};
use super::transport::{Inbound, Transport};

/// Maximum inputs taken from each channel per iteration.
const INPUTS_MAX: usize = 1024;
/// Interval between peer address refreshes and removal checks.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// A request from a `RaftNode` handle.
pub(crate) enum Request<M: StateMachine> {
    Propose(Proposal, Responder<M::Reply>),
    Read(ReadFn<M>),
    Local(Box<dyn FnOnce(&mut M) + Send>),
    Transfer(NodeId, oneshot::Sender<Result<(), TransferError>>),
    Snapshot(oneshot::Sender<Option<SnapshotFile>>),
    SetPeerAddress(NodeId, SocketAddr),
    Stop,
}

/// Performs the replica's I/O.
struct HostIo<M> {
    log: Log,
    transport: Transport,
    snapshots: Snapshots<M>,
    /// Present until this node has caught up with its group.
    joining: Option<JoiningNode>,
}

impl<M: StateMachine> ReplicaIo for HostIo<M> {
    fn send_rpc(&mut self, to: NodeId, rpc: &Rpc) -> bool {
        self.transport.send_rpc(to, rpc)
    }

    fn send(&mut self, to: NodeId, message: Message) {
        match message {
            message if self.joining.as_ref().is_some_and(|n| n.blocks(&message)) => {}
            Message::InstallSnapshot(message) => self.snapshots.send(to, message),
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
    identity: Identity,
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
    snapshot_job: Option<SnapshotJob>,
    /// Callers waiting for the snapshot in progress.
    snapshot_waiters: Vec<oneshot::Sender<Option<SnapshotFile>>>,
    /// Callers that arrived after it began. They need a new snapshot, which includes everything
    /// applied before their request.
    next_snapshot_waiters: Vec<oneshot::Sender<Option<SnapshotFile>>>,
    /// Deadline of the leadership transfer, set once shutdown is requested.
    stop_deadline: Option<Tick>,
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
        config: NodeConfig,
        make: Factory<M>,
        requests: mpsc::Receiver<Request<M>>,
    ) -> Result<(Self, watch::Receiver<NodeStatus>), StartError> {
        // Validate before writing: the first start binds the directory to this node permanently.
        let (address, core_config) = (config.address()?, config.core()?);
        let listener = TcpListener::bind(address).await;
        let listener = listener.map_err(|error| StartError::Bind { address, error })?;
        let identity = identity::open(&config.data, config.cluster_id, config.node)?;
        let failed = |error| StartError::Folder { path: config.data.clone(), error };
        let wal = WalConfig {
            store: identity.store,
            segment_bytes: config.segment_bytes,
            ..WalConfig::new(config.data.join("wal"))
        };
        let (mut log, _) = Log::open(wal, config.group)?;
        let dir = SnapshotDir::open(config.data.join("snapshots"), config.group).map_err(failed)?;
        let found = dir.newest(&*make).map_err(failed)?;
        let (meta, machine) = found.unwrap_or_else(|| (SnapshotMeta::default(), make()));
        let newest = SnapshotTable::default();
        newest.insert(config.group, meta.clone());
        let members =
            if config.join { Vec::new() } else { config.members.keys().copied().collect() };
        let conf = ConfState::of_voters(members);
        let storage =
            WalStorage::new(log.wal().reader(), config.group, conf, &newest).nonblocking();
        let core = RaftCore::new(Config { seed: identity.incarnation, ..core_config }, storage);
        let core = core.map_err(|error| match error {
            BootError::SnapshotGap { first, .. } => {
                StartError::NoSnapshot { first, path: dir.path().to_owned() }
            }
            BootError::Storage(StorageError::Compacted) => {
                StartError::NoSnapshot { first: Index(0), path: dir.path().to_owned() }
            }
            error => StartError::Group(error),
        })?;
        let (transport, inbound) =
            Transport::open(&identity, config.group, config.tls.clone(), listener);
        for (member, address) in &config.members {
            transport.set_peer_address(*member, *address);
        }
        let (snapshots, snapshot_events) = Snapshots::new(dir, make);
        let mut replica = Replica::new(core, machine);
        if replica.core().conf().voters == [config.node] {
            // A sole voter need not wait for an election timeout.
            replica.campaign();
        }
        let joining = identity.new.then(JoiningNode::default);
        if joining.is_some() {
            tracing::info!(
                "new data directory; this node must catch up before it votes in an existing group"
            );
        }
        let (status, watched) = watch::channel(NodeStatus::of(&replica, ConfState::default(), 0));
        let mut snapshot_schedule = SnapshotSchedule::default();
        snapshot_schedule.taken(meta.last.index);
        let now = Instant::now();
        let host = Self {
            config,
            replica,
            io: HostIo { log, transport, snapshots, joining },
            identity,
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
            snapshot_job: None,
            snapshot_waiters: Vec::new(),
            next_snapshot_waiters: Vec::new(),
            stop_deadline: None,
            leaderless_checks: 0,
            is_removed: false,
        };
        Ok((host, watched))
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
        self.replica.handle_time(self.now());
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
        while let Some(receipt) = self.io.log.poll()? {
            self.replica.persisted(receipt);
            self.replica.poll(&mut self.io);
        }
        if self.io.log.take_fetched() {
            self.replica.fetched();
            self.replica.poll(&mut self.io);
        }
        self.io.transport.flush();
        self.advance_snapshot();
        self.check_caught_up();
        self.publish();
        if self.refresh_at <= Instant::now() {
            self.refresh_at = Instant::now() + REFRESH_INTERVAL;
            self.refresh_addresses();
            self.check_removal();
        }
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
        tokio::select! {
            biased;
            Some(event) = self.inbound.recv() => self.handle_inbound(event),
            Some(request) = self.requests.recv() => self.handle_request(request),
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
            Inbound::Reset(peer) => {
                self.replica.unreachable(peer);
                self.io.snapshots.cancel_transfers(peer);
                self.replica.snapshot_status(peer, SnapshotStatus::Failed);
            }
        }
    }

    fn handle_message(&mut self, from: NodeId, message: Message) {
        if let Some(joining) = &self.io.joining {
            let last = self.replica.core().status().last.index;
            if joining.blocks(&message) {
                return;
            }
            if let Some(step_down_reply) = joining.step_down_reply(&message, last) {
                return self.io.transport.send(from, &step_down_reply);
            }
        }
        self.replica.handle_message(from, message);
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
            Request::SetPeerAddress(node, address) => {
                self.io.transport.set_peer_address(node, address)
            }
            Request::Stop if self.stop_deadline.is_some() => {}
            Request::Stop => {
                self.stop_deadline = Some(Tick(self.now().0 + self.config.election_timeout_ticks));
                self.transfer_before_shutdown();
            }
        }
    }

    fn handle_snapshot_event(&mut self, event: SnapshotEvent<M>) {
        match event {
            SnapshotEvent::Written(taken) => {
                self.snapshot_schedule.ended(self.snapshot_job.take().filter(|_| taken.is_ok()));
                let file = taken.as_ref().ok().map(|meta| self.io.snapshots.file(meta.last));
                self.notify_snapshot_waiters(file.as_ref());
                match taken {
                    Ok(meta) => self.compact(meta),
                    Err(error) => {
                        tracing::error!(%error, "failed to write snapshot");
                        self.replica.machine().end_snapshot();
                    }
                }
                self.snapshot_waiters = std::mem::take(&mut self.next_snapshot_waiters);
                if !self.snapshot_waiters.is_empty() {
                    self.begin_snapshot();
                }
            }
            SnapshotEvent::Bulk(to, bulk) => {
                // Without a connection no reply will arrive, so stop the sender thread.
                if matches!(bulk, Bulk::Piece(_)) && !self.io.transport.is_up(to) {
                    self.io.snapshots.cancel_transfers(to);
                }
                self.io.transport.send_bulk(to, &bulk);
            }
            SnapshotEvent::Sending { to, alive } => {
                let status = if alive { SnapshotStatus::Moving } else { SnapshotStatus::Failed };
                self.replica.snapshot_status(to, status);
            }
            SnapshotEvent::Received { from, message, machine } => {
                let meta = SnapshotMeta::clone(&message.snapshot);
                if meta.last.index > self.newest.get(self.config.group).last.index {
                    self.snapshot_schedule.taken(meta.last.index);
                    self.newest.insert(self.config.group, meta);
                }
                // The state machine being snapshotted may be replaced.
                if let Some(snapshot_job) = &mut self.snapshot_job {
                    snapshot_job.abort();
                }
                self.replica.install(from, message, machine);
            }
        }
    }

    /// Lifts the voting restriction once a joining node has caught up.
    fn check_caught_up(&mut self) {
        let Some(joining) = &mut self.io.joining else { return };
        joining.observe_vote(&self.replica.core().status().hard);
        let deadline = Tick(self.replica.core().now().0 + self.config.request_ticks());
        if !joining.is_caught_up(|read| self.replica.read(read, deadline)) {
            return;
        }
        match identity::mark_caught_up(&self.config.data, &self.identity) {
            Ok(()) => self.io.joining = None,
            Err(error) => {
                tracing::error!(%error, "failed to update the identity file, will retry");
                joining.retry_later();
            }
        }
    }

    /// Publishes the status, waking watchers only if it changed.
    fn publish(&mut self) {
        let core = self.replica.core();
        let (conf_index, conf) = (core.conf_index(), core.conf());
        let changed = std::mem::replace(&mut self.conf_index, conf_index) != conf_index;
        let members = changed.then(|| conf.clone());
        if changed {
            self.refresh_at = self.started;
        }
        self.status.0.send_if_modified(|status| {
            let members = members.unwrap_or_else(|| std::mem::take(&mut status.members));
            let version = self.io.transport.command_version(&members);
            let new = NodeStatus::of(&self.replica, members, version);
            let same = (
                new.role,
                new.term,
                new.leader,
                new.commit,
                new.applied,
                new.stopped,
                new.command_version,
            ) == (
                status.role,
                status.term,
                status.leader,
                status.commit,
                status.applied,
                status.stopped,
                status.command_version,
            );
            *status = new;
            !same || changed
        });
    }

    /// Passes the members' current addresses to the transport.
    fn refresh_addresses(&mut self) {
        let ConfState { voters, voters_outgoing, learners, .. } =
            self.replica.core().conf().clone();
        let all = voters.into_iter().chain(voters_outgoing).chain(learners);
        let machine = self.replica.machine();
        for id in all {
            // Either address may be stale, so both are tried.
            let known = [self.config.members.get(&id).copied(), machine.address(id)];
            known
                .into_iter()
                .flatten()
                .for_each(|address| self.io.transport.set_peer_address(id, address));
        }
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
        | Request::SetPeerAddress(..)
        | Request::Stop => {}
    }
}
