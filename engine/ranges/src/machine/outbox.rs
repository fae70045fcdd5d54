//! A range's part in timers and messages.
//!
//! # Invariants
//! - A timer is deleted in the entry that runs its command.
//! - A message is marked for one shipment at a time, and is deleted or unmarked only by the count
//!   in that shipment's receipt. The receipt is stored in the entry that runs the commands.
//! - A command that fails is stored under its key, in that same entry.

use std::io;

use bytes::Bytes;

use super::apply::Applier;
use super::receipts::{Receipt, ReceiptName};
use crate::bounds::{KeyRange, copy, successor};
use crate::keys::{Space, first_path, parse_path, path};
use crate::outbox::{Channel, Effects, Mark, Timer, message_bytes, message_path};
use crate::plant::Plant;
use crate::registry::{Agenda, AgendaHandle};
use crate::service::EncodedService;
use crate::view::View;
use crate::wire::{
    self, Attempt, ChannelInfo, Claim, Conflict, Failed, Fault, Message, Mode, Origin, OutboxPage,
    Response, Shipment, Taken, decode_stored,
};

const SHIPMENT_MESSAGES_MAX: usize = 1024;
/// A response lists failed commands until they have this size.
const FAILURES_BYTES: usize = 256 << 10;

impl Applier<'_> {
    #[inline(never)]
    pub(super) fn apply_effects(&mut self, key: &[u8], effects: &Effects) -> io::Result<()> {
        if effects.cancels_all {
            let (start, end) = (first_path(key), first_path(successor(key)));
            self.machine.items.clear(self.snapshot, Space::Timers, &start, Some(&end))?;
        }
        for (name, new) in &effects.timers {
            if let Some(old) = Timer::find(self.view(), key, name)? {
                self.delete_timer(&old)?;
            }
            if let Some((due_ms, command)) = new {
                let (timer, items) =
                    (Timer { due_ms: *due_ms, key: copy(key), name: name.clone() }, Space::Timers);
                self.note_timer(&timer, command);
                let (time, command) = (wire::encode(due_ms), command.to_vec());
                self.machine.items.replace(items, &timer.time_path(), None, Some(time))?;
                self.machine.items.replace(items, &timer.command_path(), None, Some(command))?;
            }
        }
        effects.messages.iter().try_for_each(|(target, command)| self.send(key, target, command))
    }

    fn delete_timer(&mut self, timer: &Timer) -> io::Result<()> {
        self.agenda().with(|agenda| agenda.remove_timer(timer));
        let time = wire::encode(&timer.due_ms);
        self.machine.items.replace(Space::Timers, &timer.time_path(), Some(&time), None)?;
        self.set(Space::Timers, timer.command_path(), None)
    }

    fn send(&mut self, sender: &[u8], target: &[u8], command: &Bytes) -> io::Result<()> {
        let time_ms = self.machine.progress.time_ms;
        let old = Channel::find(self.view(), sender, target)?;
        let stored = old.as_ref().map(wire::encode);
        let mut channel = old.unwrap_or(Channel { since_ms: time_ms, ..Channel::default() });
        let (at, message) = (message_path(sender, target, channel.next), (time_ms, command));
        self.machine.items.replace(Space::Messages, &at, None, Some(wire::encode(&message)))?;
        channel.next += 1;
        channel.bytes += message_bytes(sender, target, command);
        if stored.is_none() {
            self.note_channel(sender, target, &channel);
        }
        let (at, new) = (path(sender, target), wire::encode(&channel));
        self.machine.items.replace(Space::Channels, &at, stored.as_deref(), Some(new))
    }

    /// Runs the earliest timer of a key, if it is due.
    pub(super) fn fire(
        &mut self,
        key: &Bytes,
        attempt: Attempt,
        unix_ms: u64,
    ) -> io::Result<Response> {
        let Some(time_ms) = self.time_ms else { return Ok(Response::needing_time()) };
        if let Some(response) = self.reserve_if_locked(key, attempt, unix_ms) {
            return Ok(response);
        }
        let mut first: Vec<_> =
            Timer::of_key(self.view(), key).take(2).collect::<Result<_, _>>()?;
        first.reverse();
        let is_due = |(timer, _): &mut (Timer, _)| {
            timer.due_ms <= time_ms || Plant::TimerFiresEarly.is_enabled()
        };
        let due = first.pop_if(is_due);
        // The leader may have sent this request for the next timer.
        match first.pop() {
            // Writing it again has the leader note it when it applies the write set.
            Some((next, command)) if self.machine.items.is_draft() => {
                self.written_bytes += command.len();
                self.set(Space::Timers, next.command_path(), Some(command))?;
            }
            Some((next, command)) => self.note_timer(&next, &command),
            None => {}
        }
        if let Some((timer, command)) = due {
            if !Plant::TimerKept.is_enabled() || self.machine.progress.applied.is_multiple_of(2) {
                self.delete_timer(&timer)?;
            }
            self.run_or_record(key, Origin::Timer(timer.name), command.into())?;
        }
        Ok(Response::done())
    }

    /// Marks the first messages of sorted senders for a shipment: about `bytes`, at least one.
    pub(super) fn take(
        &mut self,
        senders: &[Bytes],
        Shipment { target, attempt }: &Shipment,
        mut bytes: u64,
    ) -> io::Result<Response> {
        let mut taken = Taken { version: self.machine.descriptor.version, ..Taken::default() };
        let has_room = |taken: &Taken, bytes| {
            taken.messages.is_empty() || bytes > 0 && taken.messages.len() < SHIPMENT_MESSAGES_MAX
        };
        for sender in senders {
            if !self.machine.descriptor.owns(sender) || !has_room(&taken, bytes) {
                break;
            }
            taken.senders += 1;
            let Some(mut channel) = Channel::find(self.view(), sender, target)? else { continue };
            if let Some(mark) = channel.mark.filter(|_| !Plant::MarkIgnored.is_enabled()) {
                taken.blocked.push((mark.attempt, sender.clone()));
                continue;
            }
            let (old, position) = (wire::encode(&channel), taken.messages.len() as u64);
            let mut count = 0;
            while channel.first + count < channel.next && has_room(&taken, bytes) {
                let (_, command) = self.message(sender, target, channel.first + count)?;
                bytes = bytes.saturating_sub(message_bytes(sender, target, &command));
                taken.messages.push(Message { sender: sender.clone(), command });
                count += 1;
            }
            channel.mark = Some(Mark { attempt: *attempt, position, count });
            let (at, new) = (path(sender, target), wire::encode(&channel));
            self.machine.items.replace(Space::Channels, &at, Some(&old), Some(new))?;
        }
        Ok(Response::Taken(taken))
    }

    /// Returns the time and the command of a message that must exist.
    fn message(&self, sender: &[u8], target: &[u8], number: u64) -> io::Result<(u64, Bytes)> {
        let stored = self.view().get(Space::Messages, message_path(sender, target, number))?;
        decode_stored(&stored.unwrap_or_default())
    }

    /// Runs the first messages of a shipment, unless it has a receipt or may have had one.
    pub(super) fn deliver(
        &mut self,
        Shipment { target, attempt }: &Shipment,
        mut messages: Vec<Message>,
        unix_ms: u64,
    ) -> io::Result<Response> {
        let (name, expiry) = (ReceiptName::Attempt(*attempt), &self.machine.progress.expiry);
        let horizon_ms = expiry.horizons().attempts_ms;
        if let Some(Receipt::Delivered(count)) = self.receipt(target, name)? {
            return Ok(Response::Delivered { count, horizon_ms });
        }
        if expiry.may_have_expired(name, attempt.started_ms) {
            return Ok(Response::Delivered { count: 0, horizon_ms });
        }
        if !messages.is_empty() {
            let needs_time = self.time_ms.is_none().then(Response::needing_time);
            if let Some(response) =
                needs_time.or_else(|| self.reserve_if_locked(target, *attempt, unix_ms))
            {
                return Ok(response);
            }
        }
        if Plant::MessagesReordered.is_enabled() {
            messages.reverse();
        }
        let mut count = 0;
        for Message { sender, command } in messages {
            if count > 0 && !self.has_room() {
                break;
            }
            self.running.set_request(count as usize);
            self.run_or_record(target, Origin::Message(sender), command)?;
            count += 1;
        }
        // A count must outlast every mark, so it does not expire.
        let expires = count == 0 || Plant::ShipmentReceiptExpires.is_enabled();
        let issued_ms = expires.then_some(attempt.started_ms);
        if count > 0 || !Plant::RecallNotRecorded.is_enabled() {
            self.store_receipt(target, name, issued_ms, &Receipt::Delivered(count))?;
        }
        Ok(Response::Delivered { count, horizon_ms })
    }

    /// Ends the marks of a shipment, of which `delivered` messages have arrived.
    pub(super) fn settle(
        &mut self,
        senders: &[Bytes],
        Shipment { target, attempt }: &Shipment,
        delivered: u64,
    ) -> io::Result<Response> {
        let owned = senders.iter().take_while(|key| self.machine.descriptor.owns(key)).count();
        for sender in &senders[..owned] {
            let Some(mut channel) = Channel::find(self.view(), sender, target)? else { continue };
            let old = wire::encode(&channel);
            let Some(mark) = channel.mark.take_if(|mark| mark.attempt == *attempt) else {
                continue;
            };
            for _ in 0..delivered.saturating_sub(mark.position).min(mark.count) {
                let message = self.message(sender, target, channel.first)?;
                let (at, old) =
                    (message_path(sender, target, channel.first), wire::encode(&message));
                self.machine.items.replace(Space::Messages, &at, Some(&old), None)?;
                channel.first += 1;
                channel.bytes =
                    channel.bytes.saturating_sub(message_bytes(sender, target, &message.1));
            }
            let has_more = channel.first < channel.next;
            if has_more {
                (channel.since_ms, _) = self.message(sender, target, channel.first)?;
                self.note_channel(sender, target, &channel);
            }
            let new = has_more.then(|| wire::encode(&channel));
            self.machine.items.replace(Space::Channels, &path(sender, target), Some(&old), new)?;
        }
        Ok(Response::Cleaned(owned))
    }

    /// Returns the response for a key whose rows cannot change now.
    fn reserve_if_locked(
        &mut self,
        key: &Bytes,
        attempt: Attempt,
        unix_ms: u64,
    ) -> Option<Response> {
        let (locks, progress) = (self.machine.items.locks(), &mut self.machine.progress);
        progress.reservations.cancel(key, attempt);
        let blocker = locks.blocker(&Claim::new(key.clone(), Mode::Exclusive), attempt);
        let (_, holder) = blocker.filter(|_| !Plant::OutboxIgnoresLocks.is_enabled())?;
        let is_next = progress.reservations.reserve(key, attempt, unix_ms);
        let conflict = Some(Conflict { holder: Some(holder), is_next });
        Some(Response::Locked { replies: Vec::new(), conflict })
    }

    /// Runs a command that has no caller. If it fails, stores it as failed.
    fn run_or_record(&mut self, key: &[u8], origin: Origin, command: Bytes) -> io::Result<()> {
        let mut fault = match self.executor().run_without_reply(key, &command)? {
            Ok((written, bytes)) => {
                self.written_bytes += bytes;
                return self.write(key, written);
            }
            Err(_) if Plant::FailureDropped.is_enabled() => return Ok(()),
            Err(fault) => fault,
        };
        let cause = fault.text().map_or("the service has rejected it".to_owned(), std::mem::take);
        // Clients of release 0.1.4 could not list it, and it is never repeated.
        if matches!(fault, Fault::TooNew(_)) {
            fault = Fault::Malformed(String::new());
        }
        if self.failures == 0 {
            let (range, key) = (self.machine.group.number(), key.escape_ascii());
            tracing::warn!(range, %key, cause, "the command of a timer or a message has failed");
        }
        let (time_ms, index) = (self.machine.progress.time_ms, self.machine.progress.applied);
        // Before a merge, another range may have used the same name.
        let at = loop {
            self.failures += 1;
            let at =
                path(key, [time_ms, index, self.failures].map(u64::to_be_bytes).as_flattened());
            if self.view().get(Space::Failures, at.clone())?.is_none() {
                break at;
            }
        };
        let failed = wire::encode(&Failed { origin, time_ms, command, fault });
        self.written_bytes += failed.len();
        self.machine.items.replace(Space::Failures, &at, None, Some(failed))
    }

    /// Has the leader learn of an item that has come from another range.
    pub(super) fn note_absorbed(
        &mut self,
        space: Space,
        path: &[u8],
        value: &[u8],
    ) -> io::Result<()> {
        match space {
            Space::Timers if !Plant::AbsorbedTimersMissed.is_enabled() => {
                Timer::parse(path).iter().for_each(|timer| self.note_timer(timer, value));
            }
            Space::Channels => {
                let (sender, target) = parse_path(path);
                self.note_channel(&sender, target, &decode_stored(value)?);
            }
            _ => {}
        }
        Ok(())
    }

    /// Has the leader learn that a write set is about to change a timer or a channel.
    pub(super) fn update_agenda(
        &mut self,
        space: Space,
        path: &[u8],
        value: Option<&[u8]>,
    ) -> io::Result<()> {
        if self.agenda().with(|_| ()).is_none() {
            return Ok(());
        }
        match (space, value) {
            (Space::Timers, Some(command)) => {
                Timer::parse(path).iter().for_each(|timer| self.note_timer(timer, command));
            }
            (Space::Timers, None) => {
                Timer::parse(path).map(|it| self.agenda().with(|agenda| agenda.remove_timer(&it)));
            }
            (_, Some(stored)) => {
                let ((sender, target), new) = (parse_path(path), decode_stored::<Channel>(stored)?);
                // A channel needs a hint once it is new, or its shipment has ended.
                if new.mark.is_none()
                    && Channel::find(self.view(), &sender, target)?
                        .is_none_or(|it| it.mark.is_some())
                {
                    self.note_channel(&sender, target, &new);
                }
            }
            (_, None) => {}
        }
        Ok(())
    }

    fn note_timer(&mut self, timer: &Timer, command: &[u8]) {
        // The service must not run under the agenda's lock.
        if self.agenda().with(|agenda| agenda.covers(timer)).is_some_and(|it| it) {
            let frees_space = self.machine.store.service().frees_space(command);
            self.with_agenda(|agenda| agenda.add_timer(timer.clone(), frees_space));
        }
    }

    fn note_channel(&mut self, sender: &[u8], target: &[u8], channel: &Channel) {
        self.with_agenda(|agenda| agenda.add_channel(copy(sender), copy(target), channel.bytes));
    }

    fn with_agenda(&mut self, change: impl FnOnce(&mut Agenda)) {
        self.machine.has_news |= self.agenda().with(change).is_some();
    }

    /// A draft has no agenda, because its changes may be dropped.
    fn agenda(&self) -> AgendaHandle {
        match self.machine.items.is_draft() {
            true => AgendaHandle::default(),
            false => self.machine.gauges.agenda(),
        }
    }
}

