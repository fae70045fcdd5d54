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

use super::MailPacket;
use crate::api::mailbox::Mailbox;
use crate::api::reply::DATAGRAM_TICKET;
use crate::api::request::Outcome;
use crate::api::state_machine::StateMachine;
use crate::shard::writes::staging::WINDOW_PARTS;
use crate::shard::{Context, Part};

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

    /// Looks for messages to send. Called when `group` has applied entries or is newly led here.
    #[inline(never)]
    pub(in crate::shard) fn schedule_group(&mut self, ctx: &Context<impl Storage>, group: GroupId) {
        for to in led_mailbox(ctx, group).into_iter().flat_map(Mailbox::destinations) {
            let known = self.progress.get(&(group, to)).copied();
            if known.is_none_or(|progress| progress.failures == 0) {
                self.schedule((group, to), known.unwrap_or_default(), ctx.now);
            }
        }
    }

    /// Takes the next mailbox packet that is due.
    pub(super) fn take_packet(&mut self, ctx: &Context<impl Storage>) -> Option<MailPacket> {
        while self.timers.first().is_some_and(|(at, _)| *at <= ctx.now) {
            let (_, pair) = self.timers.pop_first()?;
            if let Some(packet) = self.next_packet(ctx, pair) {
                return Some(packet);
            }
        }
        // These come last, because the packets above may release the locks that they ask for.
        let (group, command) = self.datagrams.pop_front()?;
        Some(count_packet(ctx, MailPacket { ticket: DATAGRAM_TICKET, group, command }))
    }

    fn next_packet(
        &mut self,
        ctx: &Context<impl Storage>,
        pair @ (from, to): Pair,
    ) -> Option<MailPacket> {
        let mut progress = Progress { timer: None, ..self.progress.remove(&pair)? };
        if progress.in_flight > 0 {
            self.progress.insert(pair, progress);
            let window = if led_mailbox(ctx, from)?.is_pipelined() { WINDOW } else { 1 };
            if progress.in_flight >= window || progress.failures > 0 {
                return None;
            }
        }
        let mailbox = led_mailbox(ctx, from)?;
        let pending = Some(mailbox.unacknowledged(to)).filter(|range| !range.is_empty())?;
        // A new leader may not have applied everything that its predecessor delivered.
        let offset = progress.delivered.clamp(pending.start, pending.end);
        let earlier = progress.ack_due.filter(|(due, _)| *due > pending.start);
        let delay =
            if mailbox.is_pipelined() { PIPELINED_ACK_DELAY_TICKS } else { ACK_DELAY_TICKS };
        let delayed = (offset, Tick(ctx.now.0 + delay));
        progress.ack_due = earlier.or((offset > pending.start).then_some(delayed));
        let ack_at = progress.ack_due.filter(|_| !progress.is_acknowledging).map(|(_, at)| at);
        let mut bytes_max = ctx.limits.packet_bytes_max;
        if pending.end - offset > BACKLOG_PACKETS * bytes_max as u64 && ctx.supports_staging(from) {
            bytes_max *= STAGED_PACKETS;
        }
        let end = pending.end.min(offset + mailbox.data_bytes_max(bytes_max) as u64);
        let has_data_in_flight = progress.in_flight > progress.is_acknowledging.into();
        let sent = if has_data_in_flight { progress.sent.max(offset) } else { offset };
        let is_lazy = sent < end && sent >= mailbox.urgent_end(to);
        let lazy_due = progress.lazy_due.unwrap_or(Tick(ctx.now.0 + LAZY_DELAY_TICKS));
        progress.lazy_due = is_lazy.then_some(lazy_due);
        let held_until = progress.lazy_due.filter(|at| *at > ctx.now);
        let (group, command, data_offset) = if ack_at.is_some_and(|at| at <= ctx.now) {
            progress.is_acknowledging = true;
            (from, mailbox.ack_packet(to, offset), None)
        } else if sent < end && sent - offset <= REPEATED_BYTES_MAX && held_until.is_none() {
            (progress.sent, progress.lazy_due) = (end, None);
            (to, mailbox.data_packet(to, offset, bytes_max), Some(offset))
        } else {
            if let Some(at) = ack_at.into_iter().chain(held_until).min() {
                self.schedule(pair, progress, at);
            }
            return None;
        };
        progress.in_flight += 1;
        self.last_ticket += 1;
        self.in_flight.insert(self.last_ticket, (pair, data_offset));
        match data_offset {
            Some(_) => _ = self.progress.insert(pair, progress),
            // Data may be due as well.
            None => self.schedule(pair, progress, ctx.now),
        }
        Some(count_packet(ctx, MailPacket { ticket: self.last_ticket, group, command }))
    }

    /// Handles the outcome of a packet, if that came from a mailbox.
    pub(super) fn note_outcome(
        &mut self,
        ctx: &Context<impl Storage>,
        ticket: u64,
        outcome: &Outcome,
    ) {
        let Some((pair @ (from, to), data_offset)) = self.in_flight.remove(&ticket) else {
            return;
        };
        let Some(mut progress) = self.progress.remove(&pair) else { return };
        progress.in_flight -= 1;
        progress.is_acknowledging &= data_offset.is_some();
        let Some(mailbox) = led_mailbox(ctx, from) else {
            // The timer forgets the outbox after its last outcome.
            return self.schedule(pair, progress, ctx.now);
        };
        let received = outcome.as_ref().ok().and_then(|reply| mailbox.parse_reply(reply));
        match (received, data_offset) {
            (Some(end), Some(start)) if end > start => {
                (progress.delivered, progress.failures) = (progress.delivered.max(end), 0);
            }
            (Some(_), None) => (progress.ack_due, progress.failures) = (None, 0),
            _ => {
                progress.failures = progress.failures.saturating_add(1);
                ctx.metrics.mail_failures.add(1);
            }
        }
        if progress.failures == BACKOFF_DOUBLINGS {
            let cause = outcome.as_ref().map_or_else(ToString::to_string, |_| {
                "the receiver has no open mailbox for this generation".to_owned()
            });
            tracing::warn!(%from, %to, %cause, "inter-group message delivery failed; retrying");
        }
        let pause = (1 << progress.failures.min(BACKOFF_DOUBLINGS)) - 1;
        self.schedule(pair, progress, Tick(ctx.now.0 + pause));
    }
}

impl Part for Mail {
    const IS_URGENT: bool = true;

    #[inline]
    fn next_deadline(&self, _: &Context<impl Storage>) -> Option<Tick> {
        if self.datagrams.is_empty() {
            self.timers.first().map(|(at, _)| *at)
        } else {
            Some(Tick(0))
        }
    }
}

fn led_mailbox(ctx: &Context<impl Storage>, group: GroupId) -> Option<&Mailbox> {
    ctx.ask_leader(group, StateMachine::mailbox)
}

fn count_packet(ctx: &Context<impl Storage>, packet: MailPacket) -> MailPacket {
    ctx.metrics.mail_packets_sent.add(1);
    ctx.metrics.mail_bytes_sent.add(packet.command.len() as u64);
    packet
}
