//! Input from peers: Raft messages, connection changes and delivery reports.

use std::time::Duration;

use multi_raft::PeerShard;
use net::BUSY_GRACE_TIMEOUTS;
use raft_core::{
    Entries, GroupId, Message, NodeId, NodeMessage, SnapshotStatus, Storage, Term, Tick,
};

use crate::plant::Plant;
use crate::shard::{Context, ControlMessage, Effects, Shard};

impl ControlMessage {
    /// Returns whether this shard of the receiving node must get the message.
    #[must_use]
    pub fn is_for(&self, peer: PeerShard) -> bool {
        match self {
            Self::Nodes(_) => peer.shard() == 0,
            Self::Load { .. } => true,
            Self::Gone { group, .. }
            | Self::Led { group, .. }
            | Self::Lacks { group, .. }
            | Self::Holds { group } => peer.holds(*group),
        }
    }
}

impl<S: Storage> Shard<S> {
    /// Processes a Raft message from a peer.
    #[inline]
    pub(crate) fn step(&mut self, group: GroupId, from: NodeId, message: Message) {
        if self.repair.holds_messages_from(from) {
            return self.repair.hold_message(group, from, message);
        }
        self.ctx.metrics.messages_received.add(1);
        let is_usual = match &message {
            Message::AppendEntries(append) => !self.must_defer(group, &append.entries),
            Message::AppendEntriesReply(_) | Message::Heartbeat(_) | Message::HeartbeatReply(_) => {
                true
            }
            _ => false,
        };
        let is_running = self.ctx.replicas.get(group).is_some_and(|replica| !replica.stopped);
        let is_admitted = is_usual && is_running || self.admit_message(group, from, &message);
        if !is_admitted || self.membership.is_sealed(group) {
            return;
        }
        if let Err(error) = self.ctx.raft.step(group, from, message) {
            self.ctx.metrics.peers_refused.add(1);
            tracing::debug!(%group, %from, %error, "Raft message rejected");
        }
    }

    /// Whether the WAL or the state machine cannot take a leader's entries now.
    #[inline]
    fn must_defer(&self, group: GroupId, entries: &Entries) -> bool {
        self.persistence.bytes() > 2 * self.ctx.limits.wal_pending_bytes_max
            || self.backlog.is_apply_behind(&self.ctx, &self.disk, group)
            || self.persistence.reserve_excludes(entries)
    }

    /// Returns whether Raft should get a message, and otherwise handles it here.
    #[cold]
    fn admit_message(&mut self, group: GroupId, from: NodeId, message: &Message) -> bool {
        if self.ctx.replicas.get_mut(group).is_none() {
            self.membership.step_unknown(&self.ctx, &mut self.repair, group, from, message);
            return false;
        }
        let asks_for_vote = matches!(message, Message::PreVote(_) | Message::RequestVote(_));
        if asks_for_vote {
            self.membership.check_membership(&mut self.ctx, group, from);
        }
        let expects_part = self.adoptions.hold_for_part(&self.ctx, group, from, message);
        if let Some(replica) = self.ctx.replicas.get_mut(group).filter(|r| r.stopped) {
            // A stopped replica only tracks the leader, for redirects and repair.
            if matches!(message, Message::AppendEntries(_) | Message::Heartbeat(_)) {
                replica.leader = Some(from);
                self.ctx.view.note_leader(group, Some(from));
                if !self.repair.request_rebuild(&self.ctx, &self.membership, group, from)
                    && !expects_part
                {
                    self.membership.request_snapshot(self.ctx.now, &self.snapshots, group, from);
                }
            } else if asks_for_vote && !expects_part {
                self.membership.request_snapshot(self.ctx.now, &self.snapshots, group, from);
            }
            return false;
        }
        if matches!(message, Message::InstallSnapshot(_)) {
            // Snapshots arrive as chunks, and this message is rebuilt locally from the complete
            // file.
            self.ctx.metrics.peers_refused.add(1);
            tracing::debug!(%group, %from, "rejected InstallSnapshot without snapshot data");
            return false;
        }
        if let Message::TimeoutNow(request) = message {
            if self.membership.is_sealed(group) {
                return false;
            }
            // One that cannot read never catches up, and may be the only other voter of a repair.
            let must_catch_up = self.is_lagging(group) && !self.disk.is_unreadable(group);
            if must_catch_up && !Plant::LaggingReplicaAccepts.is_enabled() {
                // Cannot fail: the group exists.
                let _ = self.ctx.raft.decline_transfer(group, from, *request);
                return false;
            }
            return !self.disk.hold_transfer(&mut self.ctx, group, from, *request);
        }
        let Message::AppendEntries(append) = message else { return true };
        if !append.entries.is_empty() && self.must_defer(group, &append.entries) {
            // The leader resends the entries after this node's next reply.
            self.ctx.metrics.appends_dropped.add(1);
            return false;
        }
        true
    }