/// Examines `limit` items from the path `start` on. Returns the timers among them that are due
/// before `before_ms`, each with whether it frees space.
pub(super) fn timers(
    view: View<'_>,
    service: &dyn EncodedService,
    (start, limit): (&[u8], usize),
    before_ms: u64,
) -> io::Result<OutboxPage<(Timer, bool)>> {
    page(view, Space::Timers, (start, limit), |path, command| {
        let timer = Timer::parse(path).filter(|timer| timer.due_ms < before_ms);
        Ok(timer.map(|timer| (timer, service.frees_space(command))))
    })
}

pub(super) fn channels(view: View<'_>, at: (&[u8], usize)) -> io::Result<OutboxPage<ChannelInfo>> {
    page(view, Space::Channels, at, |path, stored| {
        let ((sender, target), channel) = (parse_path(path), decode_stored(stored)?);
        let Channel { bytes, since_ms, .. } = channel;
        Ok(Some(ChannelInfo { sender, target: copy(target), bytes, since_ms }))
    })
}

fn page<T>(
    view: View<'_>,
    space: Space,
    (start, limit): (&[u8], usize),
    convert: impl Fn(&[u8], &[u8]) -> io::Result<Option<T>>,
) -> io::Result<OutboxPage<T>> {
    let (mut found, mut bytes) = (Vec::new(), 0);
    for (examined, item) in view.range(space, start, None).enumerate() {
        let (path, value) = item?;
        if examined == limit || bytes > super::BATCH_REPLY_BYTES {
            return Ok((found, Some(path.into())));
        }
        bytes += path.len() + value.len();
        found.extend(convert(&path, &value)?);
    }
    Ok((found, None))
}

/// Lists the first failed commands of some keys. The range ends at `own_end`.
pub(super) fn failures(
    view: View<'_>,
    keys: &KeyRange,
    own_end: Option<&Bytes>,
) -> io::Result<Response> {
    let end = keys.end().into_iter().chain(own_end).min();
    let (mut items, mut bytes, last) = (Vec::new(), 0, end.map(first_path));
    for item in view.range(Space::Failures, &first_path(keys.start()), last.as_deref()) {
        let (path, stored) = item?;
        let (key, name) = parse_path(&path);
        items.push((key, copy(name), decode_stored(&stored)?));
        bytes += path.len() + stored.len();
        if bytes > FAILURES_BYTES {
            return Ok(Response::Failures { items, next: None });
        }
    }
    Ok(Response::Failures { items, next: end.cloned() })
}
