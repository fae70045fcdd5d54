//! MULTI, EXEC, DISCARD, WATCH and UNWATCH. A transaction is submitted as one write.

use std::collections::BTreeSet;

use engine::Op;

use super::keys::check_slots_known;
use super::{Action, Call, CommandError, CommandResult, Role, Spec, audit};
use crate::command::session::{Queued, Span, Transaction, Watched};
use crate::kv::checked::{checked, may_reply_long};
use crate::kv::entry::{Step, transaction};
use crate::kv::work::{TRANSACTION_WORK_MAX, WorkLimit, may_work_long, metered};
use crate::kv::{NAMES_MARKER, WATCH_VERSION, query};
use crate::resp::{Args, Writer};
use crate::spec::{BUSY, FAST, Flags, ImportRule, Keys, LOADING, Meta, NO_QUEUE, NO_SCRIPT, STALE};

/// The maximum total size of the watched keys, which are stored in the transaction's log entry.
const WATCHED_BYTES_MAX: usize = 2 << 20;
/// The replies to the queued commands that run on the connection. They are logged.
const LOCAL_REPLY_BYTES_MAX: usize = 4 << 20;

const MULTI: Flags = NO_SCRIPT | LOADING | STALE | FAST | BUSY;

pub(super) const COMMANDS: &[Spec] = &[
    Meta::new("multi", 1, Keys::None, MULTI | NO_QUEUE)
        .summary("Begins a transaction.")
        .import(ImportRule::Multi)
        .run(multi),
    Meta::new("exec", 1, Keys::None, MULTI | NO_QUEUE)
        .summary("Runs the queued commands.")
        .import(ImportRule::Exec)
        .run(exec)
        .role(Role::Exec),
    Meta::new("discard", 1, Keys::None, MULTI | NO_QUEUE)
        .summary("Aborts a transaction.")
        .run(discard),
    Meta::new("watch", -2, Keys::ALL, MULTI | NO_QUEUE)
        .docs("key ...", "Makes the next EXEC abort if any of these keys changes.")
        .key_use(&["RO"])
        .run(watch)
        .role(Role::Watch),
    Meta::new("unwatch", 1, Keys::None, MULTI).summary("Stops watching all keys.").run(unwatch),
];

fn multi(call: &mut Call<'_>) -> CommandResult {
    if call.session.transaction.is_some() {
        return Err(CommandError::NESTED);
    }
    let Watched { span, is_refused, .. } = call.session.watched;
    call.session.transaction.insert(Box::new(Transaction::new(span))).failed = is_refused;
    call.status("OK")
}

fn discard(call: &mut Call<'_>) -> CommandResult {
    if call.session.transaction.take().is_none() {
        return Err(CommandError::DISCARD_ALONE);
    }
    call.session.watched = Watched::default();
    call.status("OK")
}

fn exec(call: &mut Call<'_>) -> CommandResult {
    let open = call.session.transaction.take().ok_or(CommandError::EXEC_ALONE)?;
    let Transaction { span, steps, failed, .. } = *open;
    let watched = std::mem::take(&mut call.session.watched);
    if failed {
        return Err(CommandError::ABORTED);
    }
    let uses_keyspace = steps.iter().any(Queued::uses_keyspace);
    if uses_keyspace {
        call.check_evaluation()?;
        check_slots_known(call)?;
    }
    // No step needs a group.
    let alone = span == Span::None
        && !uses_keyspace
        && steps.iter().all(|step| matches!(step, Queued::Command(..)));
    let (before, steps) = (call.session.database(), encode_steps(call, steps, alone));
    let after = call.session.database();
    if after != before && !(alone && steps.is_ok()) {
        call.session.select(before);
        call.session.postponed_database = steps.is_ok().then_some(after);
    }
    let steps = steps?;
    if alone {
        call.writer().array(steps.len());
        call.out.extend(steps.into_iter().flatten());
        return Ok(Action::Replied);
    }
    let watched = watched.versions.iter().flat_map(|(key, version)| [&key[..], &version[..]]);
    let mut entry = transaction(call.now, watched, steps.iter().map(Vec::as_slice));
    let server = call.server();
    let version = server.command_version(call.view);
    let limit = WorkLimit::new(TRANSACTION_WORK_MAX, version);
    if let Some(limit) = limit.filter(|_| may_work_long(&entry)) {
        entry = metered(&entry, limit.for_entry(&entry, version));
    } else if may_reply_long(Step::Write(&entry)) && server.supports_0_1_1(call.view) {
        entry = checked(entry);
    }
    Ok(Action::Slot(span.slot().unwrap_or(0), Op::Write(entry)))
}

