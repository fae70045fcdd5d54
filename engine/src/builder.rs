//! Starting and ending a node.

mod derived;
mod listeners;

use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use net::{ClientTls, ClientTlsFiles, Tls, TlsFiles};
use raft_core::{BootError, ConfState, GroupId, Index};

pub(crate) use self::derived::{beat_config, core_config, limits};
use self::derived::{own_hello, wal_config};
use self::listeners::Listeners;
use crate::catchup::CatchUp;
use crate::client::Client;
use crate::config::EngineConfig;
use crate::connections::Connections;
use crate::error::StartError;
use crate::handle::{ShardHandle, ShardTask};
use crate::host::sharing::Sharing;
use crate::host::{Host, Work};
use crate::identity::{self, Identity};
use crate::lanes::Lanes;
use crate::log::{self, ShardLog};
use crate::membership::catalogue::Origin;
use crate::membership::left_out::LeftOut;
use crate::membership::recovery::{bury_leftovers, founder, take_catalogue};
use crate::mesh::{Inlet, Mesh, Parcel, SendRefused};
use crate::metrics::ShardMetrics;
use crate::news::Events;
use crate::protocol::{ConnectionInfo, Protocol, ProtocolFactory};
use crate::ring::Ring;
use crate::runtime::{self, ShardThread};
use crate::scrape::Metrics;
use crate::shard::Shard;
use crate::snapshots::folder::Folder;
use crate::snapshots::transfers::Transfers;
use crate::snapshots::worker::Worker;
use crate::snapshots::{MachineFactory, SnapshotTable, restore};
use crate::state_machine::StateMachine;
use crate::storage::GroupLog;
use crate::strangers::Strangers;
use crate::view::NodeView;

/// Configurations that are looked for to be shared: a cluster has few that are the same in many
/// groups.
const CONFS_SHARED_MAX: usize = 64;

/// A running node. Dropping it shuts it down.
pub struct Engine {
    view: Arc<NodeView>,
    mesh: Mesh,
    threads: Vec<ShardThread>,
}

/// A node about to be started: see [`Engine::builder`].
pub struct EngineBuilder {
    config: EngineConfig,
    machines: Option<Arc<MachineFactory>>,
    protocol: Option<Arc<ProtocolFactory>>,
}

/// What a shard's thread starts from.
struct ShardSeed {
    index: usize,
    config: Arc<EngineConfig>,
    identity: Identity,
    view: Arc<NodeView>,
    mesh: Mesh,
    inlet: Inlet,
    machines: Arc<MachineFactory>,
    protocol: Option<Arc<ProtocolFactory>>,
    /// Its own, for peers and for clients.
    listeners: (Option<TcpListener>, Option<TcpListener>),
    tls: Option<Tls>,
    client_tls: Option<ClientTls>,
}

impl EngineBuilder {
    /// How the state machine of a group is made. Required.
    #[must_use]
    pub fn state_machine<F>(mut self, make: F) -> Self
    where
        F: Fn(GroupId) -> Box<dyn StateMachine> + Send + Sync + 'static,
    {
        self.machines = Some(Arc::new(make));
        self
    }

    /// How the protocol of a client connection is made. Without it clients are not served over TCP.
    #[must_use]
    pub fn protocol<F>(mut self, make: F) -> Self
    where
        F: Fn(ConnectionInfo) -> Box<dyn Protocol> + Send + Sync + 'static,
    {
        self.protocol = Some(Arc::new(make));
        self
    }

    /// Starts the node: returns when all its shards have recovered their logs and run.
    ///
    /// # Errors
    /// [`StartError`], one sentence that says what is wrong and what to do. Nothing runs then.
    pub fn start(self) -> Result<Engine, StartError> {
        let Self { config, machines, protocol } = self;
        config.validate()?;
        let machines = machines.ok_or(StartError::Config("a state machine is required"))?;
        check_memlock(config.shards)?;
        check_uring()?;
        // First: a port that is taken leaves an empty folder empty.
        let listeners = Listeners::bind(&config, protocol.is_some())?;
        let identity = identity::open(&config)?;
        log::warn_of_known_faults(&config.data);
        let config = EngineConfig { log_sync: config.log_sync.decided(&config.data)?, ..config };
        let fsync = match wal::probe_fsync(&config.data) {
            Ok(time) => Some(time),
            // A node starts on a full disk: it has reads to serve, and others to vote for.
            Err(wal::ProbeError::Full { .. }) => None,
            Err(error) => return Err(StartError::Disk { path: config.data.clone(), error }),
        };
        let view = NodeView::new(
            config.node,
            config.cluster_id,
            config.nodes.clone(),
            config.groups.clone(),
            config.shards,
            fsync,
        );
        let view = Arc::new(view.with_port_per_shard(config.client_port_per_shard));
        let (mesh, inlets) = Mesh::new(config.shards, &config.limits).map_err(StartError::Uring)?;
        let mut engine = Engine { view, mesh, threads: Vec::new() };
        engine.spawn(config, identity, inlets, machines, protocol, listeners)?;
        Ok(engine)
    }
}

