//! Ends a reservation whose caller has disappeared. It would make every complete cut fail.
//!
//! The child asks its parent to log a refusal. The first verdict is final, so a child that is
//! destroyed after a refusal can never own keys.

use std::collections::BTreeSet;

use raft_core::{GroupId, Storage, Tick};

use crate::api::request::Outcome;
use crate::api::splits::Verdict;
use crate::api::splits::request::SplitOp;
use crate::shard::mail::MailPacket;
use crate::shard::membership::Membership;
use crate::shard::membership::annotations::Annotation;
use crate::shard::{Context, Effects, Part, Shard};

/// Tells cancellations from the other packets that take the same way through the host.
const TICKET_FLAG: u64 = 1 << 58;
/// The election timeouts before each attempt to cancel.
const RESERVATION_TIMEOUTS: u64 = 30;

#[derive(Debug, Default)]
pub(in crate::shard) struct Reservations {
    /// Those of children that have started are skipped.
    timers: BTreeSet<(Tick, GroupId)>,
    in_flight: BTreeSet<u64>,
    last_ticket: u64,
    /// Their children are destroyed in the next turn.
    refusals: Vec<Verdict>,
}

impl Part for Reservations {
    const IS_URGENT: bool = true;

    #[inline]
    fn next_deadline(&self, ctx: &Context<impl Storage>) -> Option<Tick> {
        if !self.refusals.is_empty() && !ctx.failed {
            return Some(ctx.now);
        }
        self.timers.first().map(|(at, _)| ctx.now.max(*at))
    }
}

impl Reservations {
    /// Schedules the cancellation, if an inactive replica is the child of a split.
    pub(in crate::shard) fn watch(
        &mut self,
        ctx: &Context<impl Storage>,
        membership: &Membership,
        group: GroupId,
    ) {
        if membership.annotations().parent(group).is_some() {
            let at = ctx.after_timeouts(RESERVATION_TIMEOUTS);
            self.timers.insert((at, group));
        }
    }

    /// Takes the next cancellation that is due.
    pub(in crate::shard) fn take_packet(
        &mut self,
        ctx: &Context<impl Storage>,
        membership: &Membership,
    ) -> Option<MailPacket> {
        while self.timers.first()?.0 <= ctx.now {
            let (_, child) = self.timers.pop_first()?;
            let Some((parent, fingerprint)) = open_reservation(ctx, membership, child) else {
                continue;
            };
            self.watch(ctx, membership, child);
            let Some(leader) = ctx.view.leader(parent) else { continue };
            self.last_ticket += 1;
            let ticket = TICKET_FLAG | self.last_ticket;
            self.in_flight.insert(ticket);
            let op = SplitOp::Cancel { child, fingerprint };
            return Some(ctx.split_packet(ticket, leader, parent, op));
        }
        None
    }

    /// Handles the outcome of a packet, if that was a cancellation.
    pub(in crate::shard) fn note_outcome(&mut self, ticket: u64, outcome: &Outcome) {
        if self.in_flight.remove(&ticket) {
            let verdict = outcome.as_ref().ok().and_then(|reply| Verdict::take(&mut &reply[..]));
            self.refusals.extend(verdict.filter(|verdict| !verdict.is_accepted));
        }
    }
}

impl<S: Storage> Shard<S> {
    pub(in crate::shard) fn record_reservation(
        &mut self,
        parent: GroupId,
        child: GroupId,
        io: &mut impl Effects,
    ) {
        if self.membership.annotations().parent(child).is_none() && !self.ctx.failed {
            self.annotate(child, Annotation::ChildOf(parent), io);
            self.reservations.watch(&self.ctx, &self.membership, child);
        }
    }

    #[inline]
    pub(in crate::shard) fn destroy_refused_children(&mut self, io: &mut impl Effects) {
        while let Some(refusal) = self.reservations.refusals.pop() {
            let Verdict { child, fingerprint, .. } = refusal;
            if open_reservation(&self.ctx, &self.membership, child)
                .is_some_and(|(_, own)| own == fingerprint)
            {
                tracing::warn!(group = %child, "split abandoned; destroying its empty new group");
                self.destroy_replica(child, true, Vec::new(), io);
            }
        }
    }
}

/// Returns the parent and the fingerprint of a child that has never run here.
fn open_reservation(
    ctx: &Context<impl Storage>,
    membership: &Membership,
    child: GroupId,
) -> Option<(GroupId, u64)> {
    let annotations = membership.annotations();
    let reservation = (annotations.parent(child)?, annotations.seed(child)?.fingerprint);
    membership.awaits_first_state(ctx, child).then_some(reservation)
}
