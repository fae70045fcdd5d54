//! MULTI, EXEC, DISCARD, WATCH and UNWATCH. A transaction is submitted as one write.

use std::collections::BTreeSet;

use engine::Op;

use super::after_commit::AfterCommit;
use super::keys::check_slots_known;
use super::{Action, Call, CommandError, CommandResult, Role, Spec, audit};
use crate::command::session::{Queued, Transaction, Watched};
use crate::kv::checked::{checked, may_reply_long};
use crate::kv::entry::{Step, transaction};
use crate::kv::work::{TRANSACTION_WORK_MAX, WorkLimit, may_work_long, metered};
use crate::kv::{NAMES_MARKER, query};
use crate::resp::{Args, Version, Writer};
use crate::spec::{BUSY, FAST, Flags, ImportRule, Keys, LOADING, Meta, NO_QUEUE, NO_SCRIPT, STALE};

/// The maximum total size of the watched keys, which are stored in the transaction's log entry.
const WATCHED_BYTES_MAX: usize = 2 << 20;
/// The replies to the queued commands that run on the connection. They are logged.
const LOCAL_REPLY_BYTES_MAX: usize = 4 << 20;
/// The logged reply to a command that runs after the commit.
const PLACEHOLDER: &[u8] = b"+QUEUED\r\n";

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
    let is_local = open.is_local();
    let Transaction { span, steps, failed, .. } = *open;
    let watched = std::mem::take(&mut call.session.watched);
    if failed {
        return Err(CommandError::ABORTED);
    }
    if is_local {
        return run_locally(call, steps);
    }
    if steps.iter().any(Queued::uses_keyspace) {
        check_slots_known(call)?;
    }
    let (before, mut after_commit) = (call.session.database(), AfterCommit::default());
    let steps = encode_steps(call, steps, &mut after_commit);
    after_commit.database = Some(call.session.database()).filter(|after| *after != before);
    call.session.select(before);
    let steps = steps?;
    call.session.after_commit = (!after_commit.is_empty()).then(|| Box::new(after_commit));
    let watched = watched.versions.iter().flat_map(|(key, version)| [&key[..], &version[..]]);
    let mut entry = transaction(call.now, watched, steps.iter().map(Vec::as_slice));
    if may_work_long(&entry) {
        entry = metered(&entry, WorkLimit::new(TRANSACTION_WORK_MAX).for_entry(&entry));
    } else if may_reply_long(Step::Write(&entry)) {
        entry = checked(entry);
    }
    Ok(Action::Slot(span.slot().unwrap_or(0), Op::Write(entry)))
}

/// Runs a transaction that needs no group. Nothing is logged. Replies that are too long fail it as
/// a whole only if none of its commands has an effect.
fn run_locally(call: &mut Call<'_>, queued: Vec<Queued>) -> CommandResult {
    let has_effect =
        queued.iter().any(|step| matches!(step, Queued::Command(it, _) if it.has_local_effect()));
    let (database, start) = (call.session.database(), call.out.len());
    call.writer().array(queued.len());
    let mut limit = LocalReplies::default();
    for step in queued {
        let Queued::Command(spec, args) = step else { continue };
        let resp = reply(call, spec, args.args());
        if !has_effect && !limit.has_room_for(&resp) {
            call.out.truncate(start);
            call.session.select(database);
            return Err(CommandError::LONG_LOCAL_REPLIES);
        }
        call.out.extend(limit.fit(resp, call.session.version));
    }
    Ok(Action::Replied)
}

/// Encodes the steps for the log. Connection and server commands without an effect run now, and
/// are replaced by their replies. The others are added to `after_commit`.
fn encode_steps(
    call: &mut Call<'_>,
    queued: Vec<Queued>,
    after_commit: &mut AfterCommit,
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
            Queued::Command(spec, args) if spec.has_local_effect() => {
                after_commit.commands.push((steps.len(), spec, args));
                Step::Known(PLACEHOLDER).encode()
            }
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

/// The size of the replies to the commands of a transaction that can no longer abort.
#[derive(Default)]
pub(super) struct LocalReplies(usize);

impl LocalReplies {
    fn has_room_for(&self, resp: &[u8]) -> bool {
        self.0 + resp.len() <= LOCAL_REPLY_BYTES_MAX
    }

    /// Returns `resp`, or an error in its place if it would exceed the limit.
    pub(super) fn fit(&mut self, mut resp: Vec<u8>, version: Version) -> Vec<u8> {
        if !self.has_room_for(&resp) {
            resp = Vec::new();
            Writer::new(&mut resp, version).error_bytes(CommandError::LOCAL_REPLY_DROPPED.text());
        }
        self.0 += resp.len();
        resp
    }
}

/// Executes a command that needs no group, and gives its reply.
pub(super) fn reply(call: &mut Call<'_>, spec: &'static Spec, args: Args<'_>) -> Vec<u8> {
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
    let query = query::watch(call.now, keys.iter().copied());
    Ok(Action::Watch(keys.into_iter().map(<[u8]>::to_vec).collect(), Op::Read(query)))
}

fn unwatch(call: &mut Call<'_>) -> CommandResult {
    call.session.watched = Watched::default();
    call.status("OK")
}
