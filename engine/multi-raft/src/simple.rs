//! Many groups with the loop and the types of [`raft_core::simple`]. Start here.
//!
//! [`MultiRaft::tick`] ticks every group and batches their messages by recipient. Handle the
//! [`Ready`] of each group as that of a single group. The [crate docs](crate#example) have an
//! example.
//!
//! Each tick visits every group, and each group sends its own heartbeats. For thousands of mostly
//! idle groups, use [`SyncMultiRaft`](crate::SyncMultiRaft).

use std::collections::{BTreeMap, HashMap};

pub use raft_core::GroupId;
pub use raft_core::simple::*;

use crate::error::CreateError;

/// The replicas of one node.
#[derive(Debug)]
pub struct MultiRaft<S: Storage> {
    /// Ordered, so that the same inputs produce the same batches.
    groups: BTreeMap<GroupId, RaftCore<S>>,
}

impl<S: Storage> Default for MultiRaft<S> {
    fn default() -> Self {
        Self { groups: BTreeMap::new() }
    }
}

impl<S: Storage> MultiRaft<S> {
    /// Creates a node with no groups.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts or restarts the replica of a group, as [`RaftCore::new`] does. The group ID is mixed
    /// into `config.seed`, so that groups do not all elect the same node.
    ///
    /// # Errors
    /// [`CreateError::Exists`] or [`CreateError::Boot`].
    pub fn add_group(
        &mut self,
        gid: GroupId,
        config: Config,
        voters: impl IntoIterator<Item = NodeId>,
        storage: S,
    ) -> Result<(), CreateError> {
        if self.groups.contains_key(&gid) {
            return Err(CreateError::Exists);
        }
        let config = Config { seed: config.seed ^ gid.0, ..config };
        self.groups.insert(gid, RaftCore::new(config, voters, storage).map_err(CreateError::Boot)?);
        Ok(())
    }

    /// Removes and returns the replica of a group. Add it again only with the same storage, or it
    /// forgets its votes and acknowledgements.
    pub fn remove_group(&mut self, gid: GroupId) -> Option<RaftCore<S>> {
        self.groups.remove(&gid)
    }

    /// Returns the replica of a group.
    #[must_use]
    pub fn group(&self, gid: GroupId) -> Option<&RaftCore<S>> {
        self.groups.get(&gid)
    }

    /// Returns the replica of a group, to propose, read, persist or advance.
    #[must_use]
    pub fn group_mut(&mut self, gid: GroupId) -> Option<&mut RaftCore<S>> {
        self.groups.get_mut(&gid)
    }

    /// Advances the clock of every group by one tick.
    pub fn tick(&mut self) -> MultiReady {
        let mut ready = MultiReady::default();
        for (gid, replica) in &mut self.groups {
            ready.merge(*gid, replica.tick());
        }
        ready
    }

    /// Passes a message to its group. For an unknown group, the message is dropped and the `Ready`
    /// is empty: a peer may have started the group first, and will retry.
    pub fn step(&mut self, gid: GroupId, msg: Message) -> Ready {
        self.group_mut(gid).map(|replica| replica.step(msg)).unwrap_or_default()
    }
}

/// The output of several groups.
///
/// Nodes and groups can be handled in any order. The maps' contents are deterministic, but their
/// iteration order is not: sort the keys for a reproducible simulation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "the output is handed out once: persist, send and apply it"]
pub struct MultiReady {
    /// The messages for each node, in the order in which they were merged.
    pub messages: HashMap<NodeId, Vec<(GroupId, Message)>>,
    /// The rest of each merged `Ready`, which may be empty.
    pub per_group: HashMap<GroupId, Ready>,
}

impl MultiReady {
    /// Adds the output of a group, and moves its messages to [`MultiReady::messages`].
    ///
    /// Merge the `Ready`s of one group in the order in which it returned them. Handling the result
    /// then leaves the same storage and state machine as handling each in turn.
    pub fn merge(&mut self, gid: GroupId, ready: Ready) {
        let Ready { messages, entries_to_persist, hard_state, committed_entries, snapshot } = ready;
        for (to, message) in messages {
            self.messages.entry(to).or_default().push((gid, message));
        }
        let merged = self.per_group.entry(gid).or_default();
        if snapshot.is_some() {
            // The host handles the snapshot first, so earlier entries would end up on top of it.
            merged.entries_to_persist.clear();
            merged.committed_entries.clear();
            merged.snapshot = snapshot;
        }
        if let Some(first) = entries_to_persist.first() {
            let kept = merged.entries_to_persist.partition_point(|entry| entry.index < first.index);
            merged.entries_to_persist.truncate(kept);
        }
        merged.entries_to_persist.extend(entries_to_persist);
        merged.committed_entries.extend(committed_entries);
        merged.hard_state = hard_state.or(merged.hard_state);
    }
}
