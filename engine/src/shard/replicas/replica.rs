//! The local replica of a group and its pending requests.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_core::{GroupId, Index, LogId, NodeId, ReadId, Tick};

use super::queue::Queue;
use crate::api::reply::ReplyTo;
use crate::api::request::Op;
use crate::api::state_machine::StateMachine;
use crate::shard::apply::replay::REPLAY_ENTRIES;

/// A proposed write that waits for its outcome.
#[derive(Debug)]
pub(crate) struct WaitingWrite {
    pub(in crate::shard) id: LogId,
    pub(in crate::shard) reply_to: ReplyTo,
}

/// A pending read.
#[derive(Debug)]
pub(crate) struct WaitingRead {
    pub(in crate::shard) query: Bytes,
    pub(in crate::shard) reply_to: ReplyTo,
    /// The leader's last entry when the read arrived. The read is served before any later entry is
    /// applied, and after this one if its caller may have written it.
    pub(in crate::shard) floor: LogId,
    /// Its reply was not final before `floor` was applied.
    pub(in crate::shard) awaits_floor: bool,
    /// It needs no confirmation of the leadership.
    pub(in crate::shard) may_be_stale: bool,
}

/// The reads that share one confirmation.
#[derive(Debug)]
pub(crate) struct ReadBatch {
    pub(in crate::shard) id: ReadId,
    /// Its confirmation takes a heartbeat round.
    pub(in crate::shard) awaits_round: bool,
    pub(in crate::shard) confirmed: bool,
    pub(in crate::shard) reads: VecDeque<WaitingRead>,
}

/// A request that waits for a leader.
#[derive(Debug)]
pub(crate) struct Parked {
    pub(in crate::shard) until: Tick,
    pub(in crate::shard) op: Op,
    pub(in crate::shard) reply_to: ReplyTo,
}

/// This node's replica of a group.
// The fields are ordered by use: a message reads up to `machine`, and an applied entry up to
// `newest`.
#[repr(C)]
pub(crate) struct Replica {
    pub(in crate::shard) id: GroupId,
    pub(in crate::shard) leader: Option<NodeId>,
    pub(in crate::shard) leading: bool,
    pub(in crate::shard) stopped: bool,
    /// `writes` may hold writes from an earlier term in which this replica led.
    pub(in crate::shard) has_old_writes: bool,
    /// Campaigns first when the cluster starts.
    pub(in crate::shard) preferred: bool,
    /// The size of the last snapshot, in KiB.
    pub(in crate::shard) snapshot_kib: u32,
    pub(in crate::shard) machine: Box<dyn StateMachine>,
    /// Sorted by index, then term: writes from several terms may wait at one index.
    pub(in crate::shard) writes: Queue<WaitingWrite>,
    pub(in crate::shard) reads_asked: Queue<ReadBatch>,
    pub(in crate::shard) applied: LogId,
    /// Bytes of log applied since the last snapshot began.
    pub(in crate::shard) log_bytes: u64,
    pub(in crate::shard) parked: Queue<Parked>,
    /// The last entry proposed in this node's term as leader.
    pub(in crate::shard) newest: LogId,
    /// The last index of the newest snapshot.
    pub(in crate::shard) snapshot: Index,
    /// The reads received in this turn, which share one confirmation.
    pub(in crate::shard) reads_open: VecDeque<WaitingRead>,
    /// The targets and callers of pending leadership transfers.
    pub(in crate::shard) transfer_waiters: Queue<(NodeId, ReplyTo)>,
}

impl Replica {
    /// Whether this leader must apply more entries of earlier terms before it takes requests.
    #[inline(always)]
    pub(in crate::shard) fn is_catching_up(&self) -> bool {
        self.leading
            && self.applied.term < self.newest.term
            && (self.is_replaying() || self.machine.defers_replies())
    }

    /// Whether this replica leads but still has many entries of earlier terms to apply, as after a
    /// start. It cannot serve requests until they are applied.
    pub(in crate::shard) fn is_replaying(&self) -> bool {
        let left = self.newest.index.0.saturating_sub(self.applied.index.0);
        self.leading && self.applied.term < self.newest.term && left > REPLAY_ENTRIES
    }
}

// A shard may hold 100,000 idle replicas.
const _: () = assert!(size_of::<Replica>() <= 160, "an idle replica is small");
