//! Run-time membership: replicas, group members and cluster nodes.
//!
//! - `catalogue` and `records`: the durable list of this shard's replicas and tombstones.
//! - `annotations`: the seeds, seals and invitations in that list.
//! - `seeding`: creates groups from existing state, and seals survivors for a recovery.
//! - `lifecycle`: creates and destroys replicas. `inactive`: replicas that cannot start.
//! - `publish`: lists the groups in the node's view.
//! - `admin`: executes operator requests. `admin_request`: relays and checks them.
//! - `control` and `gossip`: control messages between nodes, and their handling.
//! - `balance`: leader balancing. `preference`: the leaders that an embedder chooses.
//! - `repair`: detects a rolled-back data directory and rebuilds lost replicas.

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
use std::rc::Rc;

use raft_core::{ConfState, Config, GroupId, HardState, Index, NodeId, ReadId, Storage, Term};

use self::annotations::Annotations;
use self::catalogue::Mark;
use self::control::ControlMessage;
use self::inactive::InactiveReplica;
use self::records::Renewal;
use super::Shard;
use super::repair::Repair;
use super::seeding::Seeding;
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
    pub(super) group: GroupId,
    pub(super) term: Term,
    pub(super) leader: NodeId,
}

/// The membership state of a shard.
pub(crate) struct Membership<S> {
    /// Required to create replicas at run time.
    pub(super) replica_factory: Option<Rc<ReplicaFactory<S>>>,
    /// The index of the next catalogue record.
    pub(super) next: Index,
    renewal: Renewal,
    /// Actions whose records have become durable since the last turn.
    acked: Vec<Ack>,
    /// Outgoing control messages.
    notes: Vec<(NodeId, ControlMessage)>,
    /// The nodes of the cluster; kept by shard 0.
    pub(super) nodes: NodeTable,
    /// Whether the node table has changed since the host last checked.
    pub(super) nodes_changed: bool,
    /// The changed records that the connected peers have yet to be sent.
    node_changes: Vec<NodeRecord>,
    /// The latest announced leader of each group number. Leaders announce only to non-voters.
    leader_hints: BTreeMap<u64, LeaderHint>,
    /// Pending membership checks, with the read that confirms leadership for each.
    pub(super) asked: BTreeMap<(GroupId, NodeId), ReadId>,
    /// The replicas that do not run.
    pub(super) inactive: BTreeMap<GroupId, InactiveReplica>,
    /// Restrictions on replicas that their logs do not record.
    pub(super) marks: BTreeMap<GroupId, Mark>,
    /// The shard is giving up all leadership.
    pub(super) draining: bool,
    pub(super) annotations: Annotations,
    pub(super) seeding: Seeding,
    pub(super) repair: Repair,
}

impl<S> Membership<S> {
    pub(crate) fn new() -> Self {
        Self {
            replica_factory: None,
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
            draining: false,
            annotations: Annotations::default(),
            seeding: Seeding::default(),
            repair: Repair::default(),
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
}

impl<S: Storage> Shard<S> {
    /// Sets the constructor of replicas. Without it no replica is created at run time.
    pub(crate) fn set_replica_factory(&mut self, factory: Rc<ReplicaFactory<S>>) {
        self.membership.replica_factory = Some(factory);
    }

    /// Starts transferring away the leadership of every group.
    pub(crate) fn drain_leaders(&mut self) {
        self.membership.draining = true;
    }

    /// The cluster's nodes.
    pub(crate) fn nodes(&self) -> Vec<NodeSpec> {
        self.membership.nodes.specs(self.node)
    }

    /// Whether the node table has changed since the last call.
    pub(crate) fn take_nodes_changed(&mut self) -> bool {
        std::mem::take(&mut self.membership.nodes_changed)
    }

    /// Takes the node records that have changed since the last call, as control messages.
    pub(crate) fn take_node_changes(&mut self) -> Vec<ControlMessage> {
        node_messages(&std::mem::take(&mut self.membership.node_changes))
    }

    /// Offers the changed node records to `send` for each peer. If it returns false, the whole
    /// table is queued for that peer.
    pub(crate) fn broadcast_node_changes(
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
    pub(crate) fn send_node_updates(&mut self, peer: NodeId) {
        for update in node_messages(&self.membership.nodes.updates()) {
            self.membership.send(peer, update);
        }
    }
}

fn node_messages(records: &[NodeRecord]) -> Vec<ControlMessage> {
    records.chunks(RECORDS_PER_MESSAGE).map(|chunk| ControlMessage::Nodes(chunk.to_vec())).collect()
}
