//! The status that a node publishes to its handles.

use raft_core::{ConfState, Index, NodeId, Role, Storage, Term};
use tokio::sync::watch;

use super::replica::Replica;
use super::state_machine::StateMachine;

/// A node's local view of its group. It may be stale, for example during a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// This node's ID.
    pub node: NodeId,
    /// This node's Raft role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The leader of the current term, if known.
    pub leader: Option<NodeId>,
    /// The highest index known to be committed.
    pub commit: Index,
    /// The highest index applied on this node.
    pub applied: Index,
    /// The newest configuration in the log, which may not be committed yet.
    pub members: ConfState,
    /// The newest ChainFire command version that all members are known to support. A member that
    /// is down counts with its last known version, or as 0 if no node has met it.
    pub command_version: u8,
    /// Whether the node has stopped, or its replica has failed permanently.
    pub stopped: bool,
}

/// Publishes the status, and marks it stopped on drop, including after a panic.
pub(crate) struct StatusPublisher(pub(crate) watch::Sender<NodeStatus>);

impl Drop for StatusPublisher {
    fn drop(&mut self) {
        self.0.send_modify(|status| {
            (status.role, status.leader, status.stopped) = (Role::Follower, None, true);
        });
    }
}

impl NodeStatus {
    pub(crate) fn of<S: Storage, M: StateMachine>(
        replica: &Replica<S, M>,
        members: ConfState,
        command_version: u8,
    ) -> Self {
        let core = replica.core();
        Self {
            node: core.config().id,
            role: core.role(),
            term: core.term(),
            leader: core.leader(),
            commit: core.commit(),
            applied: replica.applied().index,
            members,
            command_version,
            stopped: replica.fault().is_some(),
        }
    }
}
