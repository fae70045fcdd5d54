//! The parent's side of a split on one node.
//!
//! A *handover* begins when a split appears in the parent's state, by an entry, a snapshot or a
//! restart. It repeats an offer to the child's shard until that no longer needs the part.
//! It then asks the nodes in turn to *confirm* that a majority of the child has its state.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{GroupId, LogId, NodeId, Storage, Tick};

use super::propose::splits_of;
use super::{CONFIRMED, NO_CHILD, NOT_RESERVED, PART_MISSING, PART_UNNEEDED};
use crate::api::cut::take_words;
use crate::api::quorum::is_majority;
use crate::api::request::Outcome;
use crate::api::splits::Verdict;
use crate::api::splits::request::{Offer, SplitOp};
use crate::plant::Plant;
use crate::shard::apply::garbage::Garbage;
use crate::shard::disk::DiskMachines;
use crate::shard::mail::MailPacket;
use crate::shard::membership::Membership;
use crate::shard::{Context, Part, Shard};

/// Tells offers from the other packets that take the same way through the host.
const TICKET_FLAG: u64 = 1 << 59;
/// The pause between offers doubles this many times, from one tick.
const BACKOFF_DOUBLINGS: usize = 7;

#[derive(Debug)]
struct Handover {
    parent: GroupId,
    child: GroupId,
    offer: Offer,
    stage: Stage,
    needs_confirmation: bool,
    /// The split precedes the log, so it may stem from a backup of only the parent.
    is_old: bool,
    /// The last offer has found no replica. It is repeated, because the child may start late.
    lacks_child: bool,
    /// An offer has no final reply yet, so the child may be adopting the part.
    is_offer_open: bool,
    /// The nodes that have replied without a reserved replica.
    unreserved: BTreeSet<NodeId>,
    /// The packets sent in this stage.
    attempts: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Offering,
    /// With `discards`, a part that is left is deleted afterwards.
    Confirming {
        discards: bool,
    },
}

/// The splits of which a shard has the parent.
#[derive(Debug, Default)]
pub(in crate::shard) struct Handovers {
    /// How many verdicts of each replica's table have been acted on.
    seen: BTreeMap<GroupId, usize>,
    /// The last entry of a split that each replica has proposed.
    proposals: BTreeMap<GroupId, LogId>,
    by_ticket: BTreeMap<u64, Handover>,
    /// The ticket of each parent's handover to each child.
    tickets: BTreeMap<(GroupId, GroupId), u64>,
    /// When each ticket is offered next. Those of finished handovers are skipped.
    timers: BTreeSet<(Tick, u64)>,
    last_ticket: u64,
    /// The parents whose snapshots became due during a handover.
    postponed_snapshots: BTreeSet<GroupId>,
    /// The destroyed parents whose runners may still have to discard a part.
    postponed_destructions: BTreeSet<GroupId>,
}

impl Handovers {
    pub(super) fn note_proposal(&mut self, group: GroupId, id: LogId) {
        self.proposals.insert(group, id);
    }

    pub(super) fn last_proposal(&self, group: GroupId) -> Option<LogId> {
        self.proposals.get(&group).copied()
    }

    pub(super) fn is_handing_over(&self, group: GroupId) -> bool {
        self.handovers_of(group).next().is_some()
    }

    fn handovers_of(&self, group: GroupId) -> impl Iterator<Item = &Handover> {
        let tickets = self.tickets.range((group, GroupId(0))..=(group, GroupId(u64::MAX)));
        tickets.filter_map(|(_, ticket)| self.by_ticket.get(ticket))
    }

    /// Implements [`Plant::HandoverNotResumed`].
    pub(in crate::shard) fn skip_handovers(
        &mut self,
        ctx: &Context<impl Storage>,
        disk: &DiskMachines,
        parent: GroupId,
    ) {
        let all = splits_of(ctx, disk, parent).map_or(0, |splits| splits.verdicts().len());
        self.seen.insert(parent, all);
    }

    fn begin(
        &mut self,
        ctx: &mut Context<impl Storage>,
        disk: &mut DiskMachines,
        garbage: &mut Garbage,
        parent: GroupId,
        verdict: Verdict,
    ) {
        let Verdict { child, fingerprint, entry, .. } = verdict;
        let Some(replica) = ctx.replicas.get_mut(parent) else { return };
        let campaigns = replica.leading;
        if campaigns {
            // The followers must split before they can vote. Cannot fail: the group exists.
            let _ = ctx.raft.commit_awaited(parent);
        }
        // After a panic, the replica stops and keeps its log.
        let Some(part) = ctx.panics.guard(parent, || replica.machine.take_part(child)) else {
            return;
        };
        let parts = ctx.view.detached_parts();
        if let Some(replaced) = part.and_then(|part| parts.insert(child, fingerprint, part)) {
            garbage.retire(replaced);
        }
        self.last_ticket += 1;
        let ticket = TICKET_FLAG | self.last_ticket;
        if let Some(earlier) = self.tickets.insert((parent, child), ticket) {
            self.by_ticket.remove(&earlier);
        }
        let offer = Offer { ticket, fingerprint, entry, campaigns };
        let core = ctx.raft.replica(parent);
        let is_old = core.is_none_or(|it| it.term_at(entry.index.prev()).is_none());
        let handover = Handover {
            parent,
            child,
            offer,
            stage: Stage::Offering,
            needs_confirmation: !(is_old && snapshots_await_handovers(ctx)),
            is_old,
            lacks_child: false,
            is_offer_open: false,
            unreserved: BTreeSet::new(),
            attempts: 0,
        };
        self.by_ticket.insert(ticket, handover);
        self.timers.insert((ctx.now, ticket));
        if Plant::PartDeletedByParent.is_enabled() {
            discard_part(ctx, disk, garbage, parent, child, fingerprint);
        }
    }

