//! What a turn of a shard does to the world around it.

use std::time::Duration;

use raft_core::{
    Entry, GroupId, HardState, Index, LogId, Message, NodeId, NodeMessage, SnapshotMeta,
};

use super::membership::control::ControlMessage;
use super::snapshot::jobs::SnapshotJob;
use crate::api::reply::ReplyTo;
use crate::api::request::Outcome;

/// What the log says to a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Persisted {
    /// It is durable when the log is durable up to this mark.
    At(u64),
    /// There is no room at the moment. State unchanged.
    Later,
    /// The log has failed for good.
    Failed,
}

/// Where the effects of a turn go.
pub(crate) trait Effects {
    /// Sends a message to the same group on another node. May be lost.
    fn send(&mut self, to: NodeId, group: GroupId, message: &Message);

    /// Says something to another node for all groups at once. May be lost; a newer message of its
    /// kind takes the place of one that has not left.
    fn send_to_node(&mut self, to: NodeId, message: NodeMessage);

    /// Adds one atomic unit to the log. With `restart` the group's log first becomes the empty one
    /// after that entry, which a snapshot includes.
    fn persist(
        &mut self,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Persisted;

    /// Answers a request, exactly once.
    fn reply(&mut self, to: ReplyTo, outcome: Outcome);

    /// How long the shard has run, to time its work; decides nothing. Without a clock it stands
    /// still.
    fn clock(&mut self) -> Duration {
        Duration::ZERO
    }

    /// Hands over work on snapshot files.
    fn snapshot(&mut self, job: SnapshotJob);

    /// This durable snapshot is now a group's newest: its core is to be told so when it asks.
    fn keep_snapshot(&mut self, group: GroupId, meta: &SnapshotMeta);

    /// The log of a group is wanted no more up to this index.
    fn compact(&mut self, group: GroupId, through: Index);

    /// Brings entries that the core could not read into memory; the shard is told by
    /// [`super::Shard::fetched`]. False when they are there already: those of a log in memory
    /// always are.
    fn fetch(&mut self, _group: GroupId, _from: Index, _to: Index) -> bool {
        false
    }

    /// The same for a follower that is behind: it can wait while others need the disk.
    fn fetch_for_follower(&mut self, group: GroupId, from: Index, to: Index) -> bool {
        self.fetch(group, from, to)
    }

    /// Deletes a group from the log, with all it has there.
    fn delete(&mut self, group: GroupId) -> Persisted;

    /// No snapshot of this group is to be told of any more.
    fn drop_snapshot(&mut self, group: GroupId);

    /// Tells the same shard of another node something. May be lost; false if there is no room now,
    /// and it is to be tried again.
    fn note(&mut self, to: NodeId, note: &ControlMessage) -> bool;
}
