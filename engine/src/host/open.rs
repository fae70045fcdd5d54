//! Shard startup: recovers the WAL and the replicas, and assembles the [`Host`].

use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Instant;

use net::identity::ClusterIdentity;
use net::{ClientTls, Hello, Tls};
use raft_core::{BootError, ConfState, Index};
use wal::{SnapshotTable, WalConfig, WalStorage};

use super::disk::start_workers;
use super::handle::ShardHandle;
use super::listener::ClientListener;
use super::mesh::{Mesh, MeshReceiver, SendError, ShardMessage};
use super::node_messages::NodeMessages;
use super::recovery::{delete_destroyed, load_catalogue, replica_factory};
use super::repair::NodeRepair;
use super::shrink::WalShrinker;
use super::shutdown::{EndGuard, Shutdown};
use super::sleep::Pacing;
use super::sync_delay::SyncDelays;
use super::tasks::Scheduler;
use super::time::SLICE;
use super::yielding::YieldPolicy;
use super::{Host, Work};
use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::api::messenger::{MessageHandler, Messenger};
use crate::api::protocol::WorkerFactory;
use crate::api::state_machine::MachineFactory;
use crate::api::view::NodeView;
use crate::io::catchup::CatchUp;
use crate::io::disk::SharedStore;
use crate::io::foreground::Foreground;
use crate::io::identity::Identity;
use crate::io::log;
use crate::io::ring::{Ring, TAG_WAL};
use crate::io::snapshot::dir::SnapshotDir;
use crate::io::snapshot::restore::restore;
use crate::io::snapshot::worker::Worker;
use crate::io::versions::KnownVersions;
use crate::shard::{InactiveReplica, LeaderPolicy, Origin, Shard, core_config, limits};
use crate::transport::client::Connections;
use crate::transport::peer::PeerConnections;
use crate::transport::peer::handshake::Handshakes;
use crate::transport::snapshots::Transfers;

/// Maximum distinct configurations to deduplicate. A cluster has few, each used by many groups.
const CONFS_SHARED_MAX: usize = 64;
/// With on-disk state machines, the database needs the memory. So the shards divide the size of one
/// WAL's tail cache among them, down to this.
const DISK_TAIL_CACHE_BYTES_MIN: usize = 8 << 20;

/// The code of the embedder that runs on every shard.
#[derive(Clone)]
pub(crate) struct Application {
    pub(crate) machines: Arc<MachineFactory>,
    /// Set if the state machines are on disk. `machines` then creates their placeholders.
    pub(crate) store: Option<SharedStore>,
    pub(crate) node_messages: Option<(Messenger, Arc<MessageHandler>)>,
    pub(crate) worker: Option<Arc<WorkerFactory>>,
    pub(crate) leaders: LeaderPolicy,
    /// Set if this node adds the nodes that ask for it.
    pub(crate) join_requests: Option<SyncSender<Hello>>,
    /// The embedder's code does not call glommio.
    pub(crate) is_glommio_optional: bool,
    /// Set in a test cluster.
    pub(crate) sync_delays: Option<SyncDelays>,
}

/// The inputs of a shard's thread.
pub(crate) struct ShardInit {
    pub(crate) index: usize,
    pub(crate) config: Arc<EngineConfig>,
    pub(crate) identity: Identity,
    pub(crate) cluster: ClusterIdentity,
    pub(crate) repair: NodeRepair,
    /// For shard 0.
    pub(crate) versions: Option<KnownVersions>,
    pub(crate) view: Arc<NodeView>,
    pub(crate) mesh: Mesh,
    pub(crate) receiver: MeshReceiver,
    pub(crate) application: Application,
    /// This shard's listeners for peers and for clients.
    pub(crate) listeners: (Option<TcpListener>, Vec<ClientListener>),
    pub(crate) tls: Option<Tls>,
    pub(crate) client_tls: Option<ClientTls>,
}

