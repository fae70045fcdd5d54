//! Run-time membership: replicas, group members and cluster nodes.
//!
//! - `catalogue` and `records`: the durable list of this shard's replicas and tombstones.
//! - `annotations`: the seeds, seals and invitations in that list.
//! - `lifecycle`: creates and destroys replicas. `inactive`: replicas that cannot start.
//! - `publish`: lists the groups in the node's view.
//! - `admin`: executes operator requests. `admin_request`: relays and checks them.
//! - `joining`: whom a new node asks to add it, and whom a member adds.
//! - `layout` and `redistribute`: change the shard count of a stopped node.
//! - `control` and `gossip`: control messages between nodes, and their handling.

pub(super) mod admin;
mod admin_request;
pub(super) mod annotations;
pub(super) mod catalogue;
pub(super) mod control;
mod gossip;
pub(super) mod inactive;
pub(crate) mod joining;
pub(crate) mod layout;
mod lifecycle;
mod publish;
mod records;
mod redistribute;

use std::collections::BTreeMap;

use multi_raft::PeerShard;
use raft_core::{ConfState, Config, GroupId, HardState, Index, NodeId, ReadId, Storage, Term};

use self::annotations::Annotations;
use self::catalogue::Mark;
use self::control::ControlMessage;
use self::inactive::InactiveReplica;
use self::records::Renewal;
use super::part::remove_group;
use super::{Part, Shard};
use crate::api::nodes::{NodeRecord, NodeTable};
use crate::api::reply::ReplyTo;
use crate::api::request::Outcome;
use crate::api::view::NodeSpec;
use crate::plant::Plant;

/// Maximum node records in one control message.
const RECORDS_PER_MESSAGE: usize = 512;

/// Creates the Raft settings and storage of a replica from its initial hard state and
/// configuration.
pub(crate) type ReplicaFactory<S> = dyn Fn(GroupId, HardState, ConfState) -> (Config, S);

/// An action to run once a catalogue record is durable.
#[derive(Debug)]
pub(crate) enum Ack {
    /// Replies to a caller.
    Reply(ReplyTo, Outcome),
    /// Deletes the snapshots of a destroyed replica.
    Forget(GroupId),
    /// Purges the records up to this index, which later records supersede.
    GiveUp(Index),
    /// Reports that the replicas of a rolled-back directory stay stopped after a restart.
    RollbackRecorded,
    /// Commits the log of a sealed replica.
    Sealed(GroupId),
}

/// A peer's announcement that it leads a group.
#[derive(Clone, Copy, Debug)]
struct LeaderHint {
    group: GroupId,
    term: Term,
    leader: NodeId,
}

/// The catalogue of a shard's replicas, and what it has heard about other nodes and leaders.
#[derive(Debug)]
pub(crate) struct Membership {
    /// The index of the next catalogue record.
    next: Index,
    renewal: Renewal,
    /// Actions whose records have become durable since the last turn.
    acked: Vec<Ack>,
    /// Outgoing control messages.
    notes: Vec<(NodeId, ControlMessage)>,
    /// The nodes of the cluster; kept by shard 0.
    nodes: NodeTable,
    /// Whether the node table has changed since the host last checked.
    nodes_changed: bool,
    /// The changed records that the connected peers have yet to be sent.
    node_changes: Vec<NodeRecord>,
    /// The latest announced leader of each group number. Leaders announce only to non-voters.
    leader_hints: BTreeMap<u64, LeaderHint>,
    /// Pending membership checks, with the read that confirms leadership for each.
    asked: BTreeMap<(GroupId, NodeId), ReadId>,
    /// The replicas that do not run.
    inactive: BTreeMap<GroupId, InactiveReplica>,
    /// Restrictions on replicas that their logs do not record.
    marks: BTreeMap<GroupId, Mark>,
    annotations: Annotations,
}

impl Membership {
    pub(crate) fn new() -> Self {
        Self {
            next: Index(1),
            renewal: Renewal::default(),
            acked: Vec::new(),
            notes: Vec::new(),
            nodes: NodeTable::default(),
            nodes_changed: false,
            node_changes: Vec::new(),
            leader_hints: BTreeMap::new(),
            asked: BTreeMap::new(),
            inactive: BTreeMap::new(),
            marks: BTreeMap::new(),
            annotations: Annotations::default(),
        }
    }