    /// Processes a coalesced heartbeat or its reply.
    pub(crate) fn step_node(&mut self, from: PeerShard, message: NodeMessage) {
        self.ctx.metrics.coalesced_heartbeats_received.add(1);
        self.ctx.raft.step_peer_shard(from, message);
    }

    /// Processes a control message. A load report describes only the shard that sent it.
    pub(crate) fn receive_control(
        &mut self,
        from: PeerShard,
        note: ControlMessage,
        io: &mut impl Effects,
    ) {
        match note {
            ControlMessage::Load { led, draining } => {
                self.leadership.balance_mut().heard(from, led, draining)
            }
            note => self.noted(from.node(), note, io),
        }
    }

    /// The connection to `peer` is up.
    pub(crate) fn peer_up(&mut self, peer: impl Into<PeerShard>) {
        let peer = peer.into();
        self.ctx.raft.peer_shard_up(peer);
        // Only once, or an unstable connection could postpone the elections forever.
        if self.ctx.peers_seen.insert(peer.node()) {
            self.ctx.postpone_first_elections();
        }
    }

    /// The connection to `peer` is down.
    pub(crate) fn peer_down(&mut self, peer: impl Into<PeerShard>) {
        let peer = peer.into();
        self.leadership.balance_mut().lost(peer);
        self.monitor.disconnected((peer.node(), peer.shard()));
        self.ctx.raft.peer_shard_down(peer);
        self.close_forwarding(peer);
    }

    /// Reports that `node` is alive at tick `at`, although it may be silent.
    pub(crate) fn peer_busy(&mut self, node: NodeId, at: Tick) {
        let is_planted = Plant::UnboundedGrace.is_enabled();
        self.ctx.raft.peer_busy(
            node,
            at,
            if is_planted { u64::MAX } else { busy_grace_ticks(&self.ctx) },
        );
    }

    /// Whether a turn of this many ticks is long enough to explain the silence of a peer.
    pub(crate) fn is_stall(&self, ticks: u64) -> bool {
        ticks >= self.ctx.timeout_ticks(1) / 2
    }

    /// Returns how much longer than usual a group waits for a busy node.
    pub(crate) fn busy_grace(&self) -> Duration {
        Duration::from_micros(
            busy_grace_ticks(&self.ctx).saturating_mul(self.ctx.limits.tick_micros),
        )
    }

    /// Reports that entries of `group` sent to `node` may have been lost. Generation 0 stands for
    /// the current one.
    pub(crate) fn report_unreachable(&mut self, group: GroupId, node: NodeId) {
        // Fails only if the group has been removed since.
        let _ = self.ctx.raft.unreachable(self.ctx.resolve(group), node);
    }

    /// Reports the progress of a snapshot transfer to `node`.
    pub(crate) fn report_snapshot(&mut self, group: GroupId, node: NodeId, status: SnapshotStatus) {
        // Fails only if the group has been removed since.
        let _ = self.ctx.raft.snapshot_status(group, node, status);
    }

    /// Whether the local replica accepts snapshots. The sender is not checked: the local
    /// configuration may be stale, so any node may be the leader.
    pub(crate) fn takes_snapshots(&mut self, group: GroupId) -> bool {
        self.ctx.replicas.get(group).is_some_and(|r| !r.stopped)
            || self.membership.needs_snapshot(group)
    }

    /// Whether the local replica has seen a term later than `term`.
    pub(crate) fn is_stale_term(&self, group: GroupId, term: Term) -> bool {
        self.ctx.raft.status(group).is_some_and(|status| status.hard.term > term)
    }
}

fn busy_grace_ticks(ctx: &Context<impl Storage>) -> u64 {
    ctx.timeout_ticks(BUSY_GRACE_TIMEOUTS.into())
}
