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
    pub(crate) id: LogId,
    pub(crate) reply_to: ReplyTo,
}

/// A read that somebody waits for.
#[derive(Debug)]
pub(crate) struct WaitingRead {
    pub(crate) query: Bytes,
    pub(crate) reply_to: ReplyTo,
    /// The newest entry of this leadership when the read came: the read is answered before anything
    /// later is applied, and after this one if its caller may have written it.
    pub(crate) floor: LogId,
}

/// The reads that share one confirmation.
#[derive(Debug)]
pub(crate) struct ReadBatch {
    pub(crate) id: ReadId,
    pub(crate) confirmed: bool,
    pub(crate) reads: VecDeque<WaitingRead>,
}

/// A request that waits for a leader.
#[derive(Debug)]
pub(crate) struct Parked {
    pub(crate) until: Tick,
    pub(crate) op: Op,
    pub(crate) reply_to: ReplyTo,
}

/// This node's replica of a group.
pub(crate) struct Replica {
    pub(crate) id: GroupId,
    pub(crate) machine: Box<dyn StateMachine>,
    pub(crate) leader: Option<NodeId>,
    pub(crate) leading: bool,
    pub(crate) stopped: bool,
    /// Campaigns first when the cluster starts.
    pub(crate) preferred: bool,
    /// The newest entry of this leadership.
    pub(crate) newest: LogId,
    pub(crate) applied: LogId,
    /// The last index of the newest snapshot.
    pub(crate) snapshot: Index,
    /// Payload applied since that was begun, in bytes.
    pub(crate) log_bytes: u64,
    /// In order of index, then term: several leaderships of this node may wait at one place.
    pub(crate) writes: Queue<WaitingWrite>,
    /// Reads that came in this turn: they share one confirmation.
    pub(crate) reads_open: VecDeque<WaitingRead>,
    pub(crate) reads_asked: Queue<ReadBatch>,
    pub(crate) parked: Queue<Parked>,
    /// Who waits for leadership to be handed over.
    pub(crate) handing_over: Queue<(NodeId, ReplyTo)>,
}

impl Replica {
    /// Whether it leads and is far from having applied what its log held when it was elected, as
    /// after a start. Nothing can be answered until then.
    pub(crate) fn is_replaying(&self) -> bool {
        let left = self.newest.index.0.saturating_sub(self.applied.index.0);
        self.leading && self.applied.term < self.newest.term && left > REPLAY_ENTRIES
    }
}

// A shard may have a hundred thousand of them that nobody asks for anything.
const _: () = assert!(size_of::<Replica>() <= 160, "an idle replica is small");