    /// Takes the actions that are ready to run.
    pub(super) fn take_acked(&mut self) -> Vec<Ack> {
        std::mem::take(&mut self.acked)
    }

    pub(super) fn ack(&mut self, acks: impl IntoIterator<Item = Ack>) {
        self.acked.extend(acks);
    }

    pub(crate) fn send(&mut self, node: NodeId, note: ControlMessage) {
        self.notes.push((node, note));
    }

    pub(super) fn annotations(&self) -> &Annotations {
        &self.annotations
    }

    pub(super) fn mark_of(&self, group: GroupId) -> Option<Mark> {
        self.marks.get(&group).copied()
    }

    /// Returns the node records that differ from the configuration.
    pub(super) fn node_updates(&self) -> Vec<NodeRecord> {
        self.nodes.updates()
    }

    /// Drops the membership checks of a peer that has reconnected. They may concern a previous
    /// replica.
    fn forget_checks_of(&mut self, peer: PeerShard) {
        self.asked.retain(|(group, from), _| !peer.serves(*from, *group));
    }

    /// Takes the node records that have changed since the last call, as control messages.
    pub(super) fn take_node_changes(&mut self) -> Vec<ControlMessage> {
        node_messages(&std::mem::take(&mut self.node_changes))
    }

    /// Offers the changed node records to `send` for each peer. If it returns false, the whole
    /// table is queued for that peer.
    pub(super) fn broadcast_node_changes(
        &mut self,
        peers: impl IntoIterator<Item = NodeId>,
        mut send: impl FnMut(NodeId, &ControlMessage) -> bool,
    ) {
        let updates = self.take_node_changes();
        for peer in peers {
            for update in &updates {
                if !send(peer, update) && !Plant::RefusedNodeChangeLost.is_enabled() {
                    self.send_node_updates(peer);
                }
            }
        }
    }

    /// Queues all node records that differ from the configuration for `peer`.
    pub(super) fn send_node_updates(&mut self, peer: NodeId) {
        for update in node_messages(&self.node_updates()) {
            self.send(peer, update);
        }
    }

    #[inline]
    pub(super) fn is_sealed(&self, group: GroupId) -> bool {
        self.annotations.is_sealed(group)
    }
}

impl Part for Membership {
    fn forget(&mut self, group: GroupId, is_gone: bool) {
        self.inactive.remove(&group);
        self.marks.remove(&group);
        self.annotations.remove(group);
        remove_group(&mut self.asked, group);
        if is_gone && self.leader_hints.get(&group.number()).is_some_and(|it| it.group == group) {
            self.leader_hints.remove(&group.number());
        }
    }
}

impl<S: Storage> Shard<S> {
    /// The cluster's nodes.
    pub(crate) fn nodes(&self) -> Vec<NodeSpec> {
        self.membership.nodes.specs(self.ctx.node)
    }

    /// Adds a member to the node table as if it were configured, unless the table has a record of
    /// it. The cluster's own record replaces that once they connect.
    pub(crate) fn introduce_node(&mut self, spec: NodeSpec) {
        if self.membership.nodes.get(spec.id).is_none() {
            tracing::info!(node = %spec.id, addr = %spec.peer_addr, "unlisted member found");
            self.membership.nodes.merge(NodeRecord { spec, version: 0, removed: false });
            self.membership.nodes_changed = true;
        }
    }

    /// Whether the node table has changed since the last call.
    pub(crate) fn take_nodes_changed(&mut self) -> bool {
        std::mem::take(&mut self.membership.nodes_changed)
    }

    /// Offers the changed node records to `send` for each peer. If it returns false, the whole
    /// table is queued for that peer.
    pub(crate) fn broadcast_node_changes(
        &mut self,
        peers: impl IntoIterator<Item = NodeId>,
        send: impl FnMut(NodeId, &ControlMessage) -> bool,
    ) {
        self.membership.broadcast_node_changes(peers, send);
    }

    /// Queues all node records that differ from the configuration for `peer`.
    pub(crate) fn send_node_updates(&mut self, peer: NodeId) {
        self.membership.send_node_updates(peer);
    }
}

fn node_messages(records: &[NodeRecord]) -> Vec<ControlMessage> {
    records.chunks(RECORDS_PER_MESSAGE).map(|chunk| ControlMessage::Nodes(chunk.to_vec())).collect()
}
