//! Input from peers: Raft messages, connection changes and delivery reports.

use raft_core::{GroupId, Message, NodeId, NodeMessage, SnapshotStatus, Storage, Term};

use super::Shard;

impl<S: Storage> Shard<S> {
    /// Processes a Raft message from a peer.
    pub(crate) fn step(&mut self, group: GroupId, from: NodeId, message: Message) {
        self.metrics.messages_received.add(1);
        if self.replica(group).is_none() {
            return self.step_unknown(group, from, &message);
        }
        if matches!(message, Message::PreVote(_) | Message::RequestVote(_)) {
            self.check_membership(group, from);
        }
        if let Some(replica) = self.replica(group).filter(|r| r.stopped) {
            // A stopped replica only tracks the leader, for redirects and repair.
            if matches!(message, Message::AppendEntries(_) | Message::Heartbeat(_)) {
                replica.leader = Some(from);
                self.view.note_leader(group, Some(from));
                self.request_snapshot(group, from);
            }
            return;
        }
        if matches!(message, Message::InstallSnapshot(_)) {
            // Snapshots arrive as chunks, and this message is rebuilt locally from the complete
            // file.
            self.metrics.peers_refused.add(1);
            return tracing::debug!(%group, %from, "rejected InstallSnapshot without snapshot data");
        }
        if self.persistence.bytes() > 2 * self.limits.log_fill_bytes_max
            && matches!(&message, Message::AppendEntries(m) if !m.entries.is_empty())
        {
            // The disk is behind. The leader resends the entries after this node's next reply.
            return self.metrics.entries_deferred.add(1);
        }
        if let Err(error) = self.raft.step(group, from, message) {
            self.metrics.peers_refused.add(1);
            tracing::debug!(%group, %from, %error, "Raft message rejected");
        }
    }

    /// Processes a coalesced heartbeat or its reply.
    pub(crate) fn step_node(&mut self, from: NodeId, message: NodeMessage) {
        self.metrics.beats_received.add(1);
        self.raft.step_node(from, message);
    }

    /// The connection to `node` is up. `coalesces` says whether it accepts coalesced heartbeats.
    pub(crate) fn peer_up(&mut self, node: NodeId, coalesces: bool) {
        self.raft.peer_up(node, coalesces);
    }

    /// The connection to `node` is down.
    pub(crate) fn peer_down(&mut self, node: NodeId) {
        self.balance.lost(node);
        self.raft.peer_down(node);
        self.close_forwarding(node);
    }

    /// Reports that entries of `group` sent to `node` may have been lost.
    pub(crate) fn report_unreachable(&mut self, group: GroupId, node: NodeId) {
        // Fails only if the group has been removed since.
        let _ = self.raft.unreachable(group, node);
    }

    /// Reports the progress of a snapshot transfer to `node`.
    pub(crate) fn report_snapshot(&mut self, group: GroupId, node: NodeId, status: SnapshotStatus) {
        // Fails only if the group has been removed since.
        let _ = self.raft.snapshot_status(group, node, status);
    }

    /// Whether the local replica accepts snapshots. The sender is not checked: the local
    /// configuration may be stale, so any node may be the leader.
    pub(crate) fn takes_snapshots(&mut self, group: GroupId) -> bool {
        self.replica(group).is_some_and(|r| !r.stopped) || self.needs_snapshot(group)
    }

    /// Whether the local replica has seen a term later than `term`.
    pub(crate) fn is_stale_term(&self, group: GroupId, term: Term) -> bool {
        self.raft.status(group).is_some_and(|status| status.hard.term > term)
    }
}
