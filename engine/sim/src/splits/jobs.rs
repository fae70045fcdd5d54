//! The users of `ClusterAdmin`. A *job* repeats its call after each error or interruption.

use std::path::Path;

use engine::internal::procedure::{Files as _, Procedures};
use engine::{ClusterAdminError, GroupId, Index, LogId, NodeId};
use oneshot::TryRecvError;

use super::{Count, SplitEvent, Splits};
use crate::calls::{CallIo, MemoryFiles, Operation, Procedure, TIMEOUT};
use crate::cluster::Cluster;
use crate::snapshots::Snapshot;

/// The longest pause until a job looks for the result of its call, and until it repeats the call.
const POLL_MS_MAX: u64 = 40;
const RETRY_MS_MAX: u64 = 200;
/// The file of a recovery or an export.
const PATH: &str = "/state";

/// The arguments of a job's calls.
#[derive(Clone, Debug)]
pub(super) enum Arguments {
    Split {
        parent: GroupId,
        number: u64,
        key: u8,
    },
    Recovery {
        group: GroupId,
        voters: Vec<NodeId>,
    },
    /// `committed` is the group's commit index before the first call.
    Export {
        group: GroupId,
        committed: Index,
    },
}

impl Arguments {
    /// Returns the group that the call has created or exported.
    async fn call(self, io: CallIo) -> Result<GroupId, ClusterAdminError> {
        let (procedures, path) = (Procedures::new(&io, TIMEOUT), Path::new(PATH));
        match self {
            Self::Split { parent, number, key } => {
                procedures.split_group(parent, number, &[key]).await
            }
            Self::Recovery { group, voters } => {
                Ok(procedures.recover_group(group, &voters, path).await?.group)
            }
            Self::Export { group, .. } => procedures.export_group(group, path).await.map(|_| group),
        }
    }
}

enum State {
    /// The next call is due.
    Idle,
    Calling(oneshot::Receiver<Result<GroupId, ClusterAdminError>>),
    /// A call has created this group, which has yet to commit an entry of its own.
    Created(GroupId),
    /// The user has given up on a split. It must finish or be cancelled by itself.
    Orphaned,
}

pub(super) struct Job {
    operation: Operation,
    arguments: Arguments,
    state: State,
}

pub(super) fn index_of(node: NodeId) -> usize {
    node.0 as usize - 1
}

/// Reads the file of a recovery or an export.
pub(super) fn saved_file(files: &MemoryFiles) -> Option<Snapshot> {
    Snapshot::decode(files.open(Path::new(PATH)).ok()?).ok()
}

impl Cluster {
    /// `key` is the group that the job creates or exports. That of a split has generation 0.
    pub(super) fn begin_job(&mut self, key: GroupId, arguments: Arguments) {
        let procedure = match arguments {
            Arguments::Split { .. } => Procedure::Split,
            Arguments::Recovery { .. } => Procedure::Recovery,
            Arguments::Export { .. } => Procedure::Export,
        };
        let job = Job { operation: Operation::new(procedure, key), arguments, state: State::Idle };
        self.splits.jobs.insert(key, job);
        self.continue_job(key);
    }

    pub(super) fn begin_export(&mut self, group: GroupId) {
        if !self.splits.jobs.contains_key(&group) {
            let committed = self.oracle.top(group).index;
            self.begin_job(group, Arguments::Export { group, committed });
        }
    }

    pub(super) fn continue_job(&mut self, key: GroupId) {
        let Some(mut job) = self.splits.jobs.remove(&key) else { return };
        let Some(state) = self.next_state(key, &mut job) else {
            return self.trace.note(self.now, &[94, key.0], || format!("JOB for group {key} ends"));
        };
        let is_waiting = matches!(state, State::Calling(_) | State::Created(_));
        self.splits.jobs.insert(key, Job { state, ..job });
        let pause_ms = if is_waiting { POLL_MS_MAX } else { RETRY_MS_MAX };
        self.splits_within(pause_ms, SplitEvent::Continue(key));
    }

