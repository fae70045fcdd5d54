//! DUMP and RESTORE: single values in the Redis serialization format.

use bytes::Bytes;
use engine::Op;

use super::sizes::is_readable_entry;
use super::{Action, Call, CommandError, CommandResult, FIELD_DEADLINE_MAX, Spec, Transform};
use crate::command::session::Transaction;
use crate::kv::entry::{
    ExpireIf, FieldAnswer, HashSet, Life, Presence, SetAnswer, Step, delete, hash_expire, hash_set,
    transaction,
};
use crate::kv::ordered;
use crate::kv::types::{CommandId, Operation};
use crate::kv::{ABSENT, Query, Write};
use crate::rdb::{Object, parse_object};
use crate::resp::Limits;
use crate::spec::{DANGEROUS, DENY_OOM, ImportRule, Keys, Meta, READ, WRITE, tip};

pub(super) const COMMANDS: &[Spec] = &[
    Meta::new("dump", 2, Keys::FIRST, READ)
        .docs("key", "Serializes a value in the Redis format.")
        .tips(&[tip::VARIES])
        .run(|call| call.read(&Query::Dump(call.args.at(1)))),
    Meta::new("restore", -4, Keys::FIRST, WRITE | DENY_OOM | DANGEROUS)
        .docs(
            "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
            "Creates a key from a DUMP payload.",
        )
        .key_use(&["OW update"])
        .import(ImportRule::Restore)
        .run(restore),
];

/// RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]: key accesses are
/// not tracked, so the last two options are only validated.
fn restore(call: &mut Call<'_>) -> CommandResult {
    let (mut replace, mut absolute, mut place) = (false, false, 4);
    while place < call.args.len() {
        if call.is(place, "replace") {
            replace = true;
        } else if call.is(place, "absttl") {
            absolute = true;
        } else if call.is(place, "idletime") && place + 1 < call.args.len() {
            place += 1;
            if call.integer(place)? < 0 {
                return Err(CommandError::BAD_IDLE_TIME);
            }
        } else if call.is(place, "freq") && place + 1 < call.args.len() {
            place += 1;
            if !(0..=255).contains(&call.integer(place)?) {
                return Err(CommandError::BAD_FREQUENCY);
            }
        } else {
            return Err(CommandError::SYNTAX);
        }
        place += 1;
    }
    let life = match call.integer(2)? {
        0 => Life::Forever,
        ..0 => return Err(CommandError::BAD_TTL),
        ms if absolute => Life::At(ms),
        ms => Life::In(ms),
    };
    let (key, now) = (call.args.at(1), call.now);
    let mut steps = vec![delete(now, [key].into_iter())];
    let value = parse_object(call.args.at(3)).filter(|value| !value.is_empty());
    let value = value.ok_or(CommandError::BAD_PAYLOAD)?;
    if value.longest() > call.server().settings().value_bytes_max {
        return Err(CommandError::LONG_VALUE);
    }
    match value {
        Object::String(value) => {
            let (presence, answer) = (Presence::Any, SetAnswer::Status);
            let value = &value[..];
            steps
                .push(Write::Set { key, value, life: Life::Forever, presence, answer }.encode(now));
        }
        Object::Hash(fields) => {
            if fields.iter().any(|field| field.deadline > Some(FIELD_DEADLINE_MAX)) {
                return Err(CommandError::bad_expire(call.spec.name));
            }
            // Each deadline becomes a step that repeats the key, so check the size before
            // allocating.
            let expiring = fields.iter().filter(|field| field.deadline.is_some()).count();
            if expiring * key.len() > Transaction::BYTES_MAX
                || 2 * fields.len() > Transaction::ARGUMENTS_MAX
            {
                return Err(CommandError::LONG_RESTORE);
            }
            let pairs = fields.iter().flat_map(|field| [&field.name[..], &field.value]);
            steps.push(ordered(hash_set(now, key, pairs, HashSet::Status)));
            for field in &fields {
                let Some(at) = field.deadline else { continue };
                let (at, name) = (Life::At(at as i64), [&field.name[..]].into_iter());
                let when = ExpireIf::default();
                steps.push(hash_expire(now, key, name, at, when, FieldAnswer::Fate));
            }
        }
        Object::Other(kind) => return Err(CommandError::other_type(kind)),
        collection => {
            add_collection(&mut steps, key, &collection, now, call.server().limits())?;
        }
    }
    if life != Life::Forever {
        steps.push(Write::Expire { key, life, when: ExpireIf::default() }.encode(now));
    }
    let steps: Vec<Vec<u8>> = steps.iter().map(|step| Step::Write(step).encode()).collect();
    if steps.iter().map(Vec::len).sum::<usize>() > Transaction::BYTES_MAX {
        return Err(CommandError::LONG_RESTORE);
    }
    let absent = [key, &ABSENT];
    let watched = if replace { &absent[..0] } else { &absent };
    let entry = transaction(now, watched.iter().copied(), steps.iter().map(Vec::as_slice));
    Ok(Action::Transform(Op::Write(entry), Transform::Restored))
}

/// Appends the steps that create a list, set, sorted set or stream.
fn add_collection(
    steps: &mut Vec<Bytes>,
    key: &[u8],
    collection: &Object,
    now: u64,
    limits: &Limits,
) -> Result<(), CommandError> {
    if let Object::Stream(stream) = collection {
        stream.omitted().map_or(Ok(()), |state| Err(CommandError::stream_state(state)))?;
    }
    let (mut bytes, mut arguments) = (0, 0);
    collection.for_each_command(key, |name, args| {
        // A restore from a backup sends a stream entry as one XADD.
        if !limits.allows_command(args)
            || name == "xadd" && !is_readable_entry(args.iter().copied())
        {
            return Err(CommandError::LONG_STREAM_ENTRY);
        }
        let id = CommandId::named(name).unwrap_or_else(|| unreachable!("{name} is a command"));
        let step = Operation::encode(id, false, || 0, now, args.iter().copied());
        (bytes, arguments) = (bytes + step.len(), arguments + args.len());
        steps.push(step);
        let fits = bytes <= Transaction::BYTES_MAX && arguments <= Transaction::ARGUMENTS_MAX;
        if fits { Ok(()) } else { Err(CommandError::LONG_RESTORE) }
    })
}
