//! The pub/sub side of a connection: subscriber mode and delivery here, publishing in `publish`,
//! and replies that wait for other nodes in `surveys`.

mod publish;
#[cfg(test)]
mod simulation;
mod surveys;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;

use engine::ProtocolContext;

use self::publish::PendingExec;
use self::surveys::PendingSurvey;
use super::Connection;
use super::order::FENCE_BYTES_MAX;
use crate::command::{Category, CommandError, Role, Spec};
use crate::resp::{Args, Version, Writer};
use crate::state::Server;
use crate::state::pubsub::Subscriber;

/// Messages stay in the inbox while this many bytes wait to be sent.
const OUTPUT_BYTES_MAX: usize = 256 << 10;

/// The pub/sub state of a connection.
#[derive(Debug, Default)]
pub(super) struct PubSub {
    /// Created by the first pub/sub command.
    active: Option<Box<Active>>,
    failed_write: Option<FailedWrite>,
}

/// A write that was refused, or whose outcome is unknown. Like a fence of the `order` module, it
/// affects the input until its reply is written and the parser has caught up.
#[derive(Clone, Copy, Debug)]
struct FailedWrite {
    /// The number of its request.
    number: u64,
    /// The input that it may still affect. `None` until its reply is written.
    bytes_left: Option<usize>,
}

#[derive(Debug)]
struct Active {
    server: Arc<Server>,
    subscriber: Subscriber,
    /// Messages wait in the inbox until the output has been sent.
    has_backlog: bool,
    is_evicted: bool,
    /// Oldest first.
    surveys: VecDeque<PendingSurvey>,
    exec: Option<PendingExec>,
    /// Since when each PUBLISH has found the queue to some peer congested, in Unix milliseconds.
    congested_since: Option<u64>,
    /// A PUBLISH waits for that queue.
    is_paused: bool,
    /// The node's work counter at the first request of the current input callback.
    first_step: Option<u64>,
}

impl Drop for Active {
    fn drop(&mut self) {
        let pubsub = self.server.pubsub();
        self.subscriber.clear(pubsub);
        self.surveys.iter().for_each(|survey| survey.cancel(pubsub));
    }
}

impl PubSub {
    /// Whether [`Connection::execute_pubsub`] must see a command.
    #[inline]
    pub(super) fn concerns(&self, spec: &Spec) -> bool {
        self.active.is_some() || spec.category == Category::PubSub || spec.role == Role::Monitor
    }

    pub(super) fn is_monitor(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.subscriber.is_monitor())
    }

    /// Returns each subscribed name, and whether it is a pattern.
    pub(super) fn subscriptions(&self) -> impl Iterator<Item = (&[u8], bool)> {
        self.active.iter().flat_map(|active| active.subscriber.names())
    }

    #[inline]
    pub(super) fn note_parsed(&mut self, bytes: usize) {
        if let Some(FailedWrite { bytes_left: Some(left), .. }) = &mut self.failed_write {
            *left = left.saturating_sub(bytes);
        }
    }

    /// Nonzero while the connection owes output that no request accounts for. The engine then calls
    /// it after each send, and keeps a half-closed socket open.
    #[inline]
    pub(super) fn buffered_bytes(&self) -> usize {
        let owes = |a: &Active| a.has_backlog || a.is_paused || !a.surveys.is_empty();
        self.active.as_deref().is_some_and(owes).into()
    }
}

impl Connection {
    /// Runs the pub/sub part of the parsed command. Returns whether nothing else is to be done.
    #[inline(never)]
    pub(super) fn execute_pubsub(
        &mut self,
        spec: &'static Spec,
        args: &Args<'_>,
        is_once: bool,
        context: &mut ProtocolContext<'_>,
    ) -> bool {
        let mut active = self.pubsub.active.take().unwrap_or_else(|| {
            let subscriber = Subscriber::new(self.session.id, self.session.port, context.waker());
            self.session.note(|entry| entry.inbox = subscriber.gauge());
            Box::new(Active {
                server: Arc::clone(&self.server),
                subscriber,
                has_backlog: false,
                is_evicted: false,
                surveys: VecDeque::new(),
                exec: None,
                congested_since: None,
                is_paused: false,
                first_step: None,
            })
        });
        self.begin_trace(spec, args, context.unix_micros());
        let is_done =
            self.run_pubsub(&mut active, spec, args, is_once, context).unwrap_or_else(|error| {
                self.reject(&error, context);
                true
            });
        self.pubsub.active = Some(active);
        is_done
    }