impl Engine {
    /// Starts to build a node with these settings.
    #[must_use]
    pub fn builder(config: EngineConfig) -> EngineBuilder {
        EngineBuilder { config, machines: None, protocol: None }
    }

    /// What the node knows of itself, the cluster and the leaders.
    #[must_use]
    pub fn view(&self) -> Arc<NodeView> {
        Arc::clone(&self.view)
    }

    /// Counters, gauges and timings, also as text for Prometheus.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        Metrics::new(Arc::clone(&self.view))
    }

    /// What happens on the node from now on.
    #[must_use]
    pub fn events(&self) -> Events {
        self.view.newsroom().listen()
    }

    /// A way to send requests from any thread.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::new(self.mesh.clone(), Arc::clone(&self.view))
    }

    /// Runs something on a shard, with the shard's own handle. False if the shard has ended or is
    /// full.
    pub fn run_on(&self, shard: usize, task: impl FnOnce(&ShardHandle) + Send + 'static) -> bool {
        self.mesh.send(shard, Parcel::Task(ShardTask(Box::new(task)))).is_ok()
    }

    /// Waits until every group with a replica here knows its leader; false if that takes longer.
    #[must_use]
    pub fn wait_for_leaders(&self, timeout: Duration) -> bool {
        let until = Instant::now() + timeout;
        let node = self.view.node();
        let here = |g: &&crate::view::GroupSpec| g.replicas.contains(&node);
        loop {
            if self.view.groups().iter().filter(here).all(|g| self.view.leader(g.id).is_some()) {
                return true;
            }
            if Instant::now() >= until {
                return false;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Whether all shards still run: one ends by itself only when its ring has failed.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.view.shards().iter().any(|s| s.failed.read() != 0)
    }

    /// Ends the node: what is under way is finished or answered, the logs are closed. Blocks until
    /// done.
    pub fn shutdown(mut self) {
        self.end();
    }

    fn end(&mut self) {
        for shard in 0..self.threads.len() {
            while let Err(SendRefused::Full(_)) = self.mesh.send(shard, Parcel::Shutdown) {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        for thread in self.threads.drain(..) {
            if let Err(error) = thread.join() {
                tracing::error!(%error, "a shard ended badly");
            }
        }
    }

    fn spawn(
        &mut self,
        config: EngineConfig,
        identity: Identity,
        inlets: Vec<Inlet>,
        machines: Arc<MachineFactory>,
        protocol: Option<Arc<ProtocolFactory>>,
        mut listeners: Listeners,
    ) -> Result<(), StartError> {
        let tls = config.tls.as_ref().map(TlsFiles::load).transpose()?;
        let client_tls = config.client_tls.as_ref().map(ClientTlsFiles::load).transpose()?;
        let config = Arc::new(config);
        let processors = if config.pin { runtime::processors() } else { Vec::new() };
        let (started, reports) = mpsc::channel();
        for (index, inlet) in inlets.into_iter().enumerate() {
            let seed = ShardSeed {
                index,
                config: Arc::clone(&config),
                identity,
                view: Arc::clone(&self.view),
                mesh: self.mesh.clone(),
                inlet,
                machines: Arc::clone(&machines),
                protocol: protocol.clone(),
                listeners: listeners.of_next_shard(),
                tls: tls.clone(),
                client_tls: client_tls.clone(),
            };
            let report = started.clone();
            let name = format!("n{}-shard-{index}", config.node);
            let processor = processors.get(index % processors.len().max(1)).copied();
            let thread = runtime::spawn(&name, processor, move || run_shard(seed, report))?;
            self.threads.push(thread);
        }
        drop(started);
        for _ in 0..self.threads.len() {
            reports.recv().map_err(|_| StartError::Thread("it ended at once".into()))??;
        }
        Ok(())
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.end();
    }
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine").field("node", &self.view.node()).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for EngineBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EngineBuilder").field("config", &self.config).finish_non_exhaustive()
    }
}

/// Says that a shard has ended by itself, unless it is told otherwise: also when it panicked.
struct EndGuard {
    metrics: Arc<ShardMetrics>,
    as_asked: bool,
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        self.metrics.failed.set(u64::from(!self.as_asked));
    }
}

