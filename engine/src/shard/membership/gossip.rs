//! Handles and sends control messages.

use multi_raft::PeerShard;
use raft_core::{GroupId, Index, Message, NodeId, ReadId, ReadOutcome, Role, Storage, Term};

use super::control::ControlMessage;
use super::{LeaderHint, Membership};
use crate::api::view::GroupSpec;
use crate::shard::repair::Repair;
use crate::shard::{Context, Effects, Shard};

/// Maximum queued control messages: a few per group of a large shard.
const NOTES_MAX: usize = 1 << 18;

impl Membership {
    fn learn_leader(
        &mut self,
        ctx: &Context<impl Storage>,
        leader: NodeId,
        group: GroupId,
        term: Term,
        voters: Vec<NodeId>,
    ) {
        let votes_here = ctx.voters(group).contains(&ctx.node);
        let is_old = self.has_newer_hint(group, term);
        if self.notify_destroyed(ctx, group, leader) || is_old || self.is_superseded(ctx, group) {
            return;
        }
        self.query_previous_generation(ctx, group);
        if self.was_added(ctx, group) {
            // A non-voter never requests votes, so it would not otherwise learn of its removal.
            self.send(leader, ControlMessage::Holds { group });
        }
        // A voter that has yet to learn of its removal needs the hint once it is destroyed.
        self.leader_hints.insert(group.number(), LeaderHint { group, term, leader });
        if votes_here {
            return;
        }
        ctx.view.note_group(GroupSpec { id: group, replicas: voters });
        ctx.view.note_leader(group, Some(leader));
    }

    /// Whether a leader of a later term or generation has announced itself.
    fn has_newer_hint(&self, group: GroupId, term: Term) -> bool {
        let known = self.leader_hints.get(&group.number());
        known.is_some_and(|known| (known.group, known.term) > (group, term))
    }

    /// Handles a message for a group without a local replica. The sender may be a leftover replica
    /// of a destroyed group.
    ///
    /// No replica is created at once, even if a leader expects one. This node may have lost a
    /// replica with its disk, and an empty one could vote twice in a term, or for a candidate that
    /// lacks acknowledged entries. Only a rebuild, or an operator who changes the membership, can
    /// rule that out. Until then, callers are redirected to the leader.
    pub(in crate::shard) fn step_unknown(
        &mut self,
        ctx: &Context<impl Storage>,
        repair: &mut Repair,
        group: GroupId,
        from: NodeId,
        message: &Message,
    ) {
        let leads = matches!(message, Message::AppendEntries(_) | Message::Heartbeat(_));
        if !self.notify_destroyed(ctx, group, from) && leads && !self.is_superseded(ctx, group) {
            // The current leader announces itself only once, so a deposed one must not replace it.
            if !self.has_newer_hint(group, message.term()) {
                ctx.publish_leader(group, from);
            }
            if !repair.request_rebuild(ctx, self, group, from) && repair.is_automatic() {
                // An old data directory may hold an earlier generation.
                self.query_previous_generation(ctx, group);
            }
        }
    }

    /// If the group was destroyed, notifies `to` and returns true.
    fn notify_destroyed(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        to: NodeId,
    ) -> bool {
        let tombstone = ctx.raft.tombstone(group);
        let gone = tombstone.is_some_and(|t| t.group > group || t.group == group && t.gone);
        if gone {
            self.send(to, ControlMessage::Gone { group, epoch: Index(0), gone });
        }
        gone
    }

    /// Whether an operation on this generation must be refused: an earlier generation is not known
    /// to be destroyed, or `exists` is set and no peer has announced the group. A later generation
    /// supersedes all earlier ones, so a mistyped ID could destroy a healthy group.
    pub(in crate::shard) fn is_unknown_generation(
        &mut self,
        ctx: &Context<impl Storage>,
        group: GroupId,
        exists: bool,
    ) -> bool {
        self.query_previous_generation(ctx, group);
        self.current_generation(ctx, group)
            .map_or(exists && group.generation() > 0, |current| current < group)
    }