    fn run_pubsub(
        &mut self,
        active: &mut Active,
        spec: &'static Spec,
        args: &Args<'_>,
        is_once: bool,
        context: &mut ProtocolContext<'_>,
    ) -> Result<bool, CommandError> {
        self.forget_unsubmitted_exec(active);
        let is_restricted =
            self.session.version == Version::Two && active.subscriber.is_subscribed();
        let (subscriber, pubsub) = (&mut active.subscriber, active.server.pubsub());
        let in_transaction = self.session.transaction.is_some();
        match spec.role {
            _ if is_once && spec.category == Category::PubSub => {
                return Err(CommandError::NOT_ONCE);
            }
            Role::Subscribe(kind) | Role::Unsubscribe(kind) => {
                if in_transaction {
                    return Err(CommandError::NOT_IN_MULTI);
                }
                let (names, mut result) = (Vec::from_iter(args.from(1)), Ok(()));
                self.push_message(context, |writer, counters| {
                    counters.times.record(spec.number, 0);
                    match spec.role {
                        Role::Unsubscribe(_) => {
                            subscriber.unsubscribe(pubsub, kind, &names, writer)
                        }
                        _ => result = subscriber.subscribe(pubsub, kind, &names, writer),
                    }
                });
                result.map_err(CommandError::of)?;
            }
            Role::Reset => {
                subscriber.clear(pubsub);
                self.push_message(context, |writer, _| {
                    subscriber.write_messages(writer, usize::MAX);
                });
                return Ok(false);
            }
            Role::Quit => return Ok(false),
            Role::Ping if is_restricted && args.len() > 2 => {
                return Err(CommandError::arity("ping"));
            }
            Role::Ping if is_restricted => self.reply_to(spec, context, |writer| {
                writer.array(2);
                writer.bulk(b"pong");
                writer.bulk(args.at(1));
            }),
            _ if is_restricted => return Err(restricted(spec, args)?),
            Role::Monitor if in_transaction => return Err(CommandError::NOT_IN_MULTI),
            Role::Monitor if is_once => return Err(CommandError::NOT_ONCE),
            Role::Monitor => {
                subscriber.monitor(pubsub);
                self.access.note_monitor(self.session.user());
                self.reply_to(spec, context, |writer| writer.status("OK"));
            }
            Role::Exec => return self.prepare_exec(active, is_once, context),
            _ if spec.category != Category::PubSub => return Ok(false),
            _ if in_transaction => self.defer_until_exec(spec, args.keep(), context),
            _ => return self.publish_or_inspect(active, spec, args, context),
        }
        Ok(true)
    }

    /// Replies to a command that did not wait, and counts it.
    fn reply_to(
        &mut self,
        spec: &Spec,
        context: &mut ProtocolContext<'_>,
        write: impl FnOnce(&mut Writer<'_>),
    ) {
        self.reply(context, |writer, counters| {
            counters.times.record(spec.number, 0);
            write(writer);
        });
    }

    /// Prepares for new input. Call it before the known replies are flushed.
    #[inline]
    pub(super) fn resume_pubsub(&mut self, context: &mut ProtocolContext<'_>) {
        if let Some(write) = self.pubsub.failed_write.as_mut().filter(|w| w.number < self.front) {
            let left = *write.bytes_left.get_or_insert(self.unparsed + FENCE_BYTES_MAX);
            if self.unparsed == 0 || left == 0 {
                self.pubsub.failed_write = None;
            }
        }
        let Some(active) = &mut self.pubsub.active else { return };
        active.first_step = None;
        if active.has_backlog {
            self.wake_pubsub(context);
        }
    }

    /// Writes the replies of completed surveys, and the messages that have arrived.
    pub(super) fn wake_pubsub(&mut self, context: &mut ProtocolContext<'_>) {
        let Some(mut active) = self.pubsub.active.take() else { return };
        self.poll_surveys(&mut active, context);
        self.flush(context);
        self.deliver(&mut active, context);
        self.pubsub.active = Some(active);
    }

    fn deliver(&mut self, active: &mut Active, context: &mut ProtocolContext<'_>) {
        active.has_backlog = false;
        if let Some(reason) = active.subscriber.eviction().filter(|_| !active.is_evicted) {
            tracing::warn!(peer = %self.session.addr, reason, "subscriber evicted");
            active.subscriber.clear(self.server.pubsub());
            self.server.counters(self.shard).pubsub_clients_evicted.add(1);
            // Closing alone would wait until the client has read the output.
            self.server.disconnect(self.session.id);
            context.close();
            (active.is_evicted, self.closing) = (true, true);
        }
        if self.closing {
            return;
        }
        // An exclusive command must stay last in the queue.
        let room = match self.runs_exclusive_command() {
            true => 0,
            false => OUTPUT_BYTES_MAX.saturating_sub(context.output().len() + self.waiting_bytes),
        };
        self.push_message(context, |writer, _| {
            active.has_backlog = active.subscriber.write_messages(writer, room);
        });
    }
}

/// The error for a command that a RESP2 subscriber may not send.
fn restricted(spec: &Spec, args: &Args<'_>) -> Result<CommandError, CommandError> {
    Ok(CommandError::formatted(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
         are allowed in this context",
        spec.full_name(spec.sub(args)?)
    )))
}
