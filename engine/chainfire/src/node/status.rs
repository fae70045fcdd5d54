//! What callers see of a node.

use raft_core::{ConfState, Index, NodeId, Role, Storage, Term};
use tokio::sync::watch;

use super::replica::Replica;
use super::state_machine::StateMachine;

/// What a node knows about its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// This node.
    pub node: NodeId,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
    /// The highest index known to be committed.
    pub commit: Index,
    /// The highest index applied here.
    pub applied: Index,
    /// The members, as of the newest configuration in the log.
    pub members: ConfState,
    /// The newest version of commands that all members are known to understand: they are upgraded
    /// one after the other.
    pub command_version: u8,
    /// The node has ended, or its replica cannot go on.
    pub stopped: bool,
}

/// Shows callers what a node knows, and at last that it has ended, be it by a panic.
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