    /// Asks all peers whether an earlier generation that is still live here was destroyed.
    fn query_previous_generation(&mut self, ctx: &Context<impl Storage>, group: GroupId) {
        let Some(earlier) = self.current_generation(ctx, group).filter(|current| *current < group)
        else {
            return;
        };
        for node in ctx.view.nodes().iter().filter(|node| node.id != ctx.node) {
            self.send(node.id, ControlMessage::Holds { group: earlier });
        }
    }

    /// Returns the generation of a group number that is not known to be destroyed: that of the
    /// local replica, or else the latest from a removed replica or a leader hint.
    pub(super) fn current_generation(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
    ) -> Option<GroupId> {
        let there = ctx.replicas.of_number(group).map(|replica| replica.id);
        let left = ctx.raft.tombstone(group).filter(|tombstone| !tombstone.gone);
        let led = self.leader_hints.get(&group.number()).map(|hint| hint.group);
        there.or(led.max(left.map(|tombstone| tombstone.group)))
    }

    /// Whether a later generation exists. A node that was down when this one was destroyed may
    /// still lead it.
    pub(in crate::shard) fn is_superseded(
        &self,
        ctx: &Context<impl Storage>,
        group: GroupId,
    ) -> bool {
        self.current_generation(ctx, group).is_some_and(|current| current > group)
    }

    /// Whether a leader has contacted the local replica. Until then, a joining replica has no
    /// configuration and waits to be added.
    fn was_added(&self, ctx: &Context<impl Storage>, group: GroupId) -> bool {
        let core = ctx.raft.replica(group);
        let knows_members = core.is_some_and(|core| !core.conf().voters.is_empty());
        knows_members || self.inactive.contains_key(&group)
    }

    /// Whether to accept a leader's notice that the entries committed before `epoch` exclude the
    /// local replica. It may have been added again since: by an entry in its log, or by a leader
    /// that knew those entries and replicates to it.
    fn was_removed(&self, ctx: &Context<impl Storage>, group: GroupId, epoch: Index) -> bool {
        let core = ctx.raft.replica(group);
        let is_back = core.is_some_and(|core| core.is_counted_on_since(epoch.prev()));
        self.was_added(ctx, group) && !is_back && !self.is_member_after(ctx, group, epoch)
    }

    /// Starts checking whether `from` was removed. Only the leader can decide that. A deposed
    /// leader may not know that its successor has added the replica again, so leadership is first
    /// confirmed with ReadIndex.
    pub(in crate::shard) fn check_membership(
        &mut self,
        ctx: &mut Context<impl Storage>,
        group: GroupId,
        from: NodeId,
    ) {
        let core = ctx.raft.replica(group);
        if core.is_none_or(|core| core.role() != Role::Leader || core.conf().contains(from)) {
            return;
        }
        let id = ctx.new_read();
        if ctx.raft.read_index(group, id).is_ok() {
            self.asked.insert((group, from), id);
        }
    }

    /// Completes the membership check that waited for read `id`, if any.
    pub(in crate::shard) fn finish_membership_check(
        &mut self,
        ctx: &Context<impl Storage>,
        repair: &mut Repair,
        group: GroupId,
        id: ReadId,
        outcome: ReadOutcome,
    ) {
        repair.finish_term_confirmation(ctx, group, id, outcome);
        let of_group = (group, NodeId(0))..=(group, NodeId(u64::MAX));
        let mut asked = self.asked.range(of_group);
        let Some((&key, _)) = asked.find(|(_, read)| **read == id) else { return };
        self.asked.remove(&key);
        if matches!(outcome, ReadOutcome::Ready { .. }) {
            self.notify_removed(ctx, group, key.1);
        }
    }

