//! Detects that the data directory is an old copy or was emptied.
//!
//! On every connection, each side reports the other's latest incarnation that it has recorded. A
//! node whose history lacks that incarnation has forgotten votes and entries, so it stops all its
//! replicas. It holds back a peer's Raft messages until it has checked the peer's report, and only
//! then tells the peer to record the current incarnation.

use std::collections::BTreeSet;

use raft_core::{GroupId, Message, NodeId, Storage, Tick};

use super::Repair;
use super::wire::{NodeNote, RepairMessage};
use crate::api::view::NodeSpec;
use crate::plant::Plant;
use crate::shard::membership::Ack;
use crate::shard::membership::catalogue::Mark;
use crate::shard::{Context, Effects, Shard};

/// Maximum Raft messages held back. Raft retransmits those that are dropped.
const HELD_MAX: usize = 1 << 14;
/// Ticks between checks whether another shard has received the last awaited report.
const POLL_TICKS: u64 = 10;
/// Election timeouts before the first warning about awaited peers, and between warnings.
const WARN_TIMEOUTS: (u64, u64) = (5, 75);

/// The progress of rollback detection on one shard.
#[derive(Debug, Default)]
pub(super) struct RollbackCheck {
    /// The peers whose report was checked in this run.
    checked: BTreeSet<NodeId>,
    /// The peers that have connected and whose report is outstanding.
    unchecked: BTreeSet<NodeId>,
    /// The checked peers that were not told this incarnation on their current connection.
    unannounced: BTreeSet<NodeId>,
    held: Vec<(GroupId, NodeId, Message)>,
    /// Set while Raft is paused because the directory is new: the time of the next warning.
    founding: Option<Tick>,
    has_stopped_replicas: bool,
}

impl Repair {
    pub(super) fn begin_rollback_check(&mut self, ctx: &Context<impl Storage>) {
        let (peers, warn_at) = (other_nodes(ctx), ctx.after_timeouts(WARN_TIMEOUTS.0));
        let waits = self.incarnations.as_ref().is_some_and(|i| !i.awaited(&peers).is_empty());
        self.check.founding = waits.then_some(warn_at);
    }

    /// Whether Raft is paused until every peer has said if this node has run before. Two emptied
    /// nodes would otherwise take their groups for new ones and elect a leader.
    pub(in crate::shard) fn is_founding(&self) -> bool {
        self.check.founding.is_some()
    }

    /// The time of the next Raft timer or, while Raft is paused, of the next check.
    pub(in crate::shard) fn next_raft_deadline(&self, ctx: &Context<impl Storage>) -> Option<Tick> {
        match self.is_founding() {
            true => Some(Tick(ctx.now.0 + POLL_TICKS)),
            false => ctx.raft.next_deadline(),
        }
    }

    pub(super) fn exchange_incarnations(&mut self, peer: NodeId) {
        let Some(incarnations) = &self.incarnations else { return };
        if !self.check.checked.contains(&peer) {
            self.check.unchecked.insert(peer);
        }
        let seen = NodeNote::Seen(incarnations.seen(peer));
        self.send(peer, RepairMessage::Node(seen));
    }

    /// Whether the Raft messages of a node must wait for the rollback check.
    #[inline]
    pub(in crate::shard) fn holds_messages_from(&self, node: NodeId) -> bool {
        let check = &self.check;
        check.founding.is_some() || !check.unchecked.is_empty() && check.unchecked.contains(&node)
    }

    /// Keeps a Raft message until the rollback check has ended.
    #[cold]
    pub(in crate::shard) fn hold_message(
        &mut self,
        group: GroupId,
        from: NodeId,
        message: Message,
    ) {
        let held = &mut self.check.held;
        if held.len() < HELD_MAX {
            held.push((group, from, message));
        }
    }