    /// Takes the next offer or request for a confirmation that is due.
    pub(in crate::shard) fn take_packet(
        &mut self,
        ctx: &Context<impl Storage>,
    ) -> Option<MailPacket> {
        while self.next_deadline(ctx)? <= ctx.now {
            let (_, ticket) = self.timers.pop_first()?;
            let Some(handover) = self.by_ticket.get_mut(&ticket) else { continue };
            let Handover { child, offer, stage, attempts, lacks_child, .. } = *handover;
            handover.attempts += 1;
            let pause = 1u64 << attempts.min(BACKOFF_DOUBLINGS);
            self.timers.insert((Tick(ctx.now.0 + pause), ticket));
            // This node usually knows, so it gets every other request.
            let nodes = ctx.view.nodes();
            let other = nodes.get(attempts / 2 % nodes.len().max(1)).filter(|_| attempts % 2 == 1);
            let node = other.map_or(ctx.node, |other| other.id);
            if stage == Stage::Offering || lacks_child && node == ctx.node {
                handover.is_offer_open = true;
                return Some(ctx.split_packet(ticket, ctx.node, child, SplitOp::Offer(offer)));
            }
            let op = SplitOp::Confirm { split: offer.entry.index, fingerprint: offer.fingerprint };
            return Some(ctx.split_packet(ticket, node, child, op));
        }
        None
    }

    /// Whether the child of an old split is missing on a majority of the parent's voters, and on
    /// all connected nodes. Waiting for every node would prevent replacing a dead one.
    fn has_no_reservation(&self, ctx: &Context<impl Storage>, ticket: u64) -> bool {
        let handover = self.by_ticket.get(&ticket);
        let Some(handover) = handover.filter(|it| it.is_old) else { return false };
        let Some(core) = ctx.raft.replica(handover.parent) else { return false };
        let (voters, nodes) = (&core.conf().voters, ctx.view.nodes());
        let lacks_child = |node: NodeId| handover.unreserved.contains(&node);
        let is_up = |node: &NodeId| *node == ctx.node || ctx.view.is_connected(*node);
        is_majority(voters, |node| lacks_child(*node))
            && nodes.iter().map(|node| node.id).filter(is_up).all(lacks_child)
    }

    /// Destroys the on-disk state of a replica with a durable tombstone, once it has no parts.
    pub(in crate::shard) fn destroy_state_after_handovers(
        &mut self,
        disk: &mut DiskMachines,
        group: GroupId,
    ) {
        if self.is_handing_over(group) {
            self.postponed_destructions.insert(group);
        } else {
            disk.destroy(group);
        }
    }

    /// Whether a child may still need this group's parts. No follower may then skip the split by a
    /// snapshot. A sealed replica has no followers, and its recovery must not wait for the child's.
    pub(in crate::shard) fn has_dependent_child(
        &self,
        membership: &Membership,
        parent: GroupId,
    ) -> bool {
        let mut handovers = self.handovers_of(parent);
        handovers.any(|it| it.stage == Stage::Offering || !membership.is_sealed(parent))
    }

    /// Returns the children of this shard's groups, including those that no longer exist.
    pub(in crate::shard) fn accepted_children(
        &self,
        ctx: &Context<impl Storage>,
        disk: &DiskMachines,
    ) -> impl Iterator<Item = GroupId> {
        let tables = self.seen.keys().filter_map(|parent| splits_of(ctx, disk, *parent).ok());
        let accepted = tables.flat_map(|splits| splits.verdicts()).filter(|it| it.is_accepted);
        // After a recovery, a later generation has the keys.
        let latest =
            |child: GroupId| ctx.view.with_group(child, |it| it.id.max(child)).unwrap_or(child);
        let in_handover = self.by_ticket.values().map(|handover| handover.child);
        accepted.map(move |verdict| latest(verdict.child)).chain(in_handover)
    }

