//! Hash commands.

use engine::Op;

use super::keys::scan_options;
use super::{Action, Call, CommandError, CommandResult, Spec, Transform};
use crate::kv::entry::{HashSet, hash_remove, hash_set};
use crate::kv::ordered;
use crate::kv::query::{Drawn, FieldAsk, HashPart, hash_many};
use crate::kv::{Query, Write, hash};
use crate::resp::number::parse_u64;
use crate::spec::{DENY_OOM, FAST, ImportRule, Keys, Meta, READ, WRITE, tip};

pub(super) const COMMANDS: &[Spec] = &[
    Meta::new("hset", -4, Keys::FIRST, WRITE | DENY_OOM | FAST)
        .docs("key {field value} ...", "Sets fields of a hash.")
        .key_use(&["RW update"])
        .run(|call| set_fields(call, HashSet::Count)),
    Meta::new("hmset", -4, Keys::FIRST, WRITE | DENY_OOM | FAST)
        .docs("key {field value} ...", "Sets fields of a hash.")
        .key_use(&["RW update"])
        .run(|call| set_fields(call, HashSet::Status)),
    Meta::new("hsetnx", 4, Keys::FIRST, WRITE | DENY_OOM | FAST)
        .docs("key field value", "Sets a field of a hash if it is absent.")
        .key_use(&["RW insert"])
        .run(|call| set_fields(call, HashSet::Absent)),
    Meta::new("hget", 3, Keys::FIRST, READ | FAST)
        .docs("key field", "Returns the value of a hash field.")
        .run(|call| ask_field(call, FieldAsk::Value)),
    Meta::new("hmget", -3, Keys::FIRST, READ | FAST)
        .docs("key field ...", "Returns the values of several hash fields.")
        .run(|call| call.read_encoded(hash_many(call.now, call.args.at(1), call.args.from(2)))),
    Meta::new("hgetall", 2, Keys::FIRST, READ)
        .docs("key", "Returns a hash's field names and values.")
        .tips(&[tip::UNORDERED])
        .run(|call| ask_all(call, HashPart::Both)),
    Meta::new("hkeys", 2, Keys::FIRST, READ)
        .docs("key", "Returns a hash's field names.")
        .tips(&[tip::UNORDERED])
        .run(|call| ask_all(call, HashPart::Names)),
    Meta::new("hvals", 2, Keys::FIRST, READ)
        .docs("key", "Returns a hash's field values.")
        .tips(&[tip::UNORDERED])
        .run(|call| ask_all(call, HashPart::Values)),
    Meta::new("hlen", 2, Keys::FIRST, READ | FAST)
        .docs("key", "Counts the fields of a hash.")
        .key_use(&["RO"])
        .run(|call| call.read(&Query::HashSize(call.args.at(1)))),
    Meta::new("hexists", 3, Keys::FIRST, READ | FAST)
        .docs("key field", "Checks whether a hash field exists.")
        .key_use(&["RO"])
        .run(|call| ask_field(call, FieldAsk::Presence)),
    Meta::new("hstrlen", 3, Keys::FIRST, READ | FAST)
        .docs("key field", "Returns a field value's length in bytes.")
        .key_use(&["RO"])
        .run(|call| ask_field(call, FieldAsk::Length)),
    Meta::new("hdel", -3, Keys::FIRST, WRITE | FAST)
        .docs("key field ...", "Deletes fields from a hash.")
        .key_use(&["RW delete"])
        .import(ImportRule::Delete)
        .run(hdel),
    Meta::new("hincrby", 4, Keys::FIRST, WRITE | DENY_OOM | FAST)
        .docs("key field increment", "Increments an integer hash field.")
        .run(hincrby),
    Meta::new("hincrbyfloat", 4, Keys::FIRST, WRITE | DENY_OOM | FAST)
        .docs("key field float", "Increments a float hash field.")
        .run(hincrbyfloat),
    Meta::new("hrandfield", -2, Keys::FIRST, READ)
        .docs("key [count [WITHVALUES]]", "Returns a random sample of hash fields.")
        .tips(&[tip::VARIES])
        .run(hrandfield),
    Meta::new("hscan", -3, Keys::FIRST, READ)
        .docs(
            "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
            "Iterates over a hash with a cursor.",
        )
        .tips(&[tip::VARIES])
        .run(hscan),
];

fn set_fields(call: &mut Call<'_>, how: HashSet) -> CommandResult {
    if call.args.len() % 2 == 1 {
        return Err(CommandError::arity(call.spec.name));
    }
    let entry = ordered(hash_set(call.now, call.args.at(1), call.args.from(2), how));
    call.write_encoded(entry)
}

fn ask_field(call: &mut Call<'_>, ask: FieldAsk) -> CommandResult {
    call.read(&Query::HashField { key: call.args.at(1), field: call.args.at(2), ask })
}

fn ask_all(call: &mut Call<'_>, part: HashPart) -> CommandResult {
    call.read(&Query::HashAll { key: call.args.at(1), part })
}

fn hdel(call: &mut Call<'_>) -> CommandResult {
    call.write_encoded(hash_remove(call.now, call.args.at(1), call.args.from(2)))
}

fn hincrby(call: &mut Call<'_>) -> CommandResult {
    let delta = call.integer(3)?;
    let write = Write::HashAdd { key: call.args.at(1), field: call.args.at(2), delta };
    call.write_encoded(ordered(write.encode(call.now)))
}

fn hincrbyfloat(call: &mut Call<'_>) -> CommandResult {
    let (key, field, delta) = (call.args.at(1), call.args.at(2), call.args.at(3));
    call.write_encoded(ordered(Write::HashAddFloat { key, field, delta }.encode(call.now)))
}

/// HRANDFIELD key [count [WITHVALUES]]; a negative count may give the same field twice.
fn hrandfield(call: &mut Call<'_>) -> CommandResult {
    let (mut drawn, words) = (Drawn::One, call.args.len());
    if words > 2 {
        let count = call.integer(2)?;
        if count == i64::MIN {
            return Err(CommandError::NOT_A_LONG);
        }
        if words > 4 || words == 4 && !call.is(3, "withvalues") {
            return Err(CommandError::SYNTAX);
        }
        let most = if words == 4 { i64::MAX / 2 } else { i64::MAX };
        if count.unsigned_abs() > most.unsigned_abs() {
            return Err(CommandError::OUT_OF_RANGE);
        }
        let size = count.unsigned_abs();
        drawn = if count < 0 { Drawn::Any(size) } else { Drawn::Different(size) };
    }
    let seed = hash(call.micros, &call.session.id.to_le_bytes());
    call.read(&Query::HashRandom { key: call.args.at(1), drawn, values: words == 4, seed })
}

fn hscan(call: &mut Call<'_>) -> CommandResult {
    let from = parse_u64(call.args.at(2)).ok_or(CommandError::BAD_CURSOR)?;
    let options = scan_options(call, 3, false)?;
    let (count, pattern) = (options.count, options.pattern);
    let query = Query::HashScan { key: call.args.at(1), from, count, pattern }.encode(call.now);
    let op = Op::Read(query);
    Ok(if options.names { Action::Transform(op, Transform::Names) } else { Action::Keyed(op) })
}