/// Encodes the steps for the log. Connection and server commands run first and are replaced by
/// their replies, before it is known whether a watched key has changed. If the transaction is
/// `alone`, nothing is logged, and the replies are encoded as the client receives them.
fn encode_steps(
    call: &mut Call<'_>,
    queued: Vec<Queued>,
    alone: bool,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let (mut steps, mut bytes) = (Vec::with_capacity(queued.len()), 0);
    for step in queued {
        let is_local = matches!(step, Queued::Command(..));
        let step = match step {
            Queued::Step(step) => step,
            Queued::Names(step) => {
                steps.push(Step::Known(NAMES_MARKER).encode());
                step
            }
            Queued::Command(spec, args) if spec.uses_keyspace(&args.args()) => {
                audit::log(call.session, spec, &args.args());
                Step::Write(&call.evaluated(spec, args.args())).encode()
            }
            Queued::Command(spec, args) if alone => reply(call, spec, args.args()),
            Queued::Command(spec, args) => Step::Known(&reply(call, spec, args.args())).encode(),
        };
        bytes += if is_local { step.len() } else { 0 };
        if bytes > LOCAL_REPLY_BYTES_MAX {
            return Err(CommandError::LONG_LOCAL_REPLIES);
        }
        steps.push(step);
    }
    Ok(steps)
}

/// Executes a command that needs no group, and gives its reply.
fn reply(call: &mut Call<'_>, spec: &'static Spec, args: Args<'_>) -> Vec<u8> {
    let Call { now, micros, view, .. } = *call;
    let mut out = Vec::new();
    let session = &mut *call.session;
    let executed = Call { args, spec, now, micros, view, session, out: &mut out }.invoke();
    if matches!(executed, Ok(Action::Replied | Action::Close)) {
        audit::log(call.session, spec, &args);
    }
    let error = match executed {
        Ok(Action::Replied) => return out,
        Ok(Action::Close) => {
            call.server().disconnect(call.session.id);
            return out;
        }
        Ok(_) => CommandError::NOT_IN_MULTI,
        Err(error) => error,
    };
    Writer::new(&mut out, call.session.version).error_bytes(error.text());
    out
}

fn watch(call: &mut Call<'_>) -> CommandResult {
    if call.session.transaction.is_some() {
        return Err(CommandError::WATCH_INSIDE);
    }
    let bytes = call.args.from(1).map(|key| key.len() + Watched::KEY_OVERHEAD).sum::<usize>();
    if call.session.watched.bytes + bytes > WATCHED_BYTES_MAX {
        call.session.watched.is_refused = true;
        return Err(CommandError::MANY_WATCHED);
    }
    // A version is a hash of the whole value.
    let mut seen = BTreeSet::new();
    let keys = Vec::from_iter(call.args.from(1).filter(|key| seen.insert(*key)));
    let query = match call.server().node_without(WATCH_VERSION, call.view) {
        None => query::watch(call.now, keys.iter().copied()),
        Some(_) => query::versions(call.now, keys.iter().copied()),
    };
    Ok(Action::Watch(keys.into_iter().map(<[u8]>::to_vec).collect(), Op::Read(query)))
}

fn unwatch(call: &mut Call<'_>) -> CommandResult {
    call.session.watched = Watched::default();
    call.status("OK")
}
