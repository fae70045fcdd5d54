//! Transmits the mailboxes of the groups that this shard leads.
//!
//! Nothing here is durable. Packets are built from applied state, and a duplicate has no effect, so
//! every failure is handled by sending again.
//!
//! A packet starts at the last offset that the receiver has confirmed, so it repeats those in
//! flight. The receiving leader can then `peek` at its messages before it has applied the others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use raft_core::{GroupId, LogId, Storage, Tick};

use crate::api::mailbox::Mailbox;
use crate::api::reply::DATAGRAM_TICKET;
use crate::api::request::Outcome;
use crate::api::state_machine::StateMachine;
use crate::shard::Shard;
use crate::shard::cut::is_cut_ticket;
use crate::shard::writes::staging::WINDOW_PARTS;

/// The size of a full packet, unless the entry size limit is lower.
const PACKET_BYTES_MAX: usize = 256 << 10;
/// A backlog of more packets than this is sent in staged commands, which saves round trips.
const BACKLOG_PACKETS: u64 = 8;
/// The size of such a command, in packets. With their headers, its parts fill three windows.
const STAGED_PACKETS: usize = 3 * WINDOW_PARTS - 1;
/// The packets in flight for one outbox of a pipelined mailbox. Any other has one.
const WINDOW: u8 = 4;
/// While more bytes than this are in flight, the next packet waits instead of repeating them.
const REPEATED_BYTES_MAX: u64 = 16 << 10;
/// The room in an entry for a header that `StateMachine::admit` puts before a packet.
const HEADROOM_BYTES: usize = 16;
/// The ticket of a packet whose outcome does not matter.
pub(in crate::shard) const UNTRACKED: u64 = 0;
/// How long to wait for return mail before an acknowledgement gets a log entry of its own.
const ACK_DELAY_TICKS: u64 = 5;
/// The same for a pipelined mailbox. Its return mail comes with the next transaction, which may be
/// several round trips away.
const PIPELINED_ACK_DELAY_TICKS: u64 = 25;
/// How long a lazy message waits for another one to share its packet.
const LAZY_DELAY_TICKS: u64 = 10;
/// The pause after a failure doubles this many times, from one tick.
const BACKOFF_DOUBLINGS: u32 = 7;

pub(in crate::shard) fn packet_bytes_max(entry_bytes_max: usize) -> usize {
    entry_bytes_max.saturating_sub(HEADROOM_BYTES).min(PACKET_BYTES_MAX)
}

/// A sending and a receiving group.
type Pair = (GroupId, GroupId);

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

/// The progress of a non-empty outbox.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// The receiver has committed the stream up to this offset.
    delivered: u64,
    /// The end of the last packet with data.
    sent: u64,
    in_flight: u8,
    /// One of the packets in flight is an acknowledgement.
    is_acknowledging: bool,
    /// An offset whose acknowledgement is not in the sender's log, and when to propose it.
    ack_due: Option<(u64, Tick)>,
    /// When to send the lazy messages at the end of the outbox.
    lazy_due: Option<Tick>,
    failures: u32,
    /// Its key in `Mail::timers`, or `None` while it waits for an outcome.
    timer: Option<Tick>,
}

/// The outboxes that a shard is transmitting.
#[derive(Debug, Default)]
pub(in crate::shard) struct Mail {
    progress: BTreeMap<Pair, Progress>,
    timers: BTreeSet<(Tick, Pair)>,
    /// By ticket. A packet with data has its offset.
    in_flight: BTreeMap<u64, (Pair, Option<u64>)>,
    /// The datagrams of the entries that were proposed in this turn.
    datagrams: VecDeque<(GroupId, Bytes)>,
    last_ticket: u64,
}

impl Mail {
    pub(in crate::shard) fn next_deadline(&self) -> Option<Tick> {
        if self.datagrams.is_empty() {
            self.timers.first().map(|(at, _)| *at)
        } else {
            Some(Tick(0))
        }
    }

