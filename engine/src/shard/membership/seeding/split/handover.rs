//! The parent's side of a split on one node.
//!
//! A *handover* begins when a split appears in the parent's state, by an entry, a snapshot or a
//! restart. It repeats an offer to the child's shard until that no longer needs the part.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{GroupId, LogId, Storage, Tick};

use super::PART_UNNEEDED;
use crate::api::cut::address;
use crate::api::request::Outcome;
use crate::api::seeding::{SeedingOp, SeedingRequest};
use crate::api::splits::Verdict;
use crate::api::splits::request::{Offer, SplitOp};
use crate::plant::Plant;
use crate::shard::Shard;
use crate::shard::mail::MailPacket;

/// Tells offers from the other packets that take the same way through the host.
const TICKET_FLAG: u64 = 1 << 59;
/// The pause between offers doubles this many times, from one tick.
const BACKOFF_DOUBLINGS: u32 = 7;

#[derive(Debug)]
struct Handover {
    parent: GroupId,
    child: GroupId,
    offer: Offer,
    doublings: u32,
}

/// The splits of a shard's groups.
#[derive(Debug, Default)]
pub(in crate::shard::membership) struct Parents {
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
        self.tickets.range((group, GroupId(0))..=(group, GroupId(u64::MAX))).next().is_some()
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
        parents.handovers.insert(ticket, Handover { parent, child, offer, doublings: 0 });
        parents.timers.insert((self.now, ticket));
        if Plant::PartDeletedByParent.is_enabled() {
            self.discard_part(parent, child, fingerprint);
        }
    }

    #[inline]
    pub(in crate::shard) fn next_part_offer(&self) -> Option<Tick> {
        self.membership.seeding.parents.timers.first().map(|(at, _)| self.now.max(*at))
    }

    /// Takes the next offer that is due.
    pub(in crate::shard) fn take_offer_packet(&mut self) -> Option<MailPacket> {
        while self.next_part_offer()? <= self.now {
            let parents = &mut self.membership.seeding.parents;
            let (_, ticket) = parents.timers.pop_first()?;
            let Some(handover) = parents.handovers.get_mut(&ticket) else { continue };
            parents.timers.insert((Tick(self.now.0 + (1u64 << handover.doublings)), ticket));
            handover.doublings = BACKOFF_DOUBLINGS.min(handover.doublings + 1);
            let op = SeedingOp::Split(SplitOp::Offer(handover.offer));
            let command = SeedingRequest { node: self.node, group: handover.child, op }.encode();
            let group = address(self.view.shard_of(handover.child), self.shards as usize);
            return Some(MailPacket { ticket, group, command });
        }
        None
    }

    /// Handles the outcome of a packet, if that was an offer.
    pub(in crate::shard) fn offer_outcome(&mut self, ticket: u64, outcome: &Outcome) {
        let Ok(reply) = outcome else { return };
        let parents = &mut self.membership.seeding.parents;
        let Some(Handover { parent, child, offer, .. }) = parents.handovers.remove(&ticket) else {
            return;
        };
        parents.tickets.remove(&(parent, child));
        if parents.postponed_snapshots.remove(&parent) {
            self.want_snapshot(parent);
        }
        if reply[..] == *PART_UNNEEDED {
            self.discard_part(parent, child, offer.fingerprint);
        }
    }

    /// Deletes a part, unless the child has adopted it.
    fn discard_part(&mut self, parent: GroupId, child: GroupId, fingerprint: u64) {
        if let Some(part) = self.view.detached_parts().take(child, fingerprint) {
            self.snapshots.retire(part);
        }
        if self.disk.is_enabled() && self.replicas.get(parent).is_some_and(|it| !it.stopped) {
            self.disk.discard_part(parent, child);
        }
    }

    /// Whether a part exists only in memory, so that a restart must replay its split. The parent
    /// may then neither take nor install a snapshot.
    pub(in crate::shard) fn must_replay_split(&self, parent: GroupId) -> bool {
        !self.disk.is_enabled()
            && self.membership.seeding.parents.is_handing_over(parent)
            && !Plant::SnapshotBeforeHandover.is_enabled()
    }

    /// Makes the parent's snapshot due again when a handover ends.
    pub(in crate::shard) fn snapshot_after_handover(&mut self, parent: GroupId) {
        self.membership.seeding.parents.postponed_snapshots.insert(parent);
    }
}
