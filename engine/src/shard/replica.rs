//! This node's replica of a group, and who waits for it.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_core::{GroupId, Index, LogId, NodeId, ReadId, Tick};

use super::queue::Queue;
use super::replay::REPLAY_ENTRIES;
use crate::api::reply::ReplyTo;
use crate::api::request::Op;
use crate::api::state_machine::StateMachine;

/// A write in the log whose outcome somebody waits for.
#[derive(Debug)]
pub(crate) struct WaitingWrite {
    pub(super) id: LogId,
    pub(super) reply_to: ReplyTo,
}

/// A read that somebody waits for.
#[derive(Debug)]
pub(crate) struct WaitingRead {
    pub(super) query: Bytes,
    pub(super) reply_to: ReplyTo,
    /// The newest entry of this leadership when the read came: the read is answered before anything
    /// later is applied, and after this one if its caller may have written it.
    pub(super) floor: LogId,
}

/// The reads that share one confirmation.
#[derive(Debug)]
pub(crate) struct ReadBatch {
    pub(super) id: ReadId,
    pub(super) confirmed: bool,
    pub(super) reads: VecDeque<WaitingRead>,
}

/// A request that waits for a leader.
#[derive(Debug)]
pub(crate) struct Parked {
    pub(super) until: Tick,
    pub(super) op: Op,
    pub(super) reply_to: ReplyTo,
}

/// This node's replica of a group.
pub(crate) struct Replica {
    pub(super) id: GroupId,
    pub(super) machine: Box<dyn StateMachine>,
    pub(super) leader: Option<NodeId>,
    pub(super) leading: bool,
    pub(super) stopped: bool,
    /// Campaigns first when the cluster starts.
    pub(super) preferred: bool,
    /// The newest entry of this leadership.
    pub(super) newest: LogId,
    pub(super) applied: LogId,
    /// The last index of the newest snapshot.
    pub(super) snapshot: Index,
    /// Payload applied since that was begun, in bytes.
    pub(super) log_bytes: u64,
    /// In order of index, then term: several leaderships of this node may wait at one place.
    pub(super) writes: Queue<WaitingWrite>,
    /// Reads that came in this turn: they share one confirmation.
    pub(super) reads_open: VecDeque<WaitingRead>,
    pub(super) reads_asked: Queue<ReadBatch>,
    pub(super) parked: Queue<Parked>,
    /// Who waits for leadership to be handed over.
    pub(super) transfer_waiters: Queue<(NodeId, ReplyTo)>,
}

impl Replica {
    /// Whether it leads and is far from having applied what its log held when it was elected, as
    /// after a start. Nothing can be answered until then.
    pub(super) fn is_replaying(&self) -> bool {
        let left = self.newest.index.0.saturating_sub(self.applied.index.0);
        self.leading && self.applied.term < self.newest.term && left > REPLAY_ENTRIES
    }
}

// A shard may have a hundred thousand of them that nobody asks for anything.
const _: () = assert!(size_of::<Replica>() <= 160, "an idle replica is small");
