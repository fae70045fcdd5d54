//! The interface through which a shard performs I/O.

use std::time::Duration;

use bytes::Bytes;
use multi_raft::PeerShard;
use raft_core::{
    Entry, GroupId, HardState, Index, LogId, Message, NodeId, NodeMessage, Prefetcher, SnapshotMeta,
};

use super::disk::{EvaluationRound, StartedRead};
use super::membership::control::ControlMessage;
use super::snapshot::jobs::SnapshotJob;
use crate::api::reply::ReplyTo;
use crate::api::request::Outcome;

/// The result of a WAL append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Persisted {
    /// The unit is durable once the WAL is durable up to this position.
    At(u64),
    /// The WAL has no space; retry later. Nothing was appended.
    Later,
    /// The WAL has failed permanently.
    Failed,
}

/// The I/O that a shard requests from its host.
pub(crate) trait Effects {
    /// Sends a Raft message to the group's replica on node `to`. It may be lost.
    fn send(&mut self, to: NodeId, group: GroupId, message: &Message);

    /// Sends a coalesced heartbeat or its reply. It may be lost, and it replaces an unsent message
    /// of the same kind.
    fn send_to_node(&mut self, to: NodeId, message: NodeMessage);

    /// Like `send_to_node`, for one of the shards of a node.
    fn send_to_shard(&mut self, to: PeerShard, message: NodeMessage) {
        self.send_to_node(to.node(), message);
    }

    /// Appends one atomic unit to the WAL. With `restart`, the group's log is first reset to start
    /// after that entry, which a snapshot covers.
    fn persist(
        &mut self,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Persisted;

    /// Whether [`Persisted::Later`] only means that the next segment is still being created.
    fn is_preparing_segment(&self) -> bool {
        false
    }

    /// Prefetches the WAL's state of the groups that are persisted next.
    fn prefetch_logs(&self, _groups: impl Iterator<Item = GroupId>, _cache: Prefetcher) {}

    /// Delivers the outcome of a request. Called exactly once per request.
    fn reply(&mut self, to: ReplyTo, outcome: Outcome);

    /// Offers a read to an on-disk state machine that has no task. `None` means that it needs one.
    fn read_immediately(
        &mut self,
        _group: GroupId,
        _serial: u64,
        _query: &Bytes,
    ) -> Option<StartedRead> {
        None
    }

    /// Likewise offers an evaluation, and returns it if it needs a task.
    fn evaluate_immediately(
        &mut self,
        round: Box<EvaluationRound>,
    ) -> Option<Box<EvaluationRound>> {
        Some(round)
    }

    /// Returns the shard's uptime, used only to time its work. Constant without a clock.
    fn clock(&mut self) -> Duration {
        Duration::ZERO
    }

    /// Queues a job on snapshot files.
    fn snapshot(&mut self, job: SnapshotJob);

    /// Suspends or resumes the throttling of snapshot jobs.
    fn set_snapshots_urgent(&mut self, _is_urgent: bool) {}

    /// Records a group's latest durable snapshot. Its `Storage` must report it from now on.
    fn keep_snapshot(&mut self, group: GroupId, meta: &SnapshotMeta);

    /// Allows the log of a group to be discarded up to and including `through`.
    fn compact(&mut self, group: GroupId, through: Index);

    /// Starts loading entries that the core could not read; [`super::Shard::fetched`] reports
    /// completion. Returns false if they are already in memory.
    fn fetch(&mut self, _group: GroupId, _from: Index, _to: Index) -> bool {
        false
    }

    /// Like `fetch`, at low priority, for a lagging follower.
    fn fetch_for_follower(&mut self, group: GroupId, from: Index, to: Index) -> bool {
        self.fetch(group, from, to)
    }

    /// Deletes all data of a group from the WAL.
    fn delete(&mut self, group: GroupId) -> Persisted;

    /// Forgets a group's snapshot. Its `Storage` must no longer report it.
    fn drop_snapshot(&mut self, group: GroupId);

    /// Sends a control message to the shards of a peer that [`ControlMessage::is_for`] selects. It
    /// may be lost. Returns false if the queue is full and the caller should retry.
    fn send_control(&mut self, to: NodeId, note: &ControlMessage) -> bool;
}
