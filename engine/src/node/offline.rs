//! What the folders of stopped nodes hold, read without a node: for the day on which too few are
//! left to run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use raft_core::{Entry, EntryKind, GroupId, Index, LogId};
use wal::OpenError;
use wal::inspect::{Export, Files, InspectError};

use crate::api::state_machine::{ApplyBatch, Replies, StateMachine};
use crate::io::identity;
use crate::io::identity::key_groups_of;
use crate::io::snapshot::dir::SnapshotDir;
use crate::io::snapshot::restore::restore_one;
use crate::shard::{CATALOGUE, Catalogue, Mark, Origin};

/// So many bytes of entries are applied together, about.
const BATCH_BYTES: usize = 1 << 20;

/// The data folder of a stopped node. Nothing in it is changed.
pub struct OfflineNode {
    path: PathBuf,
    cluster: u128,
    cores: Vec<Core>,
    /// Of cores whose logs cannot be read.
    failures: Vec<OfflineError>,
}

struct Core {
    path: PathBuf,
    log: Export<Files>,
    snapshots: SnapshotDir,
    /// By group number.
    replicas: BTreeMap<u64, OfflineReplica>,
}

/// What is left of a replica. Of several of one group the greatest came furthest: it has everything
/// that any majority of them acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OfflineReplica {
    /// It had not stopped because it contradicted its group.
    pub trusted: bool,
    /// The group, of whatever life.
    pub group: GroupId,
    /// The last entry of its log, or of a snapshot that was about to replace that.
    pub last: LogId,
}

/// A state that was made of what is left.
#[derive(Debug)]
pub struct Replayed<M> {
    /// The state.
    pub machine: M,
    /// Up to which entry.
    pub last: LogId,
    /// Why the log was not applied up to its end, if it was not.
    pub error: Option<OfflineError>,
}

/// Why something cannot be had from a folder.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// It is no data folder of a node.
    #[error("{0} is no data folder: it has no file NODE; give what the node's `data` setting says")]
    NoNode(PathBuf),
    /// A log cannot be read.
    #[error("{path}: {error}")]
    Log {
        /// Where it lies.
        path: PathBuf,
        /// Why.
        error: InspectError,
    },
    /// The records of replicas are of a later version, or none.
    #[error("{0}: what it says of its replicas is not understood; is the program older than it?")]
    Catalogue(PathBuf),
    /// The replica never had anything, or its log begins behind entries that no readable snapshot
    /// holds.
    #[error("{path}: nothing can be made of what is left of group {group}")]
    NoBeginning {
        /// Where it lies.
        path: PathBuf,
        /// The group.
        group: GroupId,
    },
    /// The replica had stopped: its log contradicts what its group has committed.
    #[error("{path}: the replica of group {group} had stopped, as it contradicted its group")]
    Contradicts {
        /// Where it lies.
        path: PathBuf,
        /// The group.
        group: GroupId,
    },
    /// Its log holds what this program does not understand.
    #[error("group {group} holds a command of a later version at {entry}; use the newer program")]
    Later {
        /// The group.
        group: GroupId,
        /// The first such entry.
        entry: LogId,
    },
}

impl OfflineError {
    fn is_of_a_running_node(&self) -> bool {
        let Self::Log { error: InspectError::Open(error), .. } = self else { return false };
        matches!(error, OpenError::Locked { .. })
    }
}

impl OfflineNode {
    /// Reads and proves the logs in a data folder. Those that cannot be read are passed over, see
    /// [`OfflineNode::failures`].
    ///
    /// # Errors
    /// [`OfflineError`]: it is no such folder, or its node runs.
    pub fn open(path: &Path) -> Result<Self, OfflineError> {
        let record = identity::of(path).ok_or_else(|| OfflineError::NoNode(path.to_owned()))?;
        let (mut cores, mut failures) = (Vec::new(), Vec::new());
        for core in 0..record.shards {
            match Core::open(path.join(format!("core-{core:03}"))) {
                Ok(core) => cores.push(core),
                Err(error) if error.is_of_a_running_node() => return Err(error),
                Err(error) => failures.push(error),
            }
        }
        Ok(Self { path: path.to_owned(), cluster: record.cluster, cores, failures })
    }

    /// The folder.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The identity of the cluster.
    #[must_use]
    pub fn cluster(&self) -> u128 {
        self.cluster
    }

    /// Over how many groups keys are spread; zero if the folder does not say. See
    /// [`key_groups_of`].
    #[must_use]
    pub fn key_groups(&self) -> u32 {
        key_groups_of(&self.path).unwrap_or(0)
    }

    /// What is wrong with cores of which nothing can be had.
    #[must_use]
    pub fn failures(&self) -> &[OfflineError] {
        &self.failures
    }

    /// The replica of a group of this number, whatever its life.
    #[must_use]
    pub fn replica(&self, number: u64) -> Option<OfflineReplica> {
        self.cores.iter().find_map(|core| core.replicas.get(&number).copied())
    }

    /// The state of a group after the last entry of its log that can be read, whether that was
    /// committed or not: `machine` makes an empty state machine that understands commands of this
    /// version.
    ///
    /// # Errors
    /// [`OfflineError`]: there is no state at all.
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
        Ok(Self { path, log, snapshots, replicas })
    }

    /// The newest snapshot from which the log goes on, or nothing yet if it goes back so far.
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
        // One that was added and has had nothing yet says nothing of its group.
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
    let (mut replies, mut taken) = (Replies::default(), 0);
    while taken < commands.len() {
        let mut batch = ApplyBatch::new(&commands[taken..], &mut replies);
        machine.apply(&mut batch);
        taken += batch.taken().max(1);
    }
    commands.clear();
}
