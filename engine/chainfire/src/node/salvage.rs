//! Recovers state from the data directories of stopped members after a permanent loss of quorum.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use raft_core::{ConfState, EntryKind, GroupId, Index, LogId, SnapshotMeta};
use wal::inspect::{Export, Files, InspectError};
use wal::snapshot::FileWriter;

use super::identity;
use super::snapshots::{SnapshotDir, next_chunk};
use super::state_machine::StateMachine;

/// [`salvage`] failed, or recovered only part of the log.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// The WAL is missing, unreadable or locked by a running node.
    #[error("cannot read the WAL in {path}: {error}")]
    Log {
        /// The data directory.
        path: PathBuf,
        /// The underlying error.
        error: InspectError,
    },
    /// This directory belongs to a different cluster than the first one.
    #[error("{0} belongs to a different cluster than the first data directory")]
    Stranger(PathBuf),
    /// The directory has no entries, has a corrupt identity file, or lacks a readable snapshot of
    /// the entries purged from its log.
    #[error("no recoverable state in {0}: empty log, missing snapshot or corrupt NODE file")]
    Nothing(PathBuf),
    /// Reading a data directory or writing the snapshot failed. The kind is `InvalidInput` for a
    /// data directory of the Multi-Raft engine.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Describes the snapshot that [`salvage`] wrote.
#[derive(Debug)]
pub struct Salvaged {
    /// The ID of the salvaged cluster.
    pub cluster: u128,
    /// The last entry included.
    pub last: LogId,
    /// Set if later entries exist but could not be recovered. The snapshot is still usable.
    pub error: Option<SalvageError>,
}

/// Replays each data directory and writes the most advanced state to `out`, as a snapshot for
/// [`bootstrap_from_snapshot`](crate::bootstrap_from_snapshot). The directories are not modified.
///
/// The snapshot may include entries that were never committed. It may lack acknowledged writes
/// unless the directories of a majority are given. Check [`Salvaged::error`] for partial recovery.
///
/// # Errors
/// [`SalvageError`] if no snapshot could be produced, or a member is still running.
pub fn salvage<M: StateMachine>(
    dirs: &[PathBuf],
    group: GroupId,
    make: impl Fn() -> M,
    mut out: impl Write,
) -> Result<Salvaged, SalvageError> {
    let mut members = Vec::new();
    for path in dirs {
        identity::check_data_directory(path)
            .map_err(|foreign| io::Error::new(io::ErrorKind::InvalidInput, foreign))?;
        let nothing = || SalvageError::Nothing(path.clone());
        let identity = identity::read(path)?.ok_or_else(nothing)?;
        let failed = |error| SalvageError::Log { path: path.clone(), error };
        let files = Files::open(path.join("wal")).map_err(failed)?;
        let log = Export::open(files).map_err(failed)?;
        let end = log.log(group).map_or_else(|_| LogId::default(), |log| log.last_id());
        members.push((end, identity, path, log));
    }
    let cluster = members.first().map_or(0, |(_, identity, ..)| identity.cluster);
    if let Some((_, _, path, _)) = members.iter().find(|member| member.1.cluster != cluster) {
        return Err(SalvageError::Stranger((*path).clone()));
    }
    let mut uuids = dirs.iter().filter_map(|path| Some((super::cluster::uuid_of(path)?, path)));
    if let Some((_, path)) = uuids.next().and_then(|first| uuids.find(|other| other.0 != first.0)) {
        return Err(SalvageError::Stranger(path.clone()));
    }
    // Only replay shows how far a directory goes: its log may be corrupt or older than its
    // snapshot.
    let (mut best, mut errors) = (None::<(LogId, M, _)>, Vec::new());
    for (end, identity, path, mut log) in members {
        match replay(path, group, &make, &mut log) {
            Ok((machine, last, error)) => {
                errors.extend(error.map(|error| (end, error)));
                if best.as_ref().is_none_or(|(best, ..)| *best < last) {
                    best = Some((last, machine, identity.node));
                }
            }
            Err(error) => errors.push((end, error)),
        }
    }
    let errors = errors.into_iter().max_by_key(|(end, _)| *end);
    let Some((last, mut machine, node)) = best else {
        return Err(
            errors.map_or_else(|| SalvageError::Nothing(PathBuf::new()), |(_, error)| error)
        );
    };
    let error = errors.filter(|(end, _)| *end > last).map(|(_, error)| error);
    let conf = ConfState::of_voters([node]);
    let mut file = FileWriter::new(&mut out, group, &SnapshotMeta { last, conf })?;
    let mut more = machine.begin_snapshot();
    while more {
        let chunk;
        (chunk, more) = next_chunk(&mut machine);
        file.piece(&chunk)?;
    }
    file.finish()?.flush()?;
    Ok(Salvaged { cluster, last, error })
}

fn replay<M: StateMachine>(
    path: &Path,
    group: GroupId,
    make: &dyn Fn() -> M,
    log: &mut Export<Files>,
) -> Result<(M, LogId, Option<SalvageError>), SalvageError> {
    let found = SnapshotDir::at(path.join("snapshots"), group).newest(make)?;
    let (meta, mut machine) = found.unwrap_or_else(|| (SnapshotMeta::default(), make()));
    let first = log.log(group).map_or(Index(1), |log| log.first());
    let nothing = || SalvageError::Nothing(path.to_owned());
    if first > meta.last.index.next() {
        return Err(nothing());
    }
    let (mut last, mut error) = (meta.last, None);
    for entry in log.entries(group, last) {
        match entry {
            Ok(entry) => {
                if entry.kind == EntryKind::Normal {
                    machine.apply(entry.id, &entry.data);
                }
                last = entry.id;
            }
            Err(cause) => {
                error = Some(SalvageError::Log { path: path.to_owned(), error: cause });
                break;
            }
        }
    }
    if last.index > Index(0) { Ok((machine, last, error)) } else { Err(nothing()) }
}