    /// Queues the datagrams that a state machine has made for the entry that was just proposed.
    #[inline]
    pub(in crate::shard) fn add_datagrams(&mut self, machine: &dyn StateMachine, entry: LogId) {
        if let Some(datagrams) = machine.mailbox().and_then(|it| it.datagrams_of(entry)) {
            self.datagrams.extend(datagrams.iter().cloned());
        }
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
    pub(in crate::shard) fn ask_leader<'a, T>(
        &'a self,
        group: GroupId,
        ask: impl FnOnce(&'a dyn StateMachine) -> Option<T>,
    ) -> Option<T> {
        let replica = self.replicas.get(group).filter(|r| r.leading)?;
        self.panics.query(group, || ask(&*replica.machine))?
    }

    fn led_mailbox(&self, group: GroupId) -> Option<&Mailbox> {
        self.ask_leader(group, StateMachine::mailbox)
    }

    /// Looks for messages to send. Called when `group` has applied entries or is newly led here.
    #[inline(never)]
    pub(in crate::shard) fn schedule_mail(&mut self, group: GroupId) {
        let mut mail = std::mem::take(&mut self.mail);
        for to in self.led_mailbox(group).into_iter().flat_map(Mailbox::destinations) {
            let known = mail.progress.get(&(group, to)).copied();
            if known.is_none_or(|progress| progress.failures == 0) {
                mail.schedule((group, to), known.unwrap_or_default(), self.now);
            }
        }
        self.mail = mail;
    }

    /// Takes the next packet that is due. Call it after each turn, until it returns `None`.
    pub(crate) fn take_mail(&mut self) -> Option<MailPacket> {
        let packet = self.take_cut_packet().or_else(|| self.take_timer_packet());
        let packet =
            packet.or_else(|| self.take_offer_packet()).or_else(|| self.take_cancellation());
        if let Some(packet) = packet.or_else(|| self.take_deadline_packet()) {
            return Some(packet);
        }
        while self.mail.timers.first().is_some_and(|(at, _)| *at <= self.now) {
            let (_, pair) = self.mail.timers.pop_first()?;
            if let Some(packet) = self.next_packet(pair) {
                return Some(packet);
            }
        }
        // These come last, because the packets above may release the locks that they ask for.
        let (group, command) = self.mail.datagrams.pop_front()?;
        Some(self.count_packet(MailPacket { ticket: DATAGRAM_TICKET, group, command }))
    }

    fn count_packet(&self, packet: MailPacket) -> MailPacket {
        self.metrics.messaging().mail_packets_sent.add(1);
        self.metrics.messaging().mail_bytes_sent.add(packet.command.len() as u64);
        packet
    }

    fn next_packet(&mut self, pair @ (from, to): Pair) -> Option<MailPacket> {
        let mut progress = Progress { timer: None, ..self.mail.progress.remove(&pair)? };
        if progress.in_flight > 0 {
            self.mail.progress.insert(pair, progress);
            let window = if self.led_mailbox(from)?.is_pipelined() { WINDOW } else { 1 };
            if progress.in_flight >= window || progress.failures > 0 {
                return None;
            }
        }
        let mailbox = self.led_mailbox(from)?;
        let pending = Some(mailbox.unacknowledged(to)).filter(|range| !range.is_empty())?;
        // A new leader may not have applied everything that its predecessor delivered.
        let offset = progress.delivered.clamp(pending.start, pending.end);
        let earlier = progress.ack_due.filter(|(due, _)| *due > pending.start);
        let delay =
            if mailbox.is_pipelined() { PIPELINED_ACK_DELAY_TICKS } else { ACK_DELAY_TICKS };
        let delayed = (offset, Tick(self.now.0 + delay));
        progress.ack_due = earlier.or((offset > pending.start).then_some(delayed));
        let ack_at = progress.ack_due.filter(|_| !progress.is_acknowledging).map(|(_, at)| at);
        let mut bytes_max = self.limits.packet_bytes_max;
        if pending.end - offset > BACKLOG_PACKETS * bytes_max as u64 && self.supports_staging(from)
        {
            bytes_max *= STAGED_PACKETS;
        }
        let end = pending.end.min(offset + mailbox.data_bytes_max(bytes_max) as u64);
        let has_data_in_flight = progress.in_flight > progress.is_acknowledging.into();
        let sent = if has_data_in_flight { progress.sent.max(offset) } else { offset };
        let is_lazy = sent < end && sent >= mailbox.urgent_end(to);
        let lazy_due = progress.lazy_due.unwrap_or(Tick(self.now.0 + LAZY_DELAY_TICKS));
        progress.lazy_due = is_lazy.then_some(lazy_due);
        let held_until = progress.lazy_due.filter(|at| *at > self.now);
        let (group, command, data_offset) = if ack_at.is_some_and(|at| at <= self.now) {
            progress.is_acknowledging = true;
            (from, mailbox.ack_packet(to, offset), None)
        } else if sent < end && sent - offset <= REPEATED_BYTES_MAX && held_until.is_none() {
            (progress.sent, progress.lazy_due) = (end, None);
            (to, mailbox.data_packet(to, offset, bytes_max), Some(offset))
        } else {
            if let Some(at) = ack_at.into_iter().chain(held_until).min() {
                self.mail.schedule(pair, progress, at);
            }
            return None;
        };
        progress.in_flight += 1;
        self.mail.last_ticket += 1;
        self.mail.in_flight.insert(self.mail.last_ticket, (pair, data_offset));
        match data_offset {
            Some(_) => _ = self.mail.progress.insert(pair, progress),
            // Data may be due as well.
            None => self.mail.schedule(pair, progress, self.now),
        }
        Some(self.count_packet(MailPacket { ticket: self.mail.last_ticket, group, command }))
    }

    /// Reports the outcome of a packet from [`Shard::take_mail`].
    pub(crate) fn mail_outcome(&mut self, ticket: u64, outcome: &Outcome) {
        if is_cut_ticket(ticket) {
            return self.cut_outcome(ticket, outcome);
        }
        let Some((pair @ (from, to), data_offset)) = self.mail.in_flight.remove(&ticket) else {
            self.cancellation_outcome(ticket, outcome);
            return self.offer_outcome(ticket, outcome);
        };
        let Some(mut progress) = self.mail.progress.remove(&pair) else { return };
        progress.in_flight -= 1;
        progress.is_acknowledging &= data_offset.is_some();
        let Some(mailbox) = self.led_mailbox(from) else {
            // The timer forgets the outbox after its last outcome.
            return self.mail.schedule(pair, progress, self.now);
        };
        let received = outcome.as_ref().ok().and_then(|reply| mailbox.parse_reply(reply));
        match (received, data_offset) {
            (Some(end), Some(start)) if end > start => {
                (progress.delivered, progress.failures) = (progress.delivered.max(end), 0);
            }
            (Some(_), None) => (progress.ack_due, progress.failures) = (None, 0),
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