/// The life of a shard's thread.
fn run_shard(seed: ShardSeed, report: mpsc::Sender<Result<(), StartError>>) {
    let metrics = Arc::clone(&seed.view.shards()[seed.index]);
    let mut guard = EndGuard { metrics, as_asked: false };
    let opened = open_shard(seed);
    let (result, host) = match opened {
        Ok(host) => (Ok(()), Some(host)),
        Err(error) => (Err(error), None),
    };
    // The starter waits for this; if it is gone nobody wants the shard, and it is told to end.
    let _ = report.send(result);
    drop(report);
    if let Some(mut host) = host {
        host.run();
        guard.as_asked = host.was_shut_down();
    }
}

/// Recovers the log of a shard and puts its parts together.
fn open_shard(seed: ShardSeed) -> Result<Host, StartError> {
    let ShardSeed {
        index,
        config,
        identity,
        view,
        mesh,
        inlet,
        machines,
        protocol,
        listeners,
        tls,
        client_tls,
    } = seed;
    let now = Instant::now();
    let ring = Ring::new(&inlet).map_err(StartError::Uring)?;
    let sockets = Host::sockets(&ring).map_err(StartError::Uring)?;
    let (mut wal, mut recovered) =
        ShardLog::open(wal_config(index, &config, identity), config.log_sync)
            .map_err(|error| StartError::Wal { shard: index, error })?;
    view.shards()[index].wal_sync.set(wal.sync_number());
    let known = wal.register(&ring, config.shards);
    view.shards()[index].wal_registered_bytes.set(known as u64);
    let lost = log::lost_groups(&recovered);
    tracing::info!(
        shard = index,
        groups = recovered.groups.len(),
        bytes = recovered.bytes,
        millis = now.elapsed().as_millis() as u64,
        "log recovered"
    );
    let mut wal = wal;
    let catalogue = take_catalogue(index, &config, &mut wal, &recovered)?;
    let mut shard = Shard::new(index, limits(&config), Arc::clone(&view));
    shard.remember(&catalogue);
    shard.raft.share_beats(beat_config(&config, identity.incarnation));
    let make = Arc::clone(&machines);
    shard.snapshots.machines = Some(Rc::new(move |group| make(group)));
    let path = config.data.join(format!("core-{index:03}")).join("snapshots");
    let folder = Folder::open(path.clone())
        .map_err(|error| StartError::Folder { path: path.clone(), error })?;
    let found = folder.list().map_err(|error| StartError::Folder { path, error })?;
    let snapshots = SnapshotTable::default();
    let mut confs: Vec<Rc<ConfState>> = Vec::new();
    for origin in catalogue.origins().cloned() {
        let found_in_log = recovered.groups.remove(&origin.group).map(|found| found.hard_state);
        let hard = origin.hard_state(found_in_log);
        let Origin { group, conf, .. } = origin;
        if lost.contains(&group) {
            let left_out = LeftOut::new(config.node, group, (hard, conf), &wal.reader(), true);
            shard.leave_out(group, left_out, machines(group));
            continue;
        }
        let conf = shared(&mut confs, conf);
        // A file that was being installed when the node ended, on a disk that had nothing before:
        // the log does not know of it, nor do the promises that a lost disk had made.
        let begun = conf.voters.len() < 2 || wal.reader().last_index(group) > Index(0);
        let known = found.get(&group).filter(|_| begun).map(Vec::as_slice).unwrap_or_default();
        let machine = match restore(&folder, group, known, &*machines) {
            Some((machine, meta)) => {
                snapshots.borrow_mut().insert(group, meta);
                machine
            }
            None => machines(group),
        };
        let mut members = conf.voters.clone();
        // The one that the configuration names first campaigns first.
        let place = usize::try_from(group.number()).unwrap_or(usize::MAX).wrapping_sub(1);
        let named = config.groups.get(place).filter(|spec| spec.id == group);
        if let Some(first) = named.and_then(|spec| spec.replicas.first()) {
            members.sort_by_key(|member| member != first);
        }
        let table = SnapshotTable::clone(&snapshots);
        let storage = GroupLog::new(wal.reader(), group, hard, Rc::clone(&conf), table);
        let core = core_config(&config, group);
        match shard.create(group, members, core, storage, machine) {
            Err(StartError::Group {
                group: id,
                error: BootError::SnapshotGap { snapshot, first },
            }) => {
                tracing::error!(
                    group = %id, %snapshot, log_begins_at = %first, folder = %folder,
                    "the replica of this group does not run: its log begins behind the newest \
                     snapshot that can be read, and nothing here holds what came before. The other \
                     groups run. It runs again when its leader has sent it a snapshot; without a \
                     leader, stop this node, copy the newest file of this group from the same \
                     folder of another node into this one, and start again"
                );
                let began = (hard, ConfState::clone(&conf));
                let left_out = LeftOut::new(config.node, group, began, &wal.reader(), false);
                shard.leave_out(group, left_out, machines(group));
            }
            created => created?,
        }
        shard.begin_replay(group, |applied| wal.reader().rest(group, applied));
        shard.members_changed(group);
    }
    bury_leftovers(index, &catalogue, &mut wal, &recovered, &folder, &found)?;
    shard.membership.founder = Some(founder(&config, &wal, &snapshots));
    let worker = start_worker(index, &config, mesh.clone(), folder)?;
    let own = own_hello(index, &config, identity);
    let lanes =
        Lanes::new(own, &view.nodes(), &config.limits, tls.clone(), &view.shards()[index], now);
    let mut host = Host {
        index,
        shard,
        ring,
        wal,
        sockets,
        strangers: Strangers::new(tls),
        worker,
        transfers: Transfers::new(config.snapshot_bytes_per_second),
        catchup: CatchUp::default(),
        snapshots,
        lanes,
        connections: Connections::new(
            index,
            config.limits.clone(),
            Arc::clone(&view.shards()[index]),
            client_tls,
        ),
        protocol,
        handle: ShardHandle::new(index, Arc::clone(&view)),
        work: Work::new(mesh.shards()),
        mesh,
        inlet,
        metrics: Arc::clone(&view.shards()[index]),
        view,
        tick: config.tick,
        lease_ticks: config.lease_ticks(),
        connections_max: config.limits.connections,
        farewell: config.client_farewell,
        sharing: (!config.pin).then(|| Sharing::new(Instant::now())),
    };
    host.listen(listeners.0, listeners.1);
    Ok(host)
}

