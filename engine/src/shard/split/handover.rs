//! The parent's side of a split on one node.
//!
//! A *handover* begins when a split appears in the parent's state, by an entry, a snapshot or a
//! restart. It repeats an offer to the child's shard until that no longer needs the part.
//! It then asks the nodes in turn to *confirm* that a majority of the child has its state.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{GroupId, LogId, NodeId, Storage, Tick};

use super::{CONFIRMED, NO_CHILD, NOT_RESERVED, PART_MISSING, PART_UNNEEDED};
use crate::api::cut::take_words;
use crate::api::quorum::is_majority;
use crate::api::request::Outcome;
use crate::api::splits::Verdict;
use crate::api::splits::request::{Offer, SplitOp};
use crate::plant::Plant;
use crate::shard::Shard;
use crate::shard::mail::outbox::MailPacket;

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

/// The splits of a shard's groups.
#[derive(Debug, Default)]
pub(in crate::shard) struct Parents {
    /// How many verdicts of each replica's table have been acted on.
    seen: BTreeMap<GroupId, usize>,
    /// The last entry of a split that each replica has proposed.
    proposals: BTreeMap<GroupId, LogId>,
    /// By ticket.
    handovers: BTreeMap<u64, Handover>,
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

impl Parents {
    pub(super) fn forget(&mut self, group: GroupId) {
        self.seen.remove(&group);
        self.proposals.remove(&group);
    }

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
        tickets.filter_map(|(_, ticket)| self.handovers.get(ticket))
    }
}

impl<S: Storage> Shard<S> {
    /// Begins a handover for each split that is new in the replica's state.
    #[inline(never)]
    pub(in crate::shard) fn notice_splits(&mut self, parent: GroupId) {
        let Ok(splits) = self.splits_of(parent) else { return };
        let seen = self.membership.seeding.parents.seen.get(&parent).copied().unwrap_or(0);
        let Some(new) = splits.verdicts().get(seen..).filter(|new| !new.is_empty()) else { return };
        let new = new.to_vec();
        self.membership.seeding.parents.seen.insert(parent, seen + new.len());
        for verdict in new.into_iter().filter(|verdict| verdict.is_accepted) {
            self.begin_handover(parent, verdict);
        }
    }

    /// Offers all parts again, after a database may have lost and regained them.
    pub(in crate::shard) fn repeat_handovers(&mut self, parent: GroupId) {
        self.membership.seeding.parents.seen.remove(&parent);
        self.notice_splits(parent);
    }

    /// Implements [`Plant::HandoverNotResumed`].
    pub(in crate::shard) fn skip_handovers(&mut self, parent: GroupId) {
        let all = self.splits_of(parent).map_or(0, |splits| splits.verdicts().len());
        self.membership.seeding.parents.seen.insert(parent, all);
    }

    fn begin_handover(&mut self, parent: GroupId, verdict: Verdict) {
        let Verdict { child, fingerprint, entry, .. } = verdict;
        let Some(replica) = self.replicas.get_mut(parent) else { return };
        let campaigns = replica.leading;
        if campaigns {
            // The followers must split before they can vote. Cannot fail: the group exists.
            let _ = self.raft.commit_awaited(parent);
        }
        // After a panic, the replica stops and keeps its log.
        let Some(part) = self.panics.guard(parent, || replica.machine.take_part(child)) else {
            return;
        };
        let parts = self.view.detached_parts();
        if let Some(replaced) = part.and_then(|part| parts.insert(child, fingerprint, part)) {
            self.snapshots.retire(replaced);
        }
        let parents = &mut self.membership.seeding.parents;
        parents.last_ticket += 1;
        let ticket = TICKET_FLAG | parents.last_ticket;
        if let Some(earlier) = parents.tickets.insert((parent, child), ticket) {
            parents.handovers.remove(&earlier);
        }
        let offer = Offer { ticket, fingerprint, entry, campaigns };
        let core = self.raft.replica(parent);
        let is_old = core.is_none_or(|it| it.term_at(entry.index.prev()).is_none());
        let handover = Handover {
            parent,
            child,
            offer,
            stage: Stage::Offering,
            needs_confirmation: !(is_old && self.snapshots_await_handovers()),
            is_old,
            lacks_child: false,
            is_offer_open: false,
            unreserved: BTreeSet::new(),
            attempts: 0,
        };
        let parents = &mut self.membership.seeding.parents;
        parents.handovers.insert(ticket, handover);
        parents.timers.insert((self.now, ticket));
        if Plant::PartDeletedByParent.is_enabled() {
            self.discard_part(parent, child, fingerprint);
        }
    }

    #[inline]
    pub(in crate::shard) fn next_part_offer(&self) -> Option<Tick> {
        self.membership.seeding.parents.timers.first().map(|(at, _)| self.now.max(*at))
    }

    /// Takes the next offer or request for a confirmation that is due.
    pub(in crate::shard) fn take_offer_packet(&mut self) -> Option<MailPacket> {
        while self.next_part_offer()? <= self.now {
            let parents = &mut self.membership.seeding.parents;
            let (_, ticket) = parents.timers.pop_first()?;
            let Some(handover) = parents.handovers.get_mut(&ticket) else { continue };
            let Handover { child, offer, stage, attempts, lacks_child, .. } = *handover;
            handover.attempts += 1;
            let pause = 1u64 << attempts.min(BACKOFF_DOUBLINGS);
            parents.timers.insert((Tick(self.now.0 + pause), ticket));
            // This node usually knows, so it gets every other request.
            let nodes = self.view.nodes();
            let other = nodes.get(attempts / 2 % nodes.len().max(1)).filter(|_| attempts % 2 == 1);
            let node = other.map_or(self.node, |other| other.id);
            if stage == Stage::Offering || lacks_child && node == self.node {
                handover.is_offer_open = true;
                return Some(self.split_packet(ticket, self.node, child, SplitOp::Offer(offer)));
            }
            let op = SplitOp::Confirm { split: offer.entry.index, fingerprint: offer.fingerprint };
            return Some(self.split_packet(ticket, node, child, op));
        }
        None
    }

