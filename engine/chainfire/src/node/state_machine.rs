//! The trait that an application implements to be replicated.

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use raft_core::{LogId, NodeId};

/// A replicated state machine. Every member has one instance.
///
/// Only [`apply`](Self::apply) is required. Implement the snapshot methods too, to let the log be
/// compacted. Methods block the node's thread, so keep them short. A panic while a snapshot is
/// taken or an address is looked up fails only that operation.
///
/// # Determinism
/// `apply` receives the same commands in the same order on every member, and must produce the same
/// state and replies. It must not read a clock or a random source: put such inputs in the command.
pub trait StateMachine: Send + 'static {
    /// The result of a command, returned by [`RaftNode::propose`](crate::RaftNode::propose).
    type Reply: Send + 'static;

    /// Applies a committed command and returns its reply. After a restart, the commands that follow
    /// the newest snapshot are applied again.
    ///
    /// A slow command delays all requests, but the group keeps its leader for up to ten election
    /// timeouts.
    ///
    /// A panic stops the node, because a replica that skipped a command would diverge.
    fn apply(&mut self, id: LogId, command: &Bytes) -> Self::Reply;

    /// Called after each batch of applied entries, at startup and after a snapshot is installed.
    /// Use it to notify observers once per batch.
    fn on_batch_applied(&mut self) {}

    /// Returns a member's peer address, if the replicated state records it. Polled once per second
    /// and after membership changes. If it returns `None`, the address must come from the
    /// configuration or [`RaftNode::set_peer_address`](crate::RaftNode::set_peer_address).
    fn address(&self, member: NodeId) -> Option<SocketAddr> {
        let _ = member;
        None
    }

    /// Like [`StateMachine::address`], for peer addresses of the form `host:port`. They are
    /// resolved at each reconnect.
    fn host_names(&self, member: NodeId) -> Vec<String> {
        let _ = member;
        Vec::new()
    }

    /// Begins a snapshot of the current state. Commands applied later must not appear in it.
    ///
    /// Returns `false`, the default, if snapshots are unsupported. The whole log is then retained
    /// and replayed at every start.
    fn begin_snapshot(&mut self) -> bool {
        false
    }

    /// Appends the next chunk of the snapshot, about `bytes` long, to `chunk`. Returns whether more
    /// chunks follow. Commands may be applied between calls.
    ///
    /// Required if `begin_snapshot` returns `true`: without it, each snapshot fails.
    fn snapshot_chunk(&mut self, bytes: usize, chunk: &mut Vec<u8>) -> bool {
        let _ = (bytes, chunk);
        panic!("begin_snapshot returned true, but snapshot_chunk is not implemented")
    }

    /// Called when a snapshot is aborted or cannot be written, to release its resources. Not called
    /// after a successful snapshot.
    fn end_snapshot(&mut self) {}

    /// Restores one snapshot chunk. Called on a new instance, possibly on another thread, with
    /// every chunk in order before any other method.
    ///
    /// # Errors
    /// Return [`RestoreError`] if the chunk is invalid. This instance is then dropped, and the
    /// running state machine is unaffected.
    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        let _ = chunk;
        Err(RestoreError("this state machine does not support snapshots"))
    }

    /// Called when this instance, restored from the leader's snapshot, replaces `previous`. Use it
    /// to carry over node-local state.
    fn inherit_from(&mut self, previous: Self)
    where
        Self: Sized,
    {
        let _ = previous;
    }
}

/// A snapshot chunk is invalid, for the given reason. The partly restored instance is discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot restore the snapshot: {0}")]
pub struct RestoreError(pub &'static str);

/// Calls a method that changes nothing. Returns `None` if it panics.
pub(super) fn query<T>(method: &str, call: impl FnOnce() -> T) -> Option<T> {
    let log = |_: &_| tracing::error!(method, "the state machine panicked; the node continues");
    catch_unwind(AssertUnwindSafe(call)).inspect_err(log).ok()
}
