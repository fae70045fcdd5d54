//! What the folders of stopped members hold, when too few are left for a group.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use raft_core::{ConfState, EntryKind, GroupId, Index, LogId, SnapshotMeta};
use wal::inspect::{Export, Files, InspectError};
use wal::snapshot::FileWriter;

use super::identity;
use super::snapshots::{SnapshotDir, next_chunk};
use super::state_machine::StateMachine;

/// Why there is nothing to go on with, or not all.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// A folder is none of a member, or its log cannot be read.
    #[error("{path}: {error}")]
    Log {
        /// The folder.
        path: PathBuf,
        /// Why.
        error: InspectError,
    },
    /// The folders are of different clusters.
    #[error("{0} is of another cluster than the first folder")]
    Stranger(PathBuf),
    /// The members never had anything, or the log of the one that came furthest begins behind
    /// entries that no readable snapshot holds.
    #[error("{0}: nothing can be made of what is left there")]
    Nothing(PathBuf),
    /// Something cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// What was saved.
#[derive(Debug)]
pub struct Salvaged {
    /// The cluster.
    pub cluster: u128,
    /// The last entry in it.
    pub last: LogId,
    /// Why the rest of the log is not, if there is more.
    pub error: Option<SalvageError>,
}

/// Writes the state of a group, after the last entry that can be read of the member that came
/// furthest, as a snapshot for [`found`](super::found()): whether that entry was committed nobody
/// can tell. What was acknowledged last may be missing if most members are not among them. Nothing
/// in the folders is changed.
///
/// # Errors
/// [`SalvageError`]; also when a member runs.
pub fn salvage<M: StateMachine>(
    dirs: &[PathBuf],
    group: GroupId,
    make: impl Fn() -> M,
    mut out: impl Write,
) -> Result<Salvaged, SalvageError> {
    let mut members = Vec::new();
    for path in dirs {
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
    // How far a folder goes only its replay shows: its log may be damaged, or behind its snapshot.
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
