//! Queues commands between MULTI and EXEC, and fetches key versions for WATCH.

use bytes::Bytes;
use engine::{Op, Outcome, ProtocolContext, Ticket};

use super::Connection;
use crate::command::after_commit::AfterCommit;
use crate::command::session::{Queued, Span, Transaction, Watched};
use crate::command::{Action, Category, CommandError, CommandResult, Role, Spec, Transform};
use crate::kv::Answer;
use crate::kv::entry::Step;
use crate::kv::script::is_call;
use crate::resp::{KeptArgs, Writer};
use crate::spec::NO_QUEUE;

/// A command that runs on the connection counts as this many arguments, which bounds their number.
const LOCAL_ARGUMENTS: usize = 1 << 10;
/// How the state machine says OK.
pub(super) const OK: &[u8] = b"+OK";

/// A request whose outcome changes the session. Parsing pauses until then.
#[derive(Debug)]
pub(super) struct PendingWatch {
    ticket: Ticket,
    effect: Effect,
}

#[derive(Debug)]
enum Effect {
    /// It fetches the versions of these keys.
    Watch(Vec<Vec<u8>>),
    /// It is an EXEC with commands that wait for its commit.
    Exec(Box<AfterCommit>),
}

/// Whether a queued command is a script call, or is evaluated like one.
pub(super) fn is_script(queued: &Queued) -> bool {
    matches!(queued, Queued::Step(step) if Step::decode(step).is_some_and(is_call))
        || queued.uses_keyspace()
}

impl Connection {
    /// Makes a command a step of the open transaction. `replied` is what it wrote, if anything.
    pub(super) fn enqueue(
        &mut self,
        span: Span,
        arguments: usize,
        executed: CommandResult,
        mut replied: Vec<u8>,
        context: &mut ProtocolContext<'_>,
    ) {
        let step = match &executed {
            Ok(Action::Keyed(Op::Write(entry))) => Step::Write(entry),
            Ok(
                Action::Keyed(Op::Read(query))
                | Action::Transform(Op::Read(query), Transform::Names),
            ) => Step::Read(query),
            Ok(Action::Replied) => Step::Known(&replied),
            Err(error) if error.is_unknown => return self.reject(error, context),
            // EXEC reports invalid arguments, and they do not affect the other steps.
            Err(error) => {
                Writer::new(&mut replied, self.session.version).error_bytes(error.text());
                Step::Known(&replied)
            }
            Ok(_) => return self.reject(&CommandError::NOT_IN_MULTI, context),
        };
        let Some(transaction) = &mut self.session.transaction else {
            return;
        };
        transaction.span = transaction.span.join(span);
        transaction.arguments += arguments;
        let step = step.encode();
        let bytes = step.len();
        let is_names = matches!(executed, Ok(Action::Transform(..)));
        let step = if is_names { Queued::Names(step) } else { Queued::Step(step) };
        self.queue_up(step, bytes, context);
    }

    /// Keeps a command that is about the connection, the server or the keyspace for EXEC.
    pub(super) fn defer_until_exec(
        &mut self,
        spec: &'static Spec,
        args: KeptArgs,
        context: &mut ProtocolContext<'_>,
    ) {
        match spec.sub(&args.args()) {
            Err(error) => return self.reject(&error, context),
            Ok(Some(sub)) if sub.has(NO_QUEUE) => {
                return self.reject(&CommandError::NOT_IN_MULTI, context);
            }
            Ok(_) => {}
        }
        // The later commands are encoded before SELECT runs.
        if spec.role == Role::Select {
            let (word, refusal) = (args.args().at(1), CommandError::SELECT);
            let selected = self.session.database_named(word, refusal);
            if let (Some(open), Ok(database)) = (&mut self.session.transaction, selected) {
                open.database = Some(database);
            }
        }
        if let Some(transaction) = &mut self.session.transaction {
            transaction.arguments += args.args().len().max(LOCAL_ARGUMENTS);
        }
        let bytes = args.size();
        self.queue_up(Queued::Command(spec, args), bytes, context);
    }

    fn queue_up(&mut self, step: Queued, bytes: usize, context: &mut ProtocolContext<'_>) {
        let Some(transaction) = &mut self.session.transaction else {
            return;
        };
        transaction.bytes += bytes;
        if transaction.bytes > Transaction::BYTES_MAX
            || transaction.arguments > Transaction::ARGUMENTS_MAX
        {
            transaction.steps = Vec::new();
            return self.reject(&CommandError::LONG_TRANSACTION, context);
        }
        transaction.steps.push(step);
        self.reply(context, |writer, _| writer.status("QUEUED"));
    }