    /// Notifies `from` of its removal if the latest configuration is committed and excludes it.
    fn notify_removed(&mut self, ctx: &Context<impl Storage>, group: GroupId, from: NodeId) {
        let Some(core) = ctx.raft.replica(group) else { return };
        let stands = core.role() == Role::Leader && core.conf_index() <= core.commit();
        if stands && !core.conf().contains(from) {
            // Any of its entries up to the commit index that this log lacks were never committed.
            let epoch = core.commit().next();
            self.send(from, ControlMessage::Gone { group, epoch, gone: false });
            // A node that was down during its removal ignored the last announcement, because it
            // still counted itself as a voter. It could then neither redirect nor learn of slots.
            self.announce_leader(ctx, group, Some(from));
        }
    }

    /// Sends queued control messages. A reconnecting peer may need more than its connection can
    /// queue; the rest is sent in later turns.
    pub(in crate::shard) fn flush_control(&mut self, io: &mut impl Effects) {
        self.notes.retain(|(node, note)| !io.send_control(*node, note));
        self.notes.truncate(NOTES_MAX);
    }
}

impl<S: Storage> Shard<S> {
    /// Processes a control message from a peer.
    pub(crate) fn noted(&mut self, from: NodeId, note: ControlMessage, io: &mut impl Effects) {
        match note {
            ControlMessage::Nodes(records) => {
                for record in records {
                    if self.membership.nodes.merge(record.clone()) {
                        self.learn_node(record, Vec::new(), io);
                    }
                }
            }
            ControlMessage::Gone { group, gone: true, .. } => {
                // The view may list a group of the configuration that no peer has announced.
                let listed = self.ctx.view.with_group(group, |spec| spec.id);
                let known = self.membership.current_generation(&self.ctx, group).or(listed);
                if let Some(group) =
                    known.filter(|known| *known <= group && self.ctx.may_hold(group))
                {
                    tracing::info!(%group, %from, "group destroyed");
                    self.destroy_replica(group, true, Vec::new(), io);
                }
                self.restore_tombstone(group, io);
            }
            ControlMessage::Gone { group, epoch, gone: false } => {
                // A leader knows the membership better than the sender.
                let leads = self.ctx.replicas.get(group).is_some_and(|replica| replica.leading);
                if !leads && self.membership.was_removed(&self.ctx, group, epoch) {
                    tracing::info!(%group, %from, "removed from the group");
                    self.destroy_replica(group, false, Vec::new(), io);
                }
            }
            ControlMessage::Lacks { group, through } => {
                self.send_repair_snapshot(from, group, through, io)
            }
            ControlMessage::Holds { group } => {
                if !self.membership.notify_destroyed(&self.ctx, group, from) {
                    self.membership.check_membership(&mut self.ctx, group, from);
                }
            }
            ControlMessage::Led { group, term, voters } => {
                self.membership.learn_leader(&self.ctx, from, group, term, voters)
            }
            ControlMessage::Load { led, draining } => {
                self.leadership.balance_mut().heard(from, led, draining)
            }
        }
    }

    /// Tells a newly connected peer this shard's load, leaderships and destroyed groups.
    pub(crate) fn greet(&mut self, peer: impl Into<PeerShard>) {
        let peer = peer.into();
        let node = peer.node();
        self.leadership.balance_mut().lost(peer);
        self.membership.forget_checks_of(peer);
        let (led, draining) = (self.ctx.led, self.avoids_leading());
        self.membership.send(node, ControlMessage::Load { led, draining });
        let untold = self
            .ctx
            .replicas
            .iter()
            .filter(|r| r.leading && !self.ctx.voters(r.id).contains(&node));
        for group in untold.map(|r| r.id).filter(|id| peer.holds(*id)).collect::<Vec<_>>() {
            self.membership.announce_leader(&self.ctx, group, Some(node));
        }
        // A replica that never campaigns would not ask, and neither would a node without one.
        for group in
            self.ctx.raft.tombstones().filter(|t| t.gone && peer.holds(t.group)).map(|t| t.group)
        {
            self.membership.send(node, ControlMessage::Gone { group, epoch: Index(0), gone: true });
        }
    }
}