/// Recovers the WAL and replicas of a shard, and builds its host.
pub(crate) fn open_shard(seed: ShardInit) -> Result<Host, StartError> {
    let ShardInit {
        index,
        config,
        identity,
        cluster,
        repair,
        versions,
        view,
        mesh,
        receiver,
        application,
        listeners,
        tls,
        client_tls,
    } = seed;
    let Application { machines, store, node_messages, leaders, join_requests, .. } = application;
    let end = EndGuard::new(Arc::clone(&view.shards()[index]));
    let now = Instant::now();
    let ring = Ring::new(&receiver).map_err(StartError::Uring)?;
    let sockets = Host::sockets(&ring).map_err(StartError::Uring)?;
    let mut wal_config = wal_config(index, &config, identity);
    if store.is_some() {
        let share = wal_config.tail_cache_bytes_max / config.shards;
        wal_config.tail_cache_bytes_max = share.max(DISK_TAIL_CACHE_BYTES_MIN);
    }
    let (mut wal, mut recovered) = repair.open_wal(index, &config, wal_config)?;
    view.shards()[index].wal_sync.set(wal.sync_number());
    let known = wal.register(&ring, config.shards);
    view.shards()[index].wal_registered_bytes.set(known as u64);
    let shard_dir = config.data.join(format!("core-{index:03}"));
    let rebuildable = repair.preserve_corrupt_entries(&config, &shard_dir, &recovered);
    let lost = match repair.is_automatic {
        true => wal::isolate::groups_of(&recovered.lost),
        false => log::lost_groups(&recovered),
    };
    tracing::info!(
        shard = index,
        groups = recovered.groups.len(),
        bytes = recovered.bytes,
        millis = now.elapsed().as_millis() as u64,
        "WAL recovered"
    );
    let mut wal = wal;
    let catalogue = load_catalogue(index, &config, &mut wal, &recovered, &repair)?;
    let mut shard = Shard::new(index, limits(&config).with_slice(SLICE), Arc::clone(&view));
    shard.catch_panics();
    shard.set_leader_policy(leaders);
    shard.remember(&catalogue);
    shard.enable_repair(repair.incarnations, repair.is_automatic);
    shard.coalesce_heartbeats(&config, identity.incarnation);
    let make = Arc::clone(&machines);
    shard.set_machines(Rc::new(move |group| make(group)));
    let path = shard_dir.join("snapshots");
    let dir = SnapshotDir::open(path.clone())
        .map_err(|error| StartError::Folder { path: path.clone(), error })?
        .listed_in(view.transfer_table());
    let found = dir.list().map_err(|error| StartError::Folder { path, error })?;
    let snapshots = SnapshotTable::default();
    shard.set_replica_factory(replica_factory(&config, &wal, &snapshots));
    let disk = store.map(|store| {
        start_workers(&store, (index, mesh.clone()), &config, (&mut shard, &catalogue), dir.clone())
    });
    let disk = disk.transpose()?;
    let mut confs: Vec<Rc<ConfState>> = Vec::new();
    for origin in catalogue.origins().cloned() {
        let found_in_log = recovered.groups.remove(&origin.group).map(|found| found.hard_state);
        let hard = origin.hard_state(found_in_log);
        let Origin { group, conf, .. } = origin;
        let conf = shared(&mut confs, conf);
        let storage = || {
            WalStorage::new(wal.reader(), group, Rc::clone(&conf), &snapshots)
                .with_hard_state(hard)
                .nonblocking()
        };
        let inactive = |corrupt| {
            InactiveReplica::new(config.node, (hard, ConfState::clone(&conf)), &storage(), corrupt)
        };
        let files = found.get(&group).map_or(&[][..], Vec::as_slice);
        if lost.contains(&group) {
            shard.add_inactive(group, inactive(true), machines(group));
            shard.note_fault(group, "its log is corrupt");
            if disk.is_some() {
                shard.recover_on_disk(group, None, files);
            }
            if rebuildable.contains(&group) {
                shard.allow_rebuild(group);
            }
            continue;
        }
        // With an empty log and several initial voters, a snapshot file comes from an interrupted
        // installation on an empty disk. Ignore it: neither the log nor the record of a lost
        // predecessor accounts for it.
        let begun = conf.voters.len() < 2 || wal.reader().last_index(group) > Index(0);
        let known = if begun { files } else { &[] };
        let mut members = conf.voters.clone();
        // The voter listed first in the configuration campaigns first.
        let place = usize::try_from(group.number()).unwrap_or(usize::MAX).wrapping_sub(1);
        let named = config.groups.get(place).filter(|spec| spec.id == group);
        if let Some(first) = named.and_then(|spec| spec.replicas.first()) {
            members.sort_by_key(|member| member != first);
        }
        if disk.is_some() {
            let newest =
                known.iter().find_map(|it| Some(dir.read(group, *it).ok()?.meta().clone()));
            let is_preferred = members.first() == Some(&config.node);
            shard.open_on_disk(group, inactive(false), is_preferred, (files, newest));
            continue;
        }
        let machine = match restore(&dir, group, known, &*machines) {
            Some((machine, meta)) => {
                snapshots.insert(group, meta);
                machine
            }
            None => machines(group),
        };
        let core = core_config(&config, group);
        match shard.create(group, members, core, storage(), machine) {
            Err(StartError::Group {
                group: id,
                error: BootError::SnapshotGap { snapshot, first },
            }) => {
                tracing::error!(
                    group = %id, %snapshot, first_index = %first, dir = %dir,
                    "replica not started: entries are missing between its latest readable \
                     snapshot and its log. Other groups are unaffected. It recovers when another \
                     replica sends a snapshot"
                );
                shard.add_inactive(group, inactive(false), machines(group));
                shard.note_fault(group, "entries are missing between its snapshot and its log");
            }
            created => created?,
        }
    }
    for &Origin { group, .. } in catalogue.origins() {
        shard.begin_replay(group, |applied| wal.reader().rest(group, applied));
    }
    delete_destroyed(index, &catalogue, &mut wal, &recovered, &dir, &found)?;
    let worker = start_worker(index, &config, mesh.clone(), dir, Arc::clone(&view))?;
    let mut own = own_hello(index, &config, identity);
    if node_messages.is_some() {
        own.features |= net::FEATURE_NODE_MESSAGES;
    }
    if index == 0 {
        cluster.set_members(shard.nodes().iter().map(|node| node.id));
    }
    let peers = PeerConnections::new(
        (own, cluster.clone()),
        &view.nodes(),
        &config.limits,
        tls.clone(),
        &view.shards()[index],
        now,
    );
    let tasks = Scheduler::new(Arc::clone(receiver.waker()), Arc::clone(&view.shards()[index]));
    let mut host = Host {
        index,
        shard,
        ring,
        wal,
        delayed_syncs: application.sync_delays.map(|it| it.of_shard(config.node, index)),
        shrinker: disk.is_some().then(|| WalShrinker::new(config.segment_bytes, recovered.bytes)),
        sockets,
        handshakes: Handshakes::new(cluster, tls, join_requests),
        relays: Default::default(),
        worker,
        disk,
        transfers: Transfers::new(config.snapshot_bytes_per_second)
            .listed_in(view.transfer_table()),
        foreground: Foreground::new(view.shards()),
        catchup: CatchUp::default(),
        snapshots,
        peers,
        versions,
        connections: Connections::new(
            index,
            config.limits.clone(),
            Arc::clone(&view.shards()[index]),
            client_tls,
            receiver.waker().clone(),
            application.worker.map(|make| make(index)),
        ),
        node_messages: node_messages
            .filter(|_| index == 0)
            .map(|parts| NodeMessages::new(config.node, parts, receiver.waker().clone())),
        handle: ShardHandle::new(index, Arc::clone(&view), tasks),
        pacing: Pacing::default(),
        phases: Default::default(),
        end,
        shutdown: Shutdown::Running,
        work: Work::new(mesh.shards()),
        mesh,
        receiver,
        metrics: Arc::clone(&view.shards()[index]),
        view,
        tick: config.tick,
        lease_ticks: config.lease_ticks(),
        connections_max: config.limits.connections,
        max_clients_reply: config.max_clients_reply,
        yielding: (!config.pin).then(|| YieldPolicy::new(Instant::now())),
    };
    host.listen(listeners.0, listeners.1);
    host.start();
    Ok(host)
}

