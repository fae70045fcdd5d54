//! The thread of a node: a replica with its log, its connections and the time around it.
//!
//! It works in turns: everything that has come in is taken, then one write to the log holds what is
//! to be durable, and everything for one member leaves together. While the disk works the next turn
//! gathers what it will write.

mod leaving;
mod removed;
mod taking;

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
use wal::WalConfig;
use wal::uring::DriverError;

use super::config::NodeConfig;
use super::error::{StartError, TransferError};
use super::identity::{self, Identity};
use super::lanes::{Arrival, Lanes};
use super::log::Log;
use super::looks::Look;
use super::newcomer::Newcomer;
use super::replica::{Batch, Outlet, Replica, refuse};
use super::snapshots::{Folder, News, Pace, SnapshotFile, Snapshots, TAKING_REST, Taking};
use super::state_machine::StateMachine;
use super::status::{NodeStatus, Notice};
use super::storage::{GroupLog, NewestSnapshot};
use super::talk::{Proposal, Talk};
use super::wishes::Answer;

/// What is taken of each kind in one turn.
const INPUTS_MAX: usize = 1024;
/// How often the addresses of members are looked up.
const LOOK_UP: Duration = Duration::from_secs(1);

/// What callers want.
pub(crate) enum Request<M: StateMachine> {
    Wish(Proposal, Answer<M::Reply>),
    Look(Look<M>),
    Local(Box<dyn FnOnce(&mut M) + Send>),
    Transfer(NodeId, oneshot::Sender<Result<(), TransferError>>),
    Snapshot(oneshot::Sender<Option<SnapshotFile>>),
    Meet(NodeId, SocketAddr),
    Stop,
}

/// Everything that a replica wants done ends here.
struct Desk<M> {
    log: Log,
    lanes: Lanes,
    snapshots: Snapshots<M>,
    /// Until this node has everything that the group holds.
    newcomer: Option<Newcomer>,
}

impl<M: StateMachine> Outlet for Desk<M> {
    fn talk(&mut self, to: NodeId, talk: &Talk) -> bool {
        self.lanes.talk(to, talk)
    }