    /// Handles the outcome of a packet, if that belongs to a handover.
    pub(in crate::shard) fn offer_outcome(&mut self, ticket: u64, outcome: &Outcome) {
        let parents = &mut self.membership.seeding.parents;
        let Some(handover) = parents.handovers.get_mut(&ticket) else { return };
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
                    true => handover.unreserved.insert(self.node),
                    false => handover.unreserved.remove(&self.node),
                };
            }
            _ => {}
        }
        let Handover { parent, child, offer, stage, needs_confirmation, .. } = *handover;
        let (Stage::Confirming { discards }, false) = (stage, handover.is_offer_open) else {
            return;
        };
        let is_unconfirmed = needs_confirmation && self.replicas.get(parent).is_some();
        if is_unconfirmed && !self.has_no_reservation(ticket) {
            return;
        }
        let parents = &mut self.membership.seeding.parents;
        parents.handovers.remove(&ticket);
        parents.tickets.remove(&(parent, child));
        let is_destroyed = parents.postponed_destructions.remove(&parent);
        if parents.postponed_snapshots.remove(&parent) {
            self.want_snapshot(parent);
        }
        // If the reserved replicas were lost, this part may be the only copy.
        if discards && !is_unconfirmed {
            self.discard_part(parent, child, offer.fingerprint);
        }
        if is_destroyed {
            self.destroy_state_after_handovers(parent);
        }
    }

    /// Whether the child of an old split is missing on a majority of the parent's voters, and on
    /// all connected nodes. Waiting for every node would prevent replacing a dead one.
    fn has_no_reservation(&self, ticket: u64) -> bool {
        let handover = self.membership.seeding.parents.handovers.get(&ticket);
        let Some(handover) = handover.filter(|it| it.is_old) else { return false };
        let Some(core) = self.raft.replica(handover.parent) else { return false };
        let (voters, nodes) = (&core.conf().voters, self.view.nodes());
        let lacks_child = |node: NodeId| handover.unreserved.contains(&node);
        let is_up = |node: &NodeId| *node == self.node || self.view.is_connected(*node);
        is_majority(voters, |node| lacks_child(*node))
            && nodes.iter().map(|node| node.id).filter(is_up).all(lacks_child)
    }

    /// Destroys the on-disk state of a replica with a durable tombstone, once it has no parts.
    pub(in crate::shard) fn destroy_state_after_handovers(&mut self, group: GroupId) {
        let parents = &mut self.membership.seeding.parents;
        if parents.is_handing_over(group) {
            parents.postponed_destructions.insert(group);
        } else {
            self.disk.destroy(group);
        }
    }

    /// Deletes a part, unless the child has adopted it.
    fn discard_part(&mut self, parent: GroupId, child: GroupId, fingerprint: u64) {
        if let Some(part) = self.view.detached_parts().take(child, fingerprint) {
            self.snapshots.retire(part);
        }
        if self.disk.contains(parent) {
            self.disk.discard_part(parent, child);
        }
    }

    /// Whether a child may still need this group's parts. No follower may then skip the split by a
    /// snapshot. A sealed replica has no followers, and its recovery must not wait for the child's.
    pub(in crate::shard) fn has_dependent_child(&self, parent: GroupId) -> bool {
        let mut handovers = self.membership.seeding.parents.handovers_of(parent);
        handovers.any(|it| it.stage == Stage::Offering || !self.is_sealed(parent))
    }

    /// Returns the children of this shard's groups, including those that no longer exist.
    pub(in crate::shard) fn accepted_children(&self) -> impl Iterator<Item = GroupId> {
        let parents = &self.membership.seeding.parents;
        let tables = parents.seen.keys().filter_map(|parent| self.splits_of(*parent).ok());
        let accepted = tables.flat_map(|splits| splits.verdicts()).filter(|it| it.is_accepted);
        // After a recovery, a later generation has the keys.
        let latest =
            |child: GroupId| self.view.with_group(child, |it| it.id.max(child)).unwrap_or(child);
        let in_handover = parents.handovers.values().map(|handover| handover.child);
        accepted.map(move |verdict| latest(verdict.child)).chain(in_handover)
    }

    /// Whether a part may exist only in memory, so that a restart must replay its split. The
    /// parent may then neither take nor install a snapshot.
    pub(in crate::shard) fn must_replay_split(&self, parent: GroupId) -> bool {
        self.snapshots_await_handovers() && self.has_dependent_child(parent)
    }

    /// Whether a snapshot proves that the handovers before it have ended. A checkpoint does not.
    fn snapshots_await_handovers(&self) -> bool {
        !self.disk.is_enabled() && !Plant::SnapshotBeforeHandover.is_enabled()
    }

    /// Makes the parent's snapshot due again when a handover ends.
    pub(in crate::shard) fn snapshot_after_handover(&mut self, parent: GroupId) {
        self.membership.seeding.parents.postponed_snapshots.insert(parent);
    }
}
