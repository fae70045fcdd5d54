//! Reads the data directories of stopped nodes, for recovery after a quorum is lost.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use raft_core::{Entry, EntryKind, GroupId, Index, LogId};
use wal::OpenError;
use wal::inspect::{Export, Files, InspectError};

use crate::api::state_machine::StateMachine;
use crate::io::identity;
use crate::io::identity::key_groups_of;
use crate::io::layout::shard_dir;
use crate::io::snapshot::dir::SnapshotDir;
use crate::io::snapshot::restore::restore_one;
use crate::procedure::Rebuilt;
use crate::shard::{CATALOGUE, Catalogue, Mark, Origin};

/// The approximate size of an apply batch, in bytes.
const BATCH_BYTES: usize = 1 << 20;

/// Read-only access to the data directory of a stopped node.
pub struct OfflineNode {
    path: PathBuf,
    cluster: u128,
    cores: Vec<Core>,
    /// The errors of shards whose WAL cannot be read.
    failures: Vec<OfflineError>,
}

struct Core {
    path: PathBuf,
    log: Export<Files>,
    snapshots: SnapshotDir,
    /// Keyed by group number.
    replicas: BTreeMap<u64, OfflineReplica>,
    /// The groups that were destroyed, as opposed to moved to other nodes.
    destroyed: Vec<GroupId>,
}

/// A replica found on disk. Among the replicas of a group, the greatest by `Ord` is the most up to
/// date: it has every entry that a majority of them acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OfflineReplica {
    /// `false` if the replica had stopped because its log conflicts with committed entries.
    pub trusted: bool,
    /// The group ID, including its generation.
    pub group: GroupId,
    /// The last entry of its log, or of a snapshot that was about to replace the log.
    pub last: LogId,
}

/// The result of [`OfflineNode::replay`].
#[derive(Debug)]
pub struct Replayed<M> {
    /// The rebuilt state machine.
    pub machine: M,
    /// The last applied entry.
    pub last: LogId,
    /// Set if the replay stopped before the end of the log, or the replica is not trusted.
    pub error: Option<OfflineError>,
}

/// The reason data could not be recovered from a data directory.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The path is not a data directory of the engine. The message says if it is ChainFire's.
    #[error("{}", describe_no_node(.0))]
    NoNode(PathBuf),
    /// A WAL cannot be read.
    #[error("{path}: {error}")]
    Log {
        /// The directory.
        path: PathBuf,
        /// The cause.
        error: InspectError,
    },
    /// The replica catalogue is invalid or was written by a newer version.
    #[error("{0}: cannot decode the replica catalogue; a newer version may have written it")]
    Catalogue(PathBuf),
    /// The replica is missing or empty, or no readable snapshot covers the entries before its log.
    #[error("{path}: cannot recover group {group}: no usable snapshot or complete log")]
    NoBeginning {
        /// The directory.
        path: PathBuf,
        /// The group.
        group: GroupId,
    },
    /// The replica had stopped because its log conflicts with committed entries.
    #[error(
        "{path}: the replica of group {group} had stopped because its log conflicts with \
         committed entries"
    )]
    Contradicts {
        /// The directory.
        path: PathBuf,
        /// The group.
        group: GroupId,
    },
    /// The log contains a command that this version does not support.
    #[error("group {group} has a command from a newer version at entry {entry}; use that version")]
    Later {
        /// The group.
        group: GroupId,
        /// The first such entry.
        entry: LogId,
    },
}

/// Looks at the directory again, because the released variant has room only for the path.
fn describe_no_node(path: &Path) -> String {
    match identity::check_data_directory(path) {
        Err(foreign) => foreign.to_string(),
        Ok(()) => format!(
            "{} is not a data directory: it has no valid NODE file; pass the path from the node's \
             `data` setting",
            path.display()
        ),
    }
}

impl OfflineError {
    fn is_of_a_running_node(&self) -> bool {
        let Self::Log { error: InspectError::Open(error), .. } = self else { return false };
        matches!(error, OpenError::Locked { .. })
    }
}

impl OfflineNode {
    /// Opens a data directory and verifies its WALs. Unreadable ones are skipped and listed by
    /// [`OfflineNode::failures`].
    ///
    /// # Errors
    /// [`OfflineError`] if the path is not a data directory or its node is running.
    pub fn open(path: &Path) -> Result<Self, OfflineError> {
        let record = identity::of(path).ok_or_else(|| OfflineError::NoNode(path.to_owned()))?;
        let (mut cores, mut failures) = (Vec::new(), Vec::new());
        for core in 0..record.layout.shards {
            match Core::open(shard_dir(path, record.layout, core)) {
                Ok(core) => cores.push(core),
                Err(error) if error.is_of_a_running_node() => return Err(error),
                Err(error) => failures.push(error),
            }
        }
        Ok(Self { path: path.to_owned(), cluster: record.cluster, cores, failures })
    }

    /// Returns the path of the data directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the cluster ID.
    #[must_use]
    pub fn cluster(&self) -> u128 {
        self.cluster
    }

    /// Returns the [cluster UUID](crate::NodeView::cluster_uuid), if the directory has one.
    #[must_use]
    pub fn cluster_uuid(&self) -> Option<u128> {
        crate::io::cluster::uuid_of(&self.path)
    }

    /// Returns the stored number of key groups, or 0 if there is none. See [`key_groups_of`].
    #[must_use]
    pub fn key_groups(&self) -> u32 {
        key_groups_of(&self.path).unwrap_or(0)
    }

