//! Run-time membership: replicas, group members and cluster nodes.
//!
//! - `catalogue` and `records`: the durable list of this shard's replicas and tombstones.
//! - `lifecycle`: creates and destroys replicas. `inactive`: replicas that cannot start.
//! - `admin`: executes operator requests.
//! - `control` and `gossip`: control messages between nodes, and their handling.
//! - `balance`: leader balancing.

mod admin;
pub(super) mod balance;
pub(super) mod catalogue;
pub(super) mod control;
mod gossip;
pub(super) mod inactive;
mod lifecycle;
mod records;

use std::collections::BTreeMap;
use std::rc::Rc;

use raft_core::{ConfState, Config, GroupId, HardState, Index, NodeId, ReadId, Storage, Term};

use self::catalogue::Mark;
use self::control::ControlMessage;
use self::inactive::InactiveReplica;
use self::records::Renewal;
use super::Shard;
use crate::api::nodes::NodeTable;
use crate::api::reply::ReplyTo;
use crate::api::request::Outcome;
use crate::api::view::NodeSpec;

/// Maximum node records in one control message.
const RECORDS_PER_MESSAGE: usize = 512;

/// Makes the settings and the empty log of a replica that comes to be, from the hard state and the
/// configuration it begins with.
pub(crate) type ReplicaFactory<S> = dyn Fn(GroupId, HardState, ConfState) -> (Config, S);

/// What is to be done when something is durable.
#[derive(Debug)]
pub(crate) enum Ack {
    /// Somebody waits to hear so.
    Reply(ReplyTo, Outcome),
    /// The snapshots of a group that is gone from here can go.
    Forget(GroupId),
    /// The records up to this one can go: later ones say the same.
    GiveUp(Index),
}

/// Who says that it leads a group.
#[derive(Clone, Copy, Debug)]
struct LeaderHint {
    group: GroupId,
    term: Term,
    leader: NodeId,
}

/// What a shard knows of its membership beside the replicas.
pub(crate) struct Membership<S> {
    /// Without it no replica comes to be at run time.
    pub(super) replica_factory: Option<Rc<ReplicaFactory<S>>>,
    /// Where the next record goes.
    pub(super) next: Index,
    renewal: Renewal,
    /// What became durable since the last turn.
    acked: Vec<Ack>,
    /// What is to be told to others.
    notes: Vec<(NodeId, ControlMessage)>,
    /// The nodes of the cluster; kept by shard 0.
    pub(super) nodes: NodeTable,
    /// Whether the nodes changed since the host asked.
    pub(super) nodes_changed: bool,
    /// The newest leaders that told of groups without a vote here, by number.
    leader_hints: BTreeMap<u64, LeaderHint>,
    /// The nodes that asked whether they are members of a group led here, and the read by which
    /// that is confirmed.
    asked: BTreeMap<(GroupId, NodeId), ReadId>,
    /// The replicas that do not run.
    pub(super) inactive: BTreeMap<GroupId, InactiveReplica>,
    /// What replicas have promised beyond what their logs say.
    pub(super) marks: BTreeMap<GroupId, Mark>,
    /// Leads nothing from now on.
    pub(super) draining: bool,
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
            leader_hints: BTreeMap::new(),
            asked: BTreeMap::new(),
            inactive: BTreeMap::new(),
            marks: BTreeMap::new(),
            draining: false,
        }
    }

    /// What became durable and nobody was told yet.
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

    /// The node records that differ from the configuration, as control messages.
    pub(crate) fn node_updates(&self) -> Vec<ControlMessage> {
        let records = self.membership.nodes.updates();
        records
            .chunks(RECORDS_PER_MESSAGE)
            .map(|chunk| ControlMessage::Nodes(chunk.to_vec()))
            .collect()
    }

    /// Queues [`Shard::node_updates`] for `peer`.
    pub(crate) fn send_node_updates(&mut self, peer: NodeId) {
        for update in self.node_updates() {
            self.membership.send(peer, update);
        }
    }
}