    fn send(&mut self, to: NodeId, message: Message) {
        match message {
            message if self.newcomer.as_ref().is_some_and(|n| n.stops(&message)) => {}
            Message::InstallSnapshot(message) => self.snapshots.send(to, message),
            message => self.lanes.send(to, &message),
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
    replica: Replica<GroupLog, M>,
    desk: Desk<M>,
    newest: NewestSnapshot,
    requests: mpsc::Receiver<Request<M>>,
    arrivals: mpsc::Receiver<Arrival>,
    news: mpsc::UnboundedReceiver<News<M>>,
    status: Notice,
    conf_index: Index,
    started: Instant,
    look_up_at: Instant,
    pace: Pace,
    taking: Option<Taking>,
    /// Who waits for the snapshot that is being taken.
    wanted: Vec<oneshot::Sender<Option<SnapshotFile>>>,
    /// Who wants one since that was begun: what was applied before they asked is to be in theirs.
    wanted_next: Vec<oneshot::Sender<Option<SnapshotFile>>>,
    /// Until when leadership may be handed over, once the node is to end.
    stopping: Option<Tick>,
    /// Looks in a row at which nobody led this member.
    alone: u32,
    /// The group goes on without this node.
    is_removed: bool,
}

/// Makes state machines; called on any thread.
pub(crate) type Factory<M> = Arc<dyn Fn() -> M + Send + Sync>;

impl<M: StateMachine> Host<M> {
    /// Opens everything the node has. Blocks; to be called on the node's thread, in its runtime.
    pub(crate) async fn open(
        config: NodeConfig,
        make: Factory<M>,
        requests: mpsc::Receiver<Request<M>>,
    ) -> Result<(Self, watch::Receiver<NodeStatus>), StartError> {
        // Before anything is written: a folder belongs for ever to whom it was first given.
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
        let (mut log, recovered) = Log::open(wal, config.group)?;
        let folder = Folder::open(config.data.join("snapshots"), config.group).map_err(failed)?;
        let found = folder.newest(&*make).map_err(failed)?;
        let (meta, machine) = found.unwrap_or_else(|| (SnapshotMeta::default(), make()));
        let newest = NewestSnapshot::default();
        newest.replace(meta.clone());
        let hard = recovered.groups.get(&config.group).map(|group| group.hard_state);
        let members =
            if config.join { Vec::new() } else { config.members.keys().copied().collect() };
        let storage = GroupLog {
            reader: log.wal().reader(),
            group: config.group,
            hard: hard.unwrap_or_default(),
            conf: ConfState::of_voters(members),
            snapshot: NewestSnapshot::clone(&newest),
        };
        let core = RaftCore::new(Config { seed: identity.incarnation, ..core_config }, storage);
        let core = core.map_err(|error| match error {
            BootError::SnapshotGap { first, .. } => {
                StartError::NoSnapshot { first, path: folder.path().to_owned() }
            }
            BootError::Storage(StorageError::Compacted) => {
                StartError::NoSnapshot { first: Index(0), path: folder.path().to_owned() }
            }
            error => StartError::Group(error),
        })?;
        let (lanes, arrivals) = Lanes::open(&identity, config.group, config.tls.clone(), listener);
        for (member, address) in &config.members {
            lanes.meet(*member, *address);
        }
        let (snapshots, news) = Snapshots::new(folder, make);
        let mut replica = Replica::new(core, machine);
        if replica.core().conf().voters == [config.node] {
            // Nobody else could lead: there is nothing to wait for.
            replica.campaign();
        }
        let newcomer = identity.new.then(Newcomer::default);
        if newcomer.is_some() {
            tracing::info!("a new folder: this node votes once a leader has told it everything");
        }
        let (status, watched) = watch::channel(NodeStatus::of(&replica, ConfState::default(), 0));
        let mut pace = Pace::default();
        pace.taken(meta.last.index);
        let now = Instant::now();
        let host = Self {
            config,
            replica,
            desk: Desk { log, lanes, snapshots, newcomer },
            identity,
            newest,
            requests,
            arrivals,
            news,
            status: Notice(status),
            // Never that of a configuration: it is told at once.
            conf_index: Index(u64::MAX),
            started: now,
            look_up_at: now,
            pace,
            taking: None,
            wanted: Vec::new(),
            wanted_next: Vec::new(),
            stopping: None,
            alone: 0,
            is_removed: false,
        };
        Ok((host, watched))
    }

    /// Runs until the node is stopped or its log fails.
    pub(crate) async fn run(mut self) {
        let ended = loop {
            if let Err(error) = self.turn() {
                break Err(error);
            }
            if self.is_removed {
                tracing::error!("this node was removed from its group, and ends; add a new one");
                break Ok(());
            }
            let abandoned = self.requests.is_closed() && self.requests.is_empty();
            if abandoned || self.stopping.is_some() && self.has_handed_over() {
                break Ok(());
            }
            // The connections are tasks of this thread: they take what has been put there.
            tokio::task::yield_now().await;
            if !self.replica.is_eager() {
                self.wait().await;
            }
        };
        self.replica.stop();
        self.requests.close();
        while let Ok(request) = self.requests.try_recv() {
            refuse_request(request);
        }
        match ended.and_then(|()| self.desk.log.close()) {
            Ok(()) => tracing::info!(node = %self.config.node, "the node has ended"),
            Err(error) => tracing::error!(node = %self.config.node, %error, "the log has failed"),
        }
    }

    fn now(&self) -> Tick {
        let ticks = self.started.elapsed().as_nanos() / self.config.tick.as_nanos();
        Tick(ticks as u64)
    }

    fn turn(&mut self) -> Result<(), DriverError> {
        self.replica.time(self.now());
        for _ in 0..INPUTS_MAX {
            let Ok(arrival) = self.arrivals.try_recv() else { break };
            self.arrived(arrival);
        }
        for _ in 0..INPUTS_MAX {
            let Ok(request) = self.requests.try_recv() else { break };
            self.requested(request);
        }
        while let Ok(news) = self.news.try_recv() {
            self.heard(news);
        }
        self.replica.turn(&mut self.desk);
        while let Some(receipt) = self.desk.log.turn()? {
            self.replica.persisted(receipt);
            self.replica.turn(&mut self.desk);
        }
        if self.desk.log.take_fetched() {
            self.replica.fetched();
            self.replica.turn(&mut self.desk);
        }
        self.desk.lanes.flush();
        self.draw_snapshot();
        self.settle();
        self.publish();
        if self.look_up_at <= Instant::now() {
            self.look_up_at = Instant::now() + LOOK_UP;
            self.look_up();
            self.doubt();
        }
        Ok(())
    }

    /// Waits for something to do.
    async fn wait(&mut self) {
        let nanos = self.config.tick.as_nanos() as u64;
        let tick = |at: Tick| self.started + Duration::from_nanos(nanos.saturating_mul(at.0));
        let taking = self
            .taking
            .as_ref()
            .filter(|taking| taking.is_drawing())
            .map(|_| Instant::now() + TAKING_REST);
        let due = self.replica.next_deadline().map(tick).into_iter().chain(taking);
        let due = due.chain(self.desk.log.next_deadline()).chain([self.look_up_at]).min();
        let due = due.unwrap_or(self.look_up_at);
        tokio::select! {
            biased;
            Some(arrival) = self.arrivals.recv() => self.arrived(arrival),
            Some(request) = self.requests.recv() => self.requested(request),
            Some(news) = self.news.recv() => self.heard(news),
            // A log that cannot be watched is looked at in time all the same.
            Ok(()) = self.desk.log.ready() => {}
            () = sleep_until(due.into()) => {}
        }
    }

    fn arrived(&mut self, arrival: Arrival) {
        match arrival {
            Arrival::Message(from, message) => self.message(from, message),
            Arrival::Talk(from, talk) => self.talk(from, talk),
            Arrival::Bulk(from, bulk) => self.desk.snapshots.bulk(from, bulk),
            Arrival::Broken(peer) => {
                self.replica.unreachable(peer);
                self.desk.snapshots.broken(peer);
                self.replica.snapshot_status(peer, SnapshotStatus::Failed);
            }
        }
    }

    fn message(&mut self, from: NodeId, message: Message) {
        if let Some(newcomer) = &self.desk.newcomer {
            let last = self.replica.core().status().last.index;
            if newcomer.stops(&message) {
                return;
            }
            if let Some(objection) = newcomer.objection(&message, last) {
                return self.desk.lanes.send(from, &objection);
            }
        }
        self.replica.message(from, message);
    }

    fn requested(&mut self, request: Request<M>) {
        let until = Tick(self.replica.core().now().0 + self.config.request_ticks());
        let ends = matches!(request, Request::Stop);
        if self.replica.fault().is_some() && !ends {
            return refuse_request(request);
        }
        match request {
            Request::Wish(proposal, answer) => self.replica.wish(proposal, answer, until),
            Request::Look(look) => self.replica.look(look, until),
            Request::Local(look) => look(self.replica.machine()),
            Request::Transfer(to, told) => self.transfer(to, told),
            Request::Snapshot(told) if self.taking.is_some() => self.wanted_next.push(told),
            Request::Snapshot(told) => {
                self.wanted.push(told);
                self.begin_snapshot();
            }
            Request::Meet(node, address) => self.desk.lanes.meet(node, address),
            Request::Stop if self.stopping.is_some() => {}
            Request::Stop => {
                self.stopping = Some(Tick(self.now().0 + self.config.election_timeout_ticks));
                self.hand_over();
            }
        }
    }

    fn heard(&mut self, news: News<M>) {
        match news {
            News::Taken(taken) => {
                self.taking = None;
                let file = taken.as_ref().ok().map(|meta| self.desk.snapshots.file(meta.last));
                self.tell_of_snapshot(file.as_ref());
                match taken {
                    Ok(meta) => self.compact(meta),
                    Err(error) => {
                        tracing::error!(%error, "a snapshot could not be written");
                        self.replica.machine().end_snapshot();
                    }
                }
                self.wanted = std::mem::take(&mut self.wanted_next);
                if !self.wanted.is_empty() {
                    self.begin_snapshot();
                }
            }
            News::Bulk(to, bulk) => {
                // Without a connection the thread that waits for an answer is ended.
                if matches!(bulk, Bulk::Piece(_)) && !self.desk.lanes.is_up(to) {
                    self.desk.snapshots.broken(to);
                }
                self.desk.lanes.bulk(to, &bulk);
            }
            News::Sending { to, alive } => {
                let status = if alive { SnapshotStatus::Moving } else { SnapshotStatus::Failed };
                self.replica.snapshot_status(to, status);
            }
            News::Arrived { from, message, machine } => {
                let meta = SnapshotMeta::clone(&message.snapshot);
                if meta.last.index > self.newest.borrow().last.index {
                    self.pace.taken(meta.last.index);
                    self.newest.replace(meta);
                }
                // The state machine that was being drawn may go.
                if let Some(taking) = &mut self.taking {
                    taking.give_up();
                }
                self.replica.install(from, message, machine);
            }
        }
    }

    /// A new node that has everything is as good as any other.
    fn settle(&mut self) {
        let Some(newcomer) = &mut self.desk.newcomer else { return };
        newcomer.look_at(&self.replica.core().status().hard);
        let until = Tick(self.replica.core().now().0 + self.config.request_ticks());
        if !newcomer.has_all(|look| self.replica.look(look, until)) {
            return;
        }
        match identity::settle(&self.config.data, &self.identity) {
            Ok(()) => self.desk.newcomer = None,
            Err(error) => {
                tracing::error!(%error, "the data folder cannot be written to");
                newcomer.try_later();
            }
        }
    }

    /// Tells those who watch what has changed.
    fn publish(&mut self) {
        let core = self.replica.core();
        let (conf_index, conf) = (core.conf_index(), core.conf());
        let changed = std::mem::replace(&mut self.conf_index, conf_index) != conf_index;
        let members = changed.then(|| conf.clone());
        if changed {
            self.look_up_at = self.started;
        }
        self.status.0.send_if_modified(|status| {
            let members = members.unwrap_or_else(|| std::mem::take(&mut status.members));
            let version = self.desk.lanes.command_version(&members);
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

    /// Looks up where the members are.
    fn look_up(&mut self) {
        let ConfState { voters, voters_outgoing, learners, .. } =
            self.replica.core().conf().clone();
        let all = voters.into_iter().chain(voters_outgoing).chain(learners);
        let machine = self.replica.machine();
        for id in all {
            // Either may be out of date: both are tried.
            let known = [self.config.members.get(&id).copied(), machine.address(id)];
            known.into_iter().flatten().for_each(|address| self.desk.lanes.meet(id, address));
        }
    }
}

fn refuse_request<M: StateMachine>(request: Request<M>) {
    match request {
        Request::Wish(_, answer) => refuse(answer),
        Request::Look(look) => look(Err(super::error::ReadError::Stopped)),
        // Whose channel closes has learned enough.
        Request::Local(_)
        | Request::Transfer(..)
        | Request::Snapshot(_)
        | Request::Meet(..)
        | Request::Stop => {}
    }
}