/// The one copy of a configuration, if it is among the first that there were.
fn shared(known: &mut Vec<Rc<ConfState>>, conf: ConfState) -> Rc<ConfState> {
    if let Some(known) = known.iter().find(|known| ***known == conf) {
        return Rc::clone(known);
    }
    let conf = Rc::new(conf);
    if known.len() < CONFS_SHARED_MAX {
        known.push(Rc::clone(&conf));
    }
    conf
}

/// Starts the thread that works on the snapshot files of a shard; its news come as parcels.
fn start_worker(
    index: usize,
    config: &EngineConfig,
    mesh: Mesh,
    folder: Folder,
) -> Result<Worker, StartError> {
    let report = move |news| match mesh.send(index, Parcel::Snapshot(news)) {
        Err(SendRefused::Full(Parcel::Snapshot(news))) => Some(news),
        _ => None,
    };
    let name = format!("n{}-snap-{index}", config.node);
    let bytes_max = config.limits.snapshot_file_bytes;
    Worker::start(name, folder, bytes_max, report)
        .map_err(|error| StartError::Thread(error.to_string()))
}

fn check_memlock(shards: usize) -> Result<(), StartError> {
    let need_kib = runtime::MEMLOCK_KIB;
    match log::memlock_kib().filter(|have_kib| *have_kib < need_kib) {
        Some(have_kib) => Err(StartError::Memlock { have_kib, need_kib, shards }),
        None => Ok(()),
    }
}

fn check_uring() -> Result<(), StartError> {
    io_uring::IoUring::new(2).map(drop).map_err(StartError::Uring)
}