    /// Refuses a command that has too few words or too many. If it is EXEC the transaction is over.
    pub(super) fn reject_arity(&mut self, spec: &Spec, context: &mut ProtocolContext<'_>) {
        if spec.role != Role::Exec {
            return self.reject(&CommandError::arity(spec.name), context);
        }
        self.end_transaction();
        self.refuse(&CommandError::EXEC_ARITY, context);
    }

    /// Returns the number of queued commands, and the conversion of the reply to their EXEC.
    #[cold]
    pub(super) fn describe_exec(&self) -> (usize, Transform) {
        let steps = self.session.transaction.as_ref().map_or(&[][..], |open| &open.steps);
        let has_names = steps.iter().any(|step| matches!(step, Queued::Names(_)));
        (steps.len(), if has_names { Transform::ExecutedWithNames } else { Transform::Executed })
    }

    pub(super) fn has_queued_only_reads(&self) -> bool {
        let is_read = |queued: &Queued| match queued {
            Queued::Step(step) => matches!(Step::decode(step), Some(Step::Read(_))),
            Queued::Names(_) => true,
            Queued::Command(..) => false,
        };
        self.session.transaction.as_ref().is_some_and(|open| open.steps.iter().all(is_read))
    }

    /// The transaction is over and has done nothing.
    pub(super) fn end_transaction(&mut self) {
        self.session.transaction = None;
        self.session.watched = Watched::default();
    }

    /// Call it when the current command is refused. If that is WATCH, its transaction must fail.
    pub(super) fn abandon_watching(&mut self) {
        let effect = self.watching.take().map(|pending| pending.effect);
        self.session.watched.is_refused |= matches!(effect, Some(Effect::Watch(_)));
    }

    /// The slots by which a command is routed: its own, and those of the transaction that it joins
    /// or executes.
    #[inline]
    pub(super) fn span_of(&self, spec: &Spec, own: Span) -> Span {
        match &self.session.transaction {
            Some(open) if own != Span::None || spec.role == Role::Exec => own.join(open.span),
            None if self.session.watched.span != Span::None && spec.role == Role::Watch => {
                own.join(self.session.watched.span)
            }
            _ => own,
        }
    }

    /// Whether a command may submit a script: EVAL, SORT, or the EXEC of a transaction that has
    /// one.
    #[inline]
    pub(super) fn submits_script(&self, spec: &Spec) -> bool {
        match &self.session.transaction {
            None => spec.role == Role::Script || spec.category == Category::Sort,
            Some(open) => spec.role == Role::Exec && open.steps.iter().any(is_script),
        }
    }

    /// Refuses a command that could not even become a step: an open transaction has failed.
    pub(super) fn reject(&mut self, error: &CommandError, context: &mut ProtocolContext<'_>) {
        self.fail_transaction();
        self.refuse(error, context);
    }

    pub(super) fn fail_transaction(&mut self) {
        if let Some(transaction) = &mut self.session.transaction {
            transaction.failed = true;
        }
    }

    /// The next request asks for the versions of keys. Parsing pauses until they are known.
    pub(super) fn watch(&mut self, keys: Vec<Vec<u8>>) {
        let (ticket, effect) = (self.ticket(), Effect::Watch(keys));
        self.watching = Some(Box::new(PendingWatch { ticket, effect }));
    }

    /// The next request is an EXEC. If it leaves commands to run, parsing pauses until its outcome.
    pub(super) fn await_commit(&mut self) {
        if let Some(after_commit) = self.session.after_commit.take() {
            let (ticket, effect) = (self.ticket(), Effect::Exec(after_commit));
            self.watching = Some(Box::new(PendingWatch { ticket, effect }));
        }
    }

    /// Applies the effect of an outcome on the session, if it has one.
    pub(super) fn settle_watch(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        context: &ProtocolContext<'_>,
    ) -> Outcome {
        let Some(pending) = self.watching.take_if(|pending| pending.ticket == ticket) else {
            return outcome;
        };
        self.session.watched.is_refused |=
            outcome.is_err() && matches!(pending.effect, Effect::Watch(_));
        let answer = outcome?;
        let keys = match pending.effect {
            Effect::Watch(keys) => keys,
            Effect::Exec(after_commit) => {
                let time = (self.now, context.unix_micros());
                let answer = after_commit.run(answer, &mut self.session, context.view(), time);
                // The transaction may have had a HELLO.
                let place = self.place_of(ticket);
                if let Some(exec) = self.queue.get_mut(place) {
                    exec.version = self.session.version;
                }
                return Ok(answer);
            }
        };
        let Some(Answer::Array(versions)) = Answer::decode(&answer) else {
            return Ok(answer);
        };
        for (key, version) in keys.into_iter().zip(versions.iter()) {
            self.session.watched.add(key, version.unwrap_or_default().to_vec());
        }
        Ok(Bytes::from_static(OK))
    }
}