    fn advance_founding(&mut self, ctx: &mut Context<impl Storage>) {
        let (peers, next_warning) = (other_nodes(ctx), ctx.after_timeouts(WARN_TIMEOUTS.1));
        let Some(incarnations) = &self.incarnations else { return };
        let awaited = incarnations.awaited(&peers);
        // Another shard may have detected a rollback since this one looked.
        if awaited.is_empty() && incarnations.is_rolled_back() == self.check.has_stopped_replicas {
            self.check.founding = None;
            ctx.raft.advance_to(ctx.now);
        } else if ctx.index == 0 && self.check.founding.is_some_and(|at| at <= ctx.now) {
            self.check.founding = Some(next_warning);
            if awaited.len() == peers.len() {
                // No peer connects without a cluster UUID, and that wait has its own warning.
                return;
            }
            tracing::warn!(
                nodes = ?awaited.iter().map(|node| node.0).collect::<Vec<_>>(),
                "waiting for these nodes to start: the data directory is new, and only they can \
                 confirm that it does not replace a lost one. If it does, set `join`. To create a \
                 cluster without them, start once without automatic repair (in FlareDB, \
                 on_wal_corruption = \"fail\")"
            );
        }
    }

    fn announce_incarnation(&mut self) {
        let Some(incarnations) = &self.incarnations else { return };
        if self.check.unannounced.is_empty() || !incarnations.may_announce() {
            return;
        }
        let running = NodeNote::Running(incarnations.announced());
        for peer in std::mem::take(&mut self.check.unannounced) {
            self.send(peer, RepairMessage::Node(running));
        }
    }

    /// Reports that the marks of [`Shard::stop_rolled_back`] are durable.
    pub(in crate::shard) fn rollback_recorded(&self, ctx: &Context<impl Storage>) {
        if let Some(incarnations) = self.incarnations.as_ref()
            && !ctx.failed
        {
            incarnations.shard_stopped();
        }
    }
}

impl<S: Storage> Shard<S> {
    pub(super) fn receive_node_note(
        &mut self,
        from: NodeId,
        note: NodeNote,
        io: &mut impl Effects,
    ) {
        let peers = other_nodes(&self.ctx);
        let repair = &mut self.repair;
        let Some(incarnations) = &repair.incarnations else { return };
        match note {
            NodeNote::Running(incarnation) => incarnations.see(from, incarnation),
            NodeNote::Seen(incarnation) => {
                incarnations.check(from, incarnation, &peers);
                repair.check.unchecked.remove(&from);
                repair.check.checked.insert(from);
                repair.check.unannounced.insert(from);
                self.advance_rollback_check(io);
            }
        }
    }

    pub(super) fn advance_rollback_check(&mut self, io: &mut impl Effects) {
        let repair = &self.repair;
        let Some(incarnations) = &repair.incarnations else { return };
        if incarnations.is_rolled_back() && !repair.check.has_stopped_replicas {
            self.stop_rolled_back(io);
        }
        if self.repair.is_founding() {
            self.repair.advance_founding(&mut self.ctx);
        }
        let check = &self.repair.check;
        let has_work = !check.held.is_empty() || !check.unannounced.is_empty();
        if has_work && !self.repair.is_founding() {
            for (group, from, message) in std::mem::take(&mut self.repair.check.held) {
                self.step(group, from, message);
            }
            self.repair.announce_incarnation();
        }
    }

    /// Durably stops every replica.
    fn stop_rolled_back(&mut self, io: &mut impl Effects) {
        self.repair.check.has_stopped_replicas = true;
        let groups = self.ctx.replicas.iter().map(|replica| (replica.id, replica.stopped));
        let groups = groups.filter(|_| !Plant::RolledBackReplicaVotes.is_enabled());
        for (group, was_stopped) in groups.collect::<Vec<_>>() {
            // Fails only for an inactive replica, which has no core.
            let _ = self.ctx.raft.stop(group);
            if !was_stopped {
                self.ctx.note_fault(group, "the data directory was rolled back");
                self.stop_replica(group, io);
            }
            // A log that conflicts with its group's is kept for the operator.
            if self.membership.mark_of(group) != Some(Mark::Stopped) {
                self.mark(group, Mark::Lost, io);
            }
        }
        if self.persistence.behind_records(Ack::RollbackRecorded).is_some() {
            self.repair.rollback_recorded(&self.ctx);
        }
    }
}

fn other_nodes(ctx: &Context<impl Storage>) -> Vec<NodeSpec> {
    ctx.view.nodes().iter().filter(|node| node.id != ctx.node).cloned().collect()
}
