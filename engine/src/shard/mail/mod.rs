//! The commands that a leader submits without a caller.
//!
//! - `outbox`: the messages from one group to another.
//! - `timers`: the periodic command of a state machine.
//! - `deadlines`: its command for a time on the wall clock.
//!
//! The host takes each as a [`MailPacket`]. The requests of cuts and splits use the same path.

pub(super) mod deadlines;
pub(super) mod outbox;
pub(super) mod timers;

use bytes::Bytes;
use raft_core::{GroupId, Storage};

use super::Shard;
use super::cut::is_cut_ticket;
use crate::api::request::Outcome;

/// The ticket of a packet whose outcome does not matter.
const UNTRACKED: u64 = 0;

/// A mailbox packet, a timer command or a request of a cut or split. Submit it as a forwarded write
/// on the shard of `group`, and report the outcome with `ticket` to the shard that produced it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MailPacket {
    /// Identifies the packet within its shard.
    pub ticket: u64,
    /// The group whose log gets the packet.
    pub group: GroupId,
    /// The command to write.
    pub command: Bytes,
}

impl<S: Storage> Shard<S> {
    /// Schedules the mail, timer and deadline of a group that this shard leads.
    #[inline(always)]
    pub(super) fn schedule_own_commands(&mut self, group: GroupId) {
        let wanted = self.ctx.ask_leader(group, |machine| {
            let has_mail = machine.mailbox().is_some_and(|mailbox| mailbox.pending_bytes() > 0);
            Some((has_mail, machine.timer_command().is_some(), machine.next_deadline()))
        });
        let Some((has_mail, has_timer, deadline)) = wanted else { return };
        if has_mail {
            self.mail.schedule_group(&self.ctx, group);
        }
        if has_timer {
            self.timers.start(&self.ctx, group);
        }
        if let Some(at) = deadline {
            self.deadlines.schedule_deadline(&self.ctx, group, at);
        }
    }

    /// Takes the next packet that is due. Call it after each turn, until it returns `None`.
    pub(crate) fn take_mail(&mut self) -> Option<MailPacket> {
        self.cuts
            .take_packet()
            .or_else(|| self.timers.take_packet(&self.ctx))
            .or_else(|| self.handovers.take_packet(&self.ctx))
            .or_else(|| self.reservations.take_packet(&self.ctx, &self.membership))
            .or_else(|| self.deadlines.take_packet(&self.ctx))
            .or_else(|| self.mail.take_packet(&self.ctx))
    }

    /// Reports the outcome of a packet from [`Shard::take_mail`]. Each part knows its own tickets.
    pub(crate) fn mail_outcome(&mut self, ticket: u64, outcome: &Outcome) {
        if is_cut_ticket(ticket) {
            return self.cuts.note_outcome(ticket, outcome);
        }
        self.mail.note_outcome(&self.ctx, ticket, outcome);
        self.reservations.note_outcome(ticket, outcome);
        self.offer_outcome(ticket, outcome);
    }
}
