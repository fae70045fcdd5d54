//! The time, the timers and the messages of a key, as a service sees them.

use std::any::{TypeId, type_name};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use serde::Serialize;

use super::{Rows, abort};
use crate::bounds::copy;
use crate::codec::encode;
use crate::limits::{BACKLOG_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX, check_size};
use crate::outbox::{Channel, Effects, Timer};
use crate::wire::Fault;

/// What a call of the service knows of its range. The flags save lookups.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RangeFacts {
    /// The log's time, unless the request has come without a time.
    pub(crate) time_ms: Option<u64>,
    pub(crate) has_timers: bool,
    /// Its messages may be enough to fill a channel.
    pub(crate) has_backlog: bool,
    /// The command is that of a timer or a message, so nobody would repeat it after a refusal.
    pub(crate) is_unattended: bool,
    /// Only the leader runs the command, so no node has release 0.1.4.
    pub(crate) is_draft: bool,
}

impl Rows<'_> {
    /// Returns the log's time, in whole milliseconds. Unlike a node's own clock, it never falls
    /// for a key, and stays within about a second of a majority of the nodes' clocks.
    ///
    /// A query that calls it first logs an entry, unless the range has had one within 100 ms.
    pub fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.require_time())
    }

    /// Has a command applied to this key once, when the [log's time](Rows::now) has reached `at`.
    /// It replaces the timer with the same name. The timers of a key fire in the order of their
    /// times.
    ///
    /// `command` must be a [`Service::Command`](crate::Service::Command), or the request fails. Its
    /// reply is dropped, and if it fails, it [is kept](crate::Client::failed_commands).
    pub fn schedule<C: Serialize + 'static>(
        &mut self,
        name: impl AsRef<[u8]>,
        at: SystemTime,
        command: &C,
    ) {
        let (name, nanos) = (name.as_ref(), at.duration_since(UNIX_EPOCH).unwrap_or_default());
        // The highest time stands for the end of all timers.
        let due_ms = nanos.as_nanos().div_ceil(1_000_000).min(u128::from(u64::MAX - 1)) as u64;
        let command = self.encode_command("a timer's name", name, command);
        self.effects().timers.insert(copy(name), Some((due_ms, command)));
    }

    /// Deletes a timer, if it exists.
    #[inline]
    pub fn cancel(&mut self, name: impl AsRef<[u8]>) {
        if self.facts.has_timers || self.effects.is_some() {
            self.cancel_existing(name.as_ref());
        }
    }

    /// Deletes all timers of this key. Deleting its rows does not do that.
    pub fn cancel_all(&mut self) {
        if self.facts.has_timers || self.effects.is_some() {
            self.count_written(self.key.len());
            let effects = self.effects();
            effects.cancels_all = true;
            effects.timers.clear();
        }
    }

    /// Has a command applied to any key once, soon after this command has committed. The messages
    /// from one key to another arrive in the order of their sending.
    ///
    /// `command` is as for [`Rows::schedule`]. A client's request fails with
    /// [`Backlog`](crate::Failure::Backlog) if 16 MiB of this key's messages wait for that target.
    pub fn send<C: Serialize + 'static>(&mut self, target: impl AsRef<[u8]>, command: &C) {
        let target = target.as_ref();
        let command = self.encode_command("a key", target, command);
        let is_limited =
            self.facts.has_backlog && (!self.facts.is_unattended || target == self.key);
        let channel = is_limited.then(|| self.read(|| Channel::find(self.view, self.key, target)));
        if let Some(Channel { first, next, .. }) =
            channel.flatten().filter(|it| it.bytes >= BACKLOG_BYTES_MAX)
        {
            let (count, sender, target) =
                (next - first, self.key.escape_ascii(), target.escape_ascii());
            let cause = format!("{count} messages from \"{sender}\" are waiting for \"{target}\"");
            abort(&self.fault, Fault::Backlog(cause));
        }
        self.effects().messages.push((copy(target), command));
    }

    fn cancel_existing(&mut self, name: &[u8]) {
        let is_new = self.effects.as_ref().is_some_and(|it| it.timers.contains_key(name));
        let is_stored = || self.read(|| Timer::find(self.view, self.key, name)).is_some();
        if is_new || name.len() <= KEY_BYTES_MAX && is_stored() {
            self.count_written(self.key.len() + name.len());
            self.effects().timers.insert(copy(name), None);
        }
    }

    /// The router repeats a request that fails here, and then gives it a time.
    fn require_time(&self) -> u64 {
        self.facts.time_ms.unwrap_or_else(|| abort(&self.fault, Fault::NoTime))
    }

    fn encode_command<C: Serialize + 'static>(
        &mut self,
        subject: &str,
        name: &[u8],
        command: &C,
    ) -> Bytes {
        if TypeId::of::<C>() != (self.command_type)() {
            let found = type_name::<C>();
            let cause =
                format!("a timer or a message needs a `Service::Command`, and has a `{found}`");
            abort(&self.fault, Fault::Malformed(cause));
        }
        // Only a cluster that can store an outbox gives its requests a time.
        self.require_time();
        self.require(check_size(subject, name.len(), KEY_BYTES_MAX), Fault::TooLarge);
        let command = self.require(encode("command", command, self.encoding), Fault::from);
        self.require(check_size("a command", command.len(), VALUE_BYTES_MAX), Fault::TooLarge);
        self.count_written(2 * (self.key.len() + name.len()) + command.len());
        command.into()
    }

    fn effects(&mut self) -> &mut Effects {
        self.effects.get_or_insert_default()
    }
}
