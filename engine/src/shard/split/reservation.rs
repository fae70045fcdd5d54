//! Ends a reservation whose caller has disappeared. It would make every complete cut fail.
//!
//! The child asks its parent to log a refusal. The first verdict is final, so a child that is
//! destroyed after a refusal can never own keys.

use std::collections::BTreeSet;

use raft_core::{GroupId, Storage, Tick};

use crate::api::request::Outcome;
use crate::api::splits::Verdict;
use crate::api::splits::request::SplitOp;
use crate::shard::mail::outbox::MailPacket;
use crate::shard::membership::annotations::Annotation;
use crate::shard::{Effects, Shard};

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

impl<S: Storage> Shard<S> {
    pub(in crate::shard) fn record_reservation(
        &mut self,
        parent: GroupId,
        child: GroupId,
        io: &mut impl Effects,
    ) {
        if self.membership.annotations.parent(child).is_none() && !self.failed {
            self.annotate(child, Annotation::ChildOf(parent), io);
            self.watch_reservation(child);
        }
    }

    /// Schedules the cancellation, if an inactive replica is the child of a split.
    pub(in crate::shard) fn watch_reservation(&mut self, group: GroupId) {
        if self.membership.annotations.parent(group).is_some() {
            let at = self.after_timeouts(RESERVATION_TIMEOUTS);
            self.membership.seeding.reservations.timers.insert((at, group));
        }
    }

    #[inline]
    pub(in crate::shard) fn next_cancellation(&self) -> Option<Tick> {
        let Reservations { timers, refusals, .. } = &self.membership.seeding.reservations;
        if !refusals.is_empty() && !self.failed {
            return Some(self.now);
        }
        timers.first().map(|(at, _)| self.now.max(*at))
    }

    /// Takes the next cancellation that is due.
    pub(in crate::shard) fn take_cancellation(&mut self) -> Option<MailPacket> {
        while self.membership.seeding.reservations.timers.first()?.0 <= self.now {
            let (_, child) = self.membership.seeding.reservations.timers.pop_first()?;
            let Some((parent, fingerprint)) = self.open_reservation(child) else { continue };
            self.watch_reservation(child);
            let Some(leader) = self.view.leader(parent) else { continue };
            let reservations = &mut self.membership.seeding.reservations;
            reservations.last_ticket += 1;
            let ticket = TICKET_FLAG | reservations.last_ticket;
            reservations.in_flight.insert(ticket);
            let op = SplitOp::Cancel { child, fingerprint };
            return Some(self.split_packet(ticket, leader, parent, op));
        }
        None
    }

    /// Returns the parent and the fingerprint of a child that has never run here.
    fn open_reservation(&self, child: GroupId) -> Option<(GroupId, u64)> {
        let annotations = &self.membership.annotations;
        let reservation = (annotations.parent(child)?, annotations.seed(child)?.fingerprint);
        self.awaits_first_state(child).then_some(reservation)
    }

    /// Handles the outcome of a packet, if that was a cancellation.
    pub(in crate::shard) fn cancellation_outcome(&mut self, ticket: u64, outcome: &Outcome) {
        let reservations = &mut self.membership.seeding.reservations;
        if reservations.in_flight.remove(&ticket) {
            let verdict = outcome.as_ref().ok().and_then(|reply| Verdict::take(&mut &reply[..]));
            reservations.refusals.extend(verdict.filter(|verdict| !verdict.is_accepted));
        }
    }

    #[inline]
    pub(in crate::shard) fn destroy_refused_children(&mut self, io: &mut impl Effects) {
        while let Some(refusal) = self.membership.seeding.reservations.refusals.pop() {
            let Verdict { child, fingerprint, .. } = refusal;
            if self.open_reservation(child).is_some_and(|(_, own)| own == fingerprint) {
                tracing::warn!(group = %child, "split abandoned; destroying its empty new group");
                self.destroy_replica(child, true, Vec::new(), io);
            }
        }
    }
}
