//! Recovers the Raft core and state machine from the data directory, and quarantines corrupt files
//! if the node is to be rebuilt from its peers.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use raft_core::{BootError, ConfState, Config, Index, RaftCore, SnapshotMeta, StorageError};
use wal::uring::DriverError;
use wal::{OpenError, SnapshotTable, WalConfig, WalStorage};

use super::config::NodeConfig;
use super::error::StartError;
use super::identity::{self, Identity};
use super::incarnations::Incarnations;
use super::log::Log;
use super::options::OnWalCorruption;
use super::snapshots::SnapshotDir;
use super::state_machine::StateMachine;

/// The state recovered from a data directory.
pub(super) struct Recovered<M> {
    pub(super) log: Log,
    pub(super) snapshot_dir: SnapshotDir,
    pub(super) newest: SnapshotTable,
    pub(super) core: RaftCore<WalStorage>,
    pub(super) machine: M,
}

/// Recovers the node's state. Blocks; call it in the runtime that will poll the WAL.
pub(super) fn recover<M: StateMachine>(
    config: &NodeConfig,
    on_corruption: OnWalCorruption,
    identity: &mut Identity,
    incarnations: &Incarnations,
    make: &dyn Fn() -> M,
) -> Result<Recovered<M>, StartError> {
    let path = config.data.join("wal");
    let is_missing = match fs::read_dir(&path) {
        Ok(mut files) => files.next().is_none(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    let opened = if is_missing && incarnations.has_run() && !identity.log_lost {
        Err(StartError::MissingWal { path })
    } else {
        open(config, identity, incarnations, make)
    };
    let error = match opened {
        Err(error) if is_damage(&error) => error,
        opened => return opened,
    };
    // An empty node that lists only itself would form a new group.
    let listed = config.members.len();
    if listed < 2 || !incarnations.is_redundant().unwrap_or(listed > 2) {
        tracing::error!(
            "cannot repair the log from peers: that needs two other voters, listed in the \
             configuration; salvage the data directories or restore a backup"
        );
        return Err(error);
    }
    if on_corruption == OnWalCorruption::Fail {
        tracing::error!("set on_wal_corruption to \"repair\" to rebuild this node from its peers");
        return Err(error);
    }
    let failed = |error| StartError::Folder { path: config.data.clone(), error };
    let quarantine = quarantine(&config.data, identity).map_err(failed)?;
    tracing::error!(
        quarantine = %quarantine.display(), cause = %error,
        "the log is corrupt and was quarantined; this node rebuilds it from its peers and does \
         not vote meanwhile"
    );
    open(config, identity, incarnations, make)
}

fn open<M: StateMachine>(
    config: &NodeConfig,
    identity: &Identity,
    incarnations: &Incarnations,
    make: &dyn Fn() -> M,
) -> Result<Recovered<M>, StartError> {
    let failed = |error| StartError::Folder { path: config.data.clone(), error };
    let wal = WalConfig {
        store: identity.store,
        segment_bytes: config.segment_bytes,
        ..WalConfig::new(config.data.join("wal"))
    };
    let (mut log, recovered) = Log::open(wal, config.group)?;
    log.wal().grow_segments_on_demand();
    let dir = SnapshotDir::open(config.data.join("snapshots"), config.group).map_err(failed)?;
    let found = dir.newest(make).map_err(failed)?;
    // Only a restore marks a directory as caught up before its first run.
    let is_restored = !identity.new && !incarnations.has_run() && recovered.groups.is_empty();
    if is_restored && found.is_none() {
        return Err(StartError::NoSnapshot { first: Index(0), path: dir.path().to_owned() });
    }
    let (meta, machine) = found.unwrap_or_else(|| (SnapshotMeta::default(), make()));
    let newest = SnapshotTable::default();
    newest.insert(config.group, meta);
    let members = if config.join { Vec::new() } else { config.members.keys().copied().collect() };
    let conf = ConfState::of_voters(members);
    let storage = WalStorage::new(log.wal().reader(), config.group, conf, &newest).nonblocking();
    let core = RaftCore::new(Config { seed: identity.incarnation, ..config.core()? }, storage);
    let core = core.map_err(|error| match error {
        BootError::SnapshotGap { first, .. } => {
            StartError::NoSnapshot { first, path: dir.path().to_owned() }
        }
        BootError::Storage(StorageError::Compacted) => {
            StartError::NoSnapshot { first: Index(0), path: dir.path().to_owned() }
        }
        error => StartError::Group(error),
    })?;
    Ok(Recovered { log, snapshot_dir: dir, newest, core, machine })
}

/// Returns whether `error` means lost data, as opposed to a mistake that the operator can undo.
const fn is_damage(error: &StartError) -> bool {
    match error {
        StartError::Log(DriverError::Open(error)) => !matches!(
            error,
            OpenError::Config(_)
                | OpenError::Io { .. }
                | OpenError::Locked { .. }
                | OpenError::NoDirectIo { .. }
                | OpenError::Version { .. }
                | OpenError::Features { .. }
                | OpenError::UnknownRecord { .. }
                | OpenError::WrongStore { .. }
                | OpenError::WrongCore { .. }
                | OpenError::TooManySegments { .. }
        ),
        StartError::Group(error) => !matches!(error, BootError::Config(_)),
        StartError::NoSnapshot { .. } | StartError::MissingWal { .. } => true,
        _ => false,
    }
}

/// Moves the WAL and snapshots into a new directory that `salvage` can read, and returns its path.
fn quarantine(data: &Path, identity: &mut Identity) -> io::Result<PathBuf> {
    // First, so that the node does not vote after a crash at any later point.
    identity::mark_log_lost(data, identity)?;
    let parent = data.join("quarantine");
    let target = parent.join(identity.incarnation.to_string());
    wal::private::create_dir(&target)?;
    identity::write(&target, identity)?;
    File::open(&parent)?.sync_all()?;
    // Snapshots without a WAL are a valid state; the reverse is not.
    for name in ["wal", "snapshots"] {
        if data.join(name).exists() {
            fs::rename(data.join(name), target.join(name))?;
            File::open(&target)?.sync_all()?;
            File::open(data)?.sync_all()?;
        }
    }
    Ok(target)
}