    /// Whether a part may exist only in memory, so that a restart must replay its split. The
    /// parent may then neither take nor install a snapshot.
    pub(in crate::shard) fn must_replay_split(
        &self,
        ctx: &Context<impl Storage>,
        membership: &Membership,
        parent: GroupId,
    ) -> bool {
        snapshots_await_handovers(ctx) && self.has_dependent_child(membership, parent)
    }

    /// Makes the parent's snapshot due again when a handover ends.
    pub(in crate::shard) fn snapshot_after_handover(&mut self, parent: GroupId) {
        self.postponed_snapshots.insert(parent);
    }
}

/// A handover continues after its parent is replaced or destroyed.
impl Part for Handovers {
    const IS_URGENT: bool = true;

    #[inline]
    fn next_deadline(&self, ctx: &Context<impl Storage>) -> Option<Tick> {
        self.timers.first().map(|(at, _)| ctx.now.max(*at))
    }

    fn forget(&mut self, group: GroupId, _: bool) {
        self.seen.remove(&group);
        self.proposals.remove(&group);
    }
}

impl<S: Storage> Shard<S> {
    /// Begins a handover for each split that is new in the replica's state.
    #[inline(never)]
    pub(in crate::shard) fn notice_splits(&mut self, parent: GroupId) {
        let Ok(splits) = splits_of(&self.ctx, &self.disk, parent) else { return };
        let seen = self.handovers.seen.get(&parent).copied().unwrap_or(0);
        let Some(new) = splits.verdicts().get(seen..).filter(|new| !new.is_empty()) else { return };
        let new = new.to_vec();
        self.handovers.seen.insert(parent, seen + new.len());
        for verdict in new.into_iter().filter(|verdict| verdict.is_accepted) {
            self.handovers.begin(&mut self.ctx, &mut self.disk, &mut self.garbage, parent, verdict);
        }
    }

    /// Offers all parts again, after a database may have lost and regained them.
    pub(in crate::shard) fn repeat_handovers(&mut self, parent: GroupId) {
        self.handovers.seen.remove(&parent);
        self.notice_splits(parent);
    }

    /// Handles the outcome of a packet, if that belongs to a handover.
    pub(in crate::shard) fn offer_outcome(&mut self, ticket: u64, outcome: &Outcome) {
        let Some(handover) = self.handovers.by_ticket.get_mut(&ticket) else { return };
        match outcome.as_deref() {
            Ok(CONFIRMED) => handover.needs_confirmation = false,
            Ok([NOT_RESERVED, node @ ..]) => {
                handover.unreserved.extend(take_words(&mut &node[..]).map(|[id]| NodeId(id)));
            }
            Ok(reply @ (PART_UNNEEDED | PART_MISSING | NO_CHILD)) => {
                if handover.stage == Stage::Offering {
                    handover.attempts = 0;
                }
                handover.stage = Stage::Confirming { discards: reply != PART_MISSING };
                (handover.lacks_child, handover.is_offer_open) = (reply == NO_CHILD, false);
                match handover.lacks_child {
                    true => handover.unreserved.insert(self.ctx.node),
                    false => handover.unreserved.remove(&self.ctx.node),
                };
            }
            _ => {}
        }
        let Handover { parent, child, offer, stage, needs_confirmation, .. } = *handover;
        let (Stage::Confirming { discards }, false) = (stage, handover.is_offer_open) else {
            return;
        };
        let is_unconfirmed = needs_confirmation && self.ctx.replicas.get(parent).is_some();
        if is_unconfirmed && !self.handovers.has_no_reservation(&self.ctx, ticket) {
            return;
        }
        let handovers = &mut self.handovers;
        handovers.by_ticket.remove(&ticket);
        handovers.tickets.remove(&(parent, child));
        let is_destroyed = handovers.postponed_destructions.remove(&parent);
        if handovers.postponed_snapshots.remove(&parent) {
            self.snapshots.want(parent);
        }
        // If the reserved replicas were lost, this part may be the only copy.
        if discards && !is_unconfirmed {
            discard_part(
                &self.ctx,
                &mut self.disk,
                &mut self.garbage,
                parent,
                child,
                offer.fingerprint,
            );
        }
        if is_destroyed {
            self.handovers.destroy_state_after_handovers(&mut self.disk, parent);
        }
    }
}

/// Deletes a part, unless the child has adopted it.
fn discard_part(
    ctx: &Context<impl Storage>,
    disk: &mut DiskMachines,
    garbage: &mut Garbage,
    parent: GroupId,
    child: GroupId,
    fingerprint: u64,
) {
    if let Some(part) = ctx.view.detached_parts().take(child, fingerprint) {
        garbage.retire(part);
    }
    if disk.contains(parent) {
        disk.discard_part(parent, child);
    }
}

/// Whether a snapshot proves that the handovers before it have ended. A checkpoint does not.
fn snapshots_await_handovers(ctx: &Context<impl Storage>) -> bool {
    !ctx.is_on_disk && !Plant::SnapshotBeforeHandover.is_enabled()
}