/// Returns a shared copy of `conf`, for the first [`CONFS_SHARED_MAX`] distinct configurations.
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

/// Starts the snapshot worker of a shard. Its results arrive through the mesh.
fn start_worker(
    index: usize,
    config: &EngineConfig,
    mesh: Mesh,
    dir: SnapshotDir,
    view: Arc<NodeView>,
) -> Result<Worker, StartError> {
    let report = move |event| match mesh.send(index, ShardMessage::Snapshot(event)) {
        Err(SendError::Full(ShardMessage::Snapshot(event))) => Some(event),
        _ => None,
    };
    let name = format!("n{}-snap-{index}", config.node);
    let bytes_max = config.limits.snapshot_file_bytes;
    Worker::start(name, dir, bytes_max, view, report)
        .map_err(|error| StartError::Thread(error.to_string()))
}

fn wal_config(index: usize, config: &EngineConfig, identity: Identity) -> WalConfig {
    WalConfig {
        core: u32::try_from(index).unwrap_or(u32::MAX),
        store: identity.store,
        segment_bytes: config.segment_bytes,
        space_bytes_max: config.log_space_bytes_max,
        on_corruption: config.on_wal_corruption,
        tag: TAG_WAL,
        ..WalConfig::new(config.data.join(format!("core-{index:03}")).join("wal"))
    }
}

pub(crate) fn own_hello(index: usize, config: &EngineConfig, identity: Identity) -> Hello {
    Hello {
        protocol_version: net::PROTOCOL_VERSION,
        cluster_id: config.cluster_id,
        node: config.node,
        incarnation: identity.incarnation,
        shard: u32::try_from(index).unwrap_or(u32::MAX),
        shards: u32::try_from(config.shards).unwrap_or(u32::MAX),
        features: net::identity::ENGINE_FEATURES,
        command_version: config.command_version,
        key_groups: config.key_groups,
    }
    .with_bootstrap_shards(identity.bootstrap_shards)
}