    /// Returns `None` once the job has ended.
    fn next_state(&mut self, key: GroupId, job: &mut Job) -> Option<State> {
        let Job { operation, arguments, state } = job;
        match std::mem::replace(state, State::Idle) {
            State::Idle => {
                let call = self.begin_call(operation, |io| arguments.clone().call(io));
                Some(call.map_or(State::Idle, State::Calling))
            }
            State::Calling(call) => match call.try_recv() {
                Ok(result) => self.take_result(key, job, result),
                Err(TryRecvError::Empty) => Some(State::Calling(call)),
                Err(TryRecvError::Disconnected) => {
                    operation.interruptions += 1;
                    Some(if self.orphans_split(key) { State::Orphaned } else { State::Idle })
                }
            },
            State::Created(group) if self.activate(group) => {
                match operation.procedure {
                    Procedure::Split => _ = self.splits.pending.remove(&key),
                    _ => self.end_recovery(),
                }
                None
            }
            State::Orphaned if self.end_orphaned_split(key) => None,
            unchanged => Some(unchanged),
        }
    }

    fn take_result(
        &mut self,
        key: GroupId,
        Job { operation, arguments, .. }: &Job,
        result: Result<GroupId, ClusterAdminError>,
    ) -> Option<State> {
        self.trace.note(self.now, &[88, key.0, result.is_ok().into()], || {
            format!("JOB for group {key}: {arguments:?} returns {result:?}")
        });
        let state = match (arguments, result) {
            (Arguments::Split { .. }, Err(ClusterAdminError::SplitRefused(_))) => {
                self.end_refused_split(key);
                None
            }
            (_, Err(_)) => return Some(State::Idle),
            (Arguments::Split { .. }, Ok(child)) => {
                self.check_verdict(key, Some(child));
                Some(State::Created(child))
            }
            (Arguments::Recovery { .. }, Ok(group)) => Some(State::Created(group)),
            (Arguments::Export { committed, .. }, Ok(group)) => {
                self.check_export(group, *committed, &operation.files);
                None
            }
        };
        self.splits.count_completion(operation);
        state
    }

    /// An exported file is durable, and has a state of its group with every earlier write.
    fn check_export(&mut self, group: GroupId, committed: Index, files: &MemoryFiles) {
        files.lose_unsynced();
        let file = saved_file(files);
        let is_right = file.as_ref().is_some_and(|Snapshot { meta, chunks, .. }| {
            let digest = self.splits.ledger.lock().digest_at(group, meta.last.index);
            meta.last.index >= committed && crate::hash(&chunks.concat()) == digest
        });
        if !is_right {
            let last: Option<LogId> = file.map(|file| file.meta.last);
            self.fail(format!(
                "Writes Kept: the export of group {group} after index {committed} is wrong or \
                 missing; it ends at {last:?}"
            ));
        }
    }

    /// Lets the workload use a new group once it has committed an entry. Returns whether it has.
    pub(super) fn activate(&mut self, group: GroupId) -> bool {
        let leader = self.leader_of(group).and_then(|node| self.replica_at(node, group));
        let serves = leader.is_some_and(|core| core.status().established);
        if serves {
            self.lifecycle.active.insert(group.number(), group);
        }
        serves
    }
}

impl Splits {
    pub(crate) fn count_interruption(&self, procedure: Procedure, step: &str, has_crashed: bool) {
        self.count(match (procedure, has_crashed) {
            (Procedure::Split, false) => Count::SplitsDropped,
            (Procedure::Split, true) => Count::SplitsCrashed,
            (Procedure::Recovery, false) => Count::RecoveriesDropped,
            (Procedure::Recovery, true) => Count::RecoveriesCrashed,
            (_, false) => Count::ExportsDropped,
            (_, true) => Count::ExportsCrashed,
        });
        Count::of_step(step).into_iter().for_each(|count| self.count(count));
        let is_only_copy = procedure == Procedure::Recovery && self.has_destroyed_group();
        self.ledger.lock().counts().add_if(is_only_copy, Count::RecoveriesAfterDestruction);
    }

    fn count_completion(&self, operation: &Operation) {
        let (completed, resumed) = match operation.procedure {
            Procedure::Split => (Count::SplitsCompleted, Count::SplitsResumed),
            Procedure::Recovery => (Count::RecoveriesCompleted, Count::RecoveriesResumed),
            _ => (Count::ExportsCompleted, Count::ExportsResumed),
        };
        self.count(completed);
        self.ledger.lock().counts().add_if(operation.interruptions > 0, resumed);
    }
}
