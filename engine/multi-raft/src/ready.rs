//! The merged output of all groups of a shard.

use raft_core::{
    Entries, Event, GroupId, HardState, Message, NodeId, NodeMessage, ReadId, ReadOutcome,
    ReadySink, SnapshotMeta,
};

use crate::outbox;
use crate::peer_shard::PeerShard;
use crate::receipts::Receipt;

/// The work that one poll asks the host to do. Reuse one value: each poll clears it and keeps its
/// allocations.
///
/// The lists keyed by group are sorted by group, so they can be merged. Persist a group's items in
/// `snapshots`, `hard_states` and `entries_to_persist` atomically. A group's entries are
/// consecutive in both entry lists, and its first entry to persist replaces any stored entries at
/// or after that index.
#[derive(Debug, Default)]
#[must_use = "the output is handed out once: persist, send and apply it"]
pub struct MultiReady {
    /// Messages that can be sent immediately: one batch per node, sorted by node.
    pub messages: Vec<PeerBatch>,
    /// Terms, votes and commits to persist.
    pub hard_states: Vec<(GroupId, HardState)>,
    /// Snapshots to install, at most one per group. Each replaces the group's log and state
    /// machine. If installation fails, call [`crate::MultiRaft::stop`] on that group before
    /// returning the receipt.
    pub snapshots: Vec<(GroupId, SnapshotMeta)>,
    /// Entries to persist, in shared, non-empty chunks.
    pub entries_to_persist: Vec<(GroupId, Entries)>,
    /// Coalesced heartbeats and replies that can be sent immediately. A newer one supersedes an
    /// unsent one of the same kind to the same node.
    pub nodes: Vec<(NodeId, NodeMessage)>,
    /// Like `nodes`, for the peers that [`crate::MultiRaft::peer_shard_up`] reported with more than
    /// one shard.
    pub peer_shards: Vec<(PeerShard, NodeMessage)>,
    /// Pass this to [`crate::MultiRaft::persisted`] once the hard states, snapshots and entries are
    /// durable. `None` if there is nothing to persist.
    pub receipt: Option<Receipt>,
    /// Entries to apply in order, exactly once, in shared, non-empty chunks.
    pub committed_entries: Vec<(GroupId, Entries)>,
    /// Linearizable reads that can now be served, or that have failed.
    pub reads: Vec<(GroupId, ReadId, ReadOutcome)>,
    /// State changes, proposal outcomes and requests to the host.
    pub events: Vec<(GroupId, Event)>,
    /// Emptied message lists, for the next batches.
    pub(crate) spare: Vec<Vec<(GroupId, Message)>>,
}

/// The messages of one poll for one node.
#[derive(Debug)]
pub struct PeerBatch {
    /// The recipient.
    pub to: NodeId,
    /// The messages, in order within each group.
    pub messages: Vec<(GroupId, Message)>,
}

impl MultiReady {
    /// Clears all fields and keeps their allocations.
    pub fn clear(&mut self) {
        outbox::recycle(&mut self.messages, &mut self.spare);
        self.hard_states.clear();
        self.snapshots.clear();
        self.entries_to_persist.clear();
        self.receipt = None;
        self.committed_entries.clear();
        self.reads.clear();
        self.events.clear();
        self.nodes.clear();
        self.peer_shards.clear();
    }

    /// Returns whether there is no work. Data to persist counts only while `receipt` is present.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.snapshots.is_empty()
            && self.receipt.is_none()
            && self.committed_entries.is_empty()
            && self.reads.is_empty()
            && self.events.is_empty()
            && self.nodes.is_empty()
            && self.peer_shards.is_empty()
    }

    /// Adds a coalesced heartbeat or reply.
    pub(crate) fn push_beat(&mut self, to: PeerShard, message: NodeMessage) {
        match to.shards() {
            1 => self.nodes.push((to.node(), message)),
            _ => self.peer_shards.push((to, message)),
        }
    }
}

/// Adds the output of one group to a [`MultiReady`].
pub(crate) struct GroupSink<'a> {
    pub(crate) out: &'a mut MultiReady,
    pub(crate) group: GroupId,
    /// The receipt of the group's persist batch, if it has one.
    pub(crate) receipt: Option<raft_core::Receipt>,
}

impl ReadySink for GroupSink<'_> {
    #[inline(always)]
    fn send(&mut self, to: NodeId, message: Message) {
        outbox::batch_of(&mut self.out.messages, &mut self.out.spare, to)
            .push((self.group, message));
    }

    #[inline(always)]
    fn persist(&mut self, entries: Entries) {
        self.out.entries_to_persist.push((self.group, entries));
    }

    #[inline(always)]
    fn end_batch(
        &mut self,
        hard_state: Option<HardState>,
        snapshot: Option<SnapshotMeta>,
        receipt: raft_core::Receipt,
    ) {
        if let Some(hard_state) = hard_state {
            self.out.hard_states.push((self.group, hard_state));
        }
        if let Some(snapshot) = snapshot {
            self.out.snapshots.push((self.group, snapshot));
        }
        self.receipt = Some(receipt);
    }

    #[inline(always)]
    fn apply(&mut self, entries: Entries) {
        self.out.committed_entries.push((self.group, entries));
    }

    fn read(&mut self, id: ReadId, outcome: ReadOutcome) {
        self.out.reads.push((self.group, id, outcome));
    }

    fn event(&mut self, event: Event) {
        self.out.events.push((self.group, event));
    }
}