    /// Returns the errors of the shards that could not be read.
    #[must_use]
    pub fn failures(&self) -> &[OfflineError] {
        &self.failures
    }

    /// Returns the replica with this group number, in any generation.
    #[must_use]
    pub fn replica(&self, number: u64) -> Option<OfflineReplica> {
        self.cores.iter().find_map(|core| core.replicas.get(&number).copied())
    }

    /// Returns all replicas, in no particular order.
    pub fn replicas(&self) -> impl Iterator<Item = OfflineReplica> + '_ {
        self.cores.iter().flat_map(|core| core.replicas.values().copied())
    }

    /// Returns the groups that this node knew to be destroyed, at most one generation per number.
    pub fn destroyed(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.cores.iter().flat_map(|core| core.destroyed.iter().copied())
    }

    /// Rebuilds the state of a group up to its last readable entry, **including uncommitted
    /// entries**. `machine` creates an empty state machine that supports `command_version`.
    ///
    /// # Errors
    /// [`OfflineError`] if no state can be rebuilt. A partial replay sets [`Replayed::error`]
    /// instead.
    pub fn replay<M: StateMachine>(
        &mut self,
        group: GroupId,
        command_version: u8,
        machine: impl Fn() -> M,
    ) -> Result<Replayed<M>, OfflineError> {
        let found = self.replica(group.number()).filter(|found| found.group == group);
        let is_here = |core: &&mut Core| core.replicas.contains_key(&group.number());
        let (Some(found), Some(core)) = (found, self.cores.iter_mut().find(is_here)) else {
            return Err(OfflineError::NoBeginning { path: self.path.clone(), group });
        };
        let mut state = core.begin(group, machine)?;
        state.error = core.replay_log(group, command_version, &mut state).err();
        if !found.trusted {
            let path = core.path.clone();
            state.error.get_or_insert(OfflineError::Contradicts { path, group });
        }
        Ok(state)
    }
}

impl Core {
    fn open(path: PathBuf) -> Result<Self, OfflineError> {
        let failed = |error| OfflineError::Log { path: path.clone(), error };
        let files = Files::open(path.join("wal")).map_err(failed)?;
        let mut log = Export::open(files).map_err(failed)?;
        let records = log.entries(CATALOGUE, LogId::default()).collect::<Result<Vec<_>, _>>();
        let catalogue = Catalogue::read(&records.map_err(failed)?);
        let catalogue = catalogue.ok_or_else(|| OfflineError::Catalogue(path.clone()))?;
        let snapshots = SnapshotDir::at(path.join("snapshots"));
        let taken = snapshots.list().unwrap_or_default();
        let of = |&Origin { group, .. }: &Origin| {
            let trusted = catalogue.marks.get(&group) != Some(&Mark::Stopped);
            let last = log.log(group).map_or_else(|_| LogId::default(), |log| log.last_id());
            let end = |index: &Index| Some(snapshots.read(group, *index).ok()?.meta().last);
            let last = taken.get(&group).into_iter().flatten().filter_map(end).fold(last, Ord::max);
            (group.number(), OfflineReplica { trusted, group, last })
        };
        let replicas = catalogue.origins().map(of).collect();
        let destroyed = catalogue.tombstones().filter(|t| t.gone).map(|t| t.group).collect();
        Ok(Self { path, log, snapshots, replicas, destroyed })
    }

    /// Returns the state to replay from: the latest readable snapshot that the log continues, or an
    /// empty state if the log is complete.
    fn begin<M: StateMachine>(
        &self,
        group: GroupId,
        machine: impl Fn() -> M,
    ) -> Result<Replayed<M>, OfflineError> {
        let (first, end) =
            self.log.log(group).map_or((Index(1), Index(0)), |log| (log.first(), log.last()));
        let known = self.snapshots.list().unwrap_or_default().remove(&group).unwrap_or_default();
        let usable = known.iter().filter(|index| index.next() >= first);
        let mut restored = usable.filter_map(|index| {
            restore_one(&self.snapshots, group, *index, || Box::new(machine())).ok()
        });
        if let Some((machine, meta)) = restored.next() {
            return Ok(Replayed { machine: *machine, last: meta.last, error: None });
        }
        // An empty log does not imply an empty group: the replica may have just joined.
        if first > Index(1) || end == Index(0) {
            return Err(OfflineError::NoBeginning { path: self.path.clone(), group });
        }
        Ok(Replayed { machine: machine(), last: LogId::default(), error: None })
    }

    fn replay_log<M: StateMachine>(
        &mut self,
        group: GroupId,
        command_version: u8,
        state: &mut Replayed<M>,
    ) -> Result<(), OfflineError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let mut entries = self.log.entries(group, state.last);
        let ended = loop {
            let entry = match entries.next() {
                None => break Ok(()),
                Some(Err(error)) => {
                    break Err(OfflineError::Log { path: self.path.clone(), error });
                }
                Some(Ok(entry)) => entry,
            };
            if entry.kind == EntryKind::Normal {
                if state.machine.command_version(&entry.data) > command_version {
                    break Err(OfflineError::Later { group, entry: entry.id });
                }
                bytes += entry.data.len();
                batch.push(entry.clone());
            }
            state.last = entry.id;
            if bytes > BATCH_BYTES {
                apply(&mut state.machine, &mut batch);
                bytes = 0;
            }
        };
        apply(&mut state.machine, &mut batch);
        ended
    }
}

fn apply(machine: &mut impl StateMachine, commands: &mut Vec<Entry>) {
    // An in-memory state machine returns no error.
    let _ = machine.apply_all(commands);
    commands.clear();
}
