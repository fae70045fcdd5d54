//! Transmits the mailboxes of the groups that this shard leads.
//!
//! Nothing here is durable. Packets are built from applied state, and a duplicate has no effect, so
//! every failure is handled by sending again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft_core::{GroupId, Storage, Tick};

use super::Shard;
use super::cut::is_cut_ticket;
use crate::api::mailbox::Mailbox;
use crate::api::request::Outcome;
use crate::api::state_machine::StateMachine;

/// The largest packet, unless the entry size limit is lower.
const PACKET_BYTES_MAX: usize = 256 << 10;
/// The room in an entry for a header that `StateMachine::admit` puts before a packet.
const HEADROOM_BYTES: usize = 16;
/// The ticket of a packet whose outcome does not matter.
pub(super) const UNTRACKED: u64 = 0;
/// How long to wait for return mail before an acknowledgement gets a log entry of its own.
const ACK_DELAY_TICKS: u64 = 5;
/// The pause after a failure doubles this many times, from one tick.
const BACKOFF_DOUBLINGS: u32 = 7;

pub(super) fn packet_bytes_max(entry_bytes_max: usize) -> usize {
    entry_bytes_max.saturating_sub(HEADROOM_BYTES).min(PACKET_BYTES_MAX)
}

/// A sending and a receiving group.
type Pair = (GroupId, GroupId);

/// A mailbox packet, a timer command or a request of a cut. Submit it as a forwarded write on the
/// shard of `group`, and report the outcome with `ticket` to the shard that produced it.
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

/// The progress of a non-empty outbox. At most one packet is in flight.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// The receiver has committed the stream up to this offset.
    delivered: u64,
    /// An offset whose acknowledgement is not in the sender's log, and when to propose it.
    ack_due: Option<(u64, Tick)>,
    failures: u32,
    /// Its key in `Mail::timers`, or `None` while a packet is in flight.
    timer: Option<Tick>,
}

/// The outboxes that a shard is transmitting.
#[derive(Debug, Default)]
pub(super) struct Mail {
    progress: BTreeMap<Pair, Progress>,
    timers: BTreeSet<(Tick, Pair)>,
    /// By ticket. The flag is set for a packet with data.
    in_flight: BTreeMap<u64, (Pair, bool)>,
    last_ticket: u64,
}

impl Mail {
    pub(super) fn next_deadline(&self) -> Option<Tick> {
        self.timers.first().map(|(at, _)| *at)
    }

    fn schedule(&mut self, pair: Pair, mut progress: Progress, at: Tick) {
        if let Some(old) = progress.timer.replace(at) {
            self.timers.remove(&(old, pair));
        }
        self.timers.insert((at, pair));
        self.progress.insert(pair, progress);
    }
}

impl<S: Storage> Shard<S> {
    /// Calls the state machine of a group, if this shard leads it.
    #[inline]
    pub(super) fn ask_leader<'a, T>(
        &'a self,
        group: GroupId,
        ask: impl FnOnce(&'a dyn StateMachine) -> Option<T>,
    ) -> Option<T> {
        let replica = self.replicas.get(group).filter(|r| r.leading)?;
        self.panics.guard(group, || ask(&*replica.machine))?
    }

    fn led_mailbox(&self, group: GroupId) -> Option<&Mailbox> {
        self.ask_leader(group, StateMachine::mailbox)
    }

    /// Looks for messages to send. Called when `group` has applied entries or is newly led here.
    #[inline(never)]
    pub(super) fn schedule_mail(&mut self, group: GroupId) {
        let mut mail = std::mem::take(&mut self.mail);
        for to in self.led_mailbox(group).into_iter().flat_map(Mailbox::destinations) {
            let known = mail.progress.get(&(group, to)).copied();
            if known.is_none_or(|progress| progress.timer.is_some() && progress.failures == 0) {
                mail.schedule((group, to), known.unwrap_or_default(), self.now);
            }
        }
        self.mail = mail;
    }

    /// Takes the next packet that is due. Call it after each turn, until it returns `None`.
    pub(crate) fn take_mail(&mut self) -> Option<MailPacket> {
        let packet = self.take_cut_packet().or_else(|| self.take_timer_packet());
        if let Some(packet) = packet.or_else(|| self.take_deadline_packet()) {
            return Some(packet);
        }
        while self.mail.next_deadline()? <= self.now {
            let (_, pair) = self.mail.timers.pop_first()?;
            if let Some(packet) = self.next_packet(pair) {
                return Some(packet);
            }
        }
        None
    }

    fn next_packet(&mut self, pair @ (from, to): Pair) -> Option<MailPacket> {
        let mut progress = Progress { timer: None, ..self.mail.progress.remove(&pair)? };
        let mailbox = self.led_mailbox(from)?;
        let pending = Some(mailbox.unacknowledged(to)).filter(|range| !range.is_empty())?;
        // A new leader may not have applied everything that its predecessor delivered.
        let offset = progress.delivered.clamp(pending.start, pending.end);
        let earlier = progress.ack_due.filter(|(due, _)| *due > pending.start);
        let delayed = (offset, Tick(self.now.0 + ACK_DELAY_TICKS));
        progress.ack_due = earlier.or((offset > pending.start).then_some(delayed));
        let (group, command, has_data) = match progress.ack_due {
            Some((_, at)) if at <= self.now => (from, mailbox.ack_packet(to, offset), false),
            Some((_, at)) if offset == pending.end => {
                self.mail.schedule(pair, progress, at);
                return None;
            }
            _ => (to, mailbox.data_packet(to, offset, self.limits.packet_bytes_max), true),
        };
        self.mail.last_ticket += 1;
        self.mail.in_flight.insert(self.mail.last_ticket, (pair, has_data));
        self.mail.progress.insert(pair, progress);
        self.metrics.messaging().mail_packets_sent.add(1);
        self.metrics.messaging().mail_bytes_sent.add(command.len() as u64);
        Some(MailPacket { ticket: self.mail.last_ticket, group, command })
    }

    /// Reports the outcome of a packet from [`Shard::take_mail`].
    pub(crate) fn mail_outcome(&mut self, ticket: u64, outcome: &Outcome) {
        if is_cut_ticket(ticket) {
            return self.cut_outcome(ticket, outcome);
        }
        let Some((pair @ (from, to), has_data)) = self.mail.in_flight.remove(&ticket) else {
            return;
        };
        let Some(mut progress) = self.mail.progress.remove(&pair) else { return };
        let Some(mailbox) = self.led_mailbox(from) else { return };
        let received = outcome.as_ref().ok().and_then(|reply| mailbox.parse_reply(reply));
        match received {
            Some(offset) if has_data && offset > progress.delivered => {
                (progress.delivered, progress.failures) = (offset, 0);
            }
            Some(_) if !has_data => (progress.ack_due, progress.failures) = (None, 0),
            _ => {
                progress.failures = progress.failures.saturating_add(1);
                self.metrics.messaging().mail_failures.add(1);
            }
        }
        if progress.failures == BACKOFF_DOUBLINGS {
            let cause = outcome.as_ref().map_or_else(ToString::to_string, |_| {
                "the receiver has no open mailbox for this generation".to_owned()
            });
            tracing::warn!(%from, %to, %cause, "inter-group message delivery failed; retrying");
        }
        let pause = (1 << progress.failures.min(BACKOFF_DOUBLINGS)) - 1;
        self.mail.schedule(pair, progress, Tick(self.now.0 + pause));
    }
}
