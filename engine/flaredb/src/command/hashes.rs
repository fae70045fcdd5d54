//! Hash commands.

use engine::Op;

use super::keys::scan_options;
use super::{Action, Call, CommandError, CommandResult, Transform};
use crate::kv::entry::{HashSet, hash_remove, hash_set};
use crate::kv::number::parse_u64;
use crate::kv::query::{Drawn, FieldAsk, HashPart, hash_many};
use crate::kv::{Query, Write, hash};

fn set_fields(call: &mut Call<'_>, how: HashSet) -> CommandResult {
    if call.args.len() % 2 == 1 {
        return Err(CommandError::arity(call.spec.name));
    }
    call.write_encoded(hash_set(call.now, call.args.at(1), call.args.from(2), how))
}

pub(super) fn hset(call: &mut Call<'_>) -> CommandResult {
    set_fields(call, HashSet::Count)
}

pub(super) fn hmset(call: &mut Call<'_>) -> CommandResult {
    set_fields(call, HashSet::Status)
}

pub(super) fn hsetnx(call: &mut Call<'_>) -> CommandResult {
    set_fields(call, HashSet::Absent)
}

fn ask_field(call: &mut Call<'_>, ask: FieldAsk) -> CommandResult {
    call.read(&Query::HashField { key: call.args.at(1), field: call.args.at(2), ask })
}

pub(super) fn hget(call: &mut Call<'_>) -> CommandResult {
    ask_field(call, FieldAsk::Value)
}

pub(super) fn hexists(call: &mut Call<'_>) -> CommandResult {
    ask_field(call, FieldAsk::Presence)
}

pub(super) fn hstrlen(call: &mut Call<'_>) -> CommandResult {
    ask_field(call, FieldAsk::Length)
}

pub(super) fn hmget(call: &mut Call<'_>) -> CommandResult {
    call.read_encoded(hash_many(call.now, call.args.at(1), call.args.from(2)))
}

fn ask_all(call: &mut Call<'_>, part: HashPart) -> CommandResult {
    call.read(&Query::HashAll { key: call.args.at(1), part })
}

pub(super) fn hgetall(call: &mut Call<'_>) -> CommandResult {
    ask_all(call, HashPart::Both)
}

pub(super) fn hkeys(call: &mut Call<'_>) -> CommandResult {
    ask_all(call, HashPart::Names)
}

pub(super) fn hvals(call: &mut Call<'_>) -> CommandResult {
    ask_all(call, HashPart::Values)
}

pub(super) fn hlen(call: &mut Call<'_>) -> CommandResult {
    call.read(&Query::HashSize(call.args.at(1)))
}

pub(super) fn hdel(call: &mut Call<'_>) -> CommandResult {
    call.write_encoded(hash_remove(call.now, call.args.at(1), call.args.from(2)))
}

pub(super) fn hincrby(call: &mut Call<'_>) -> CommandResult {
    let delta = call.integer(3)?;
    call.write(&Write::HashAdd { key: call.args.at(1), field: call.args.at(2), delta })
}

pub(super) fn hincrbyfloat(call: &mut Call<'_>) -> CommandResult {
    let (key, field, delta) = (call.args.at(1), call.args.at(2), call.args.at(3));
    call.write(&Write::HashAddFloat { key, field, delta })
}

/// HRANDFIELD key [count [WITHVALUES]]; a negative count may give the same field twice.
pub(super) fn hrandfield(call: &mut Call<'_>) -> CommandResult {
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

pub(super) fn hscan(call: &mut Call<'_>) -> CommandResult {
    let from = parse_u64(call.args.at(2)).ok_or(CommandError::BAD_CURSOR)?;
    let options = scan_options(call, 3, false)?;
    let (count, pattern) = (options.count, options.pattern);
    let query = Query::HashScan { key: call.args.at(1), from, count, pattern }.encode(call.now);
    let op = Op::Read(query);
    Ok(if options.names { Action::Transform(op, Transform::Names) } else { Action::Keyed(op) })
}
