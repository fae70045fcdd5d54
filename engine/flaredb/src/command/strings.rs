//! String commands.

use super::{Call, CommandError, CommandResult, Spec};
use crate::kv::entry::{Life, Presence, SetAnswer, delete, set_many};
use crate::kv::query::many;
use crate::kv::{Query, Write};
use crate::resp::Args;
use crate::spec::{DENY_OOM, FAST, ImportRule, Keys, Meta, READ, RETURNS, WRITE, tip};

pub(super) const COMMANDS: &[Spec] = &[
    Meta::new("get", 2, Keys::FIRST, READ | FAST)
        .docs("key", "Returns the string stored at a key.")
        .run(|call| call.read(&Query::Get(call.args.at(1)))),
    Meta::new("set", -3, Keys::FIRST, WRITE | DENY_OOM | RETURNS)
        .docs(
            "key value [NX | XX | IFEQ comparison] [GET] [EX seconds | PX milliseconds | EXAT \
             unix-time | PXAT unix-time | KEEPTTL]",
            "Stores a string, with an optional condition and expiry.",
        )
        .key_use(&["RW access update variable_flags"])
        .import(ImportRule::Options { from: 3, field_words: 0 })
        .run(set)
        .key_use_by(set_key_use),
    Meta::new("setnx", 3, Keys::FIRST, WRITE | DENY_OOM | FAST)
        .docs("key value", "Sets a key if it does not exist.")
        .key_use(&["OW insert"])
        .run(|call| set_last(call, Life::Forever, Presence::Absent, SetAnswer::Flag)),
    Meta::new("setex", 4, Keys::FIRST, WRITE | DENY_OOM)
        .docs("key seconds value", "Sets a key with a TTL in seconds.")
        .key_use(&["OW update"])
        .import(ImportRule::SetWithExpiry("ex"))
        .run(|call| set_for(call, 1000)),
    Meta::new("psetex", 4, Keys::FIRST, WRITE | DENY_OOM)
        .docs("key milliseconds value", "Sets a key with a TTL in milliseconds.")
        .key_use(&["OW update"])
        .import(ImportRule::SetWithExpiry("px"))
        .run(|call| set_for(call, 1)),
    Meta::new("getset", 3, Keys::FIRST, WRITE | DENY_OOM | FAST | RETURNS)
        .docs("key value", "Sets a key and returns its previous value.")
        .run(|call| set_last(call, Life::Forever, Presence::Any, SetAnswer::Old)),
    Meta::new("getdel", 2, Keys::FIRST, WRITE | FAST | RETURNS)
        .docs("key", "Deletes a key and returns its value.")
        .key_use(&["RW access delete"])
        .run(|call| call.write(&Write::Take(call.args.at(1)))),
    Meta::new("getex", -2, Keys::FIRST, WRITE | FAST | RETURNS)
        .docs(
            "key [EX seconds | PX milliseconds | EXAT unix-time | PXAT unix-time | PERSIST]",
            "Returns a key's value and optionally changes its expiry.",
        )
        .import(ImportRule::Options { from: 2, field_words: 0 })
        .run(getex),
    Meta::new("delex", -2, Keys::FIRST, WRITE | FAST)
        .docs("key [IFEQ comparison | IFNE comparison]", "Deletes a key conditionally.")
        .key_use(&["RW delete variable_flags"])
        .run(delex)
        .key_use_by(delex_key_use),
    Meta::new("delifeq", 3, Keys::FIRST, WRITE | FAST)
        .docs("key comparison", "Deletes a key if its value matches.")
        .key_use(&["RM delete"])
        .run(|call| delete_if(call, 2, true)),
    Meta::new("append", 3, Keys::FIRST, WRITE | DENY_OOM | FAST)
        .docs("key value", "Appends bytes to a string.")
        .key_use(&["RW insert"])
        .run(append),
    Meta::new("strlen", 2, Keys::FIRST, READ | FAST)
        .docs("key", "Returns a string's length in bytes.")
        .key_use(&["RO"])
        .run(|call| call.read(&Query::Length(call.args.at(1)))),
    Meta::new("getrange", 4, Keys::FIRST, READ)
        .docs("key start end", "Returns a byte range of a string.")
        .run(getrange),
    Meta::new("substr", 4, Keys::FIRST, READ)
        .docs("key start end", "Returns a byte range of a string.")
        .run(getrange),
    Meta::new("setrange", 4, Keys::FIRST, WRITE | DENY_OOM)
        .docs("key offset value", "Overwrites a byte range of a string.")
        .key_use(&["RW update"])
        .run(setrange),
    Meta::new("incr", 2, Keys::FIRST, WRITE | DENY_OOM | FAST)
        .docs("key", "Increments an integer by one.")
        .run(|call| add(call, 1)),
    Meta::new("decr", 2, Keys::FIRST, WRITE | DENY_OOM | FAST)
        .docs("key", "Decrements an integer by one.")
        .run(|call| add(call, -1)),
    Meta::new("incrby", 3, Keys::FIRST, WRITE | DENY_OOM | FAST)
        .docs("key increment", "Adds an amount to an integer.")
        .run(|call| add(call, call.integer(2)?)),
    Meta::new("decrby", 3, Keys::FIRST, WRITE | DENY_OOM | FAST)
        .docs("key decrement", "Subtracts from an integer.")
        .run(decrby),
    Meta::new("incrbyfloat", 3, Keys::FIRST, WRITE | DENY_OOM | FAST)
        .docs("key float", "Increments a float.")
        .run(|call| call.write(&Write::AddFloat { key: call.args.at(1), delta: call.args.at(2) })),
    Meta::new("mget", -2, Keys::ALL, READ | FAST)
        .docs("key ...", "Returns the values of keys.")
        .tips(&[tip::BY_SLOT])
        .run(|call| call.read_encoded(many(call.now, call.args.from(1)))),
    Meta::new("mset", -3, Keys::Pairs, WRITE | DENY_OOM)
        .docs("{key value} ...", "Sets keys atomically.")
        .key_use(&["OW update"])
        .tips(&[tip::BY_SLOT, tip::ALL_SUCCEEDED])
        .run(|call| set_pairs(call, false)),
    Meta::new("msetnx", -3, Keys::Pairs, WRITE | DENY_OOM)
        .docs("{key value} ...", "Sets keys if none of them exists.")
        .key_use(&["OW insert"])
        .run(|call| set_pairs(call, true)),
];

fn getrange(call: &mut Call<'_>) -> CommandResult {
    let (start, end) = (call.integer(2)?, call.integer(3)?);
    call.read(&Query::Range { key: call.args.at(1), start, end })
}

/// The options of SET and GETEX.
#[derive(Clone, Copy)]
struct Options<'c> {
    life: Option<Life>,
    /// The option that gives a time, and where its argument is.
    timing: Option<(ExpiryUnit, usize)>,
    presence: Presence<'c>,
    old: bool,
}

/// Reads options from argument `from` on; `SET` has more of them than `GETEX`.
fn options<'c>(call: &Call<'c>, from: usize, is_set: bool) -> Result<Options<'c>, CommandError> {
    let mut options = Options { life: None, timing: None, presence: Presence::Any, old: false };
    let mut number = from;
    while number < call.args.len() {
        let word = call.args.at(number);
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        let unset = options.timing.is_none();
        let has_next = number + 1 < call.args.len();
        let presence = options.presence;
        if is_set && is("nx") && matches!(presence, Presence::Any | Presence::Absent) {
            options.presence = Presence::Absent;
        } else if is_set && is("xx") && matches!(presence, Presence::Any | Presence::Present) {
            options.presence = Presence::Present;
        } else if is_set && is("ifeq") && presence == Presence::Any && has_next {
            options.presence = Presence::Equal(call.args.at(number + 1));
            number += 1;
        } else if is_set && is("get") {
            options.old = true;
        } else if is_set && is("keepttl") && unset {
            options.life = Some(Life::Keep);
        } else if !is_set && is("persist") && unset {
            options.life = Some(Life::Forever);
        } else if let (Some(kind), true) = (ExpiryUnit::of(word), has_next) {
            // An option may be repeated, and the last occurrence wins.
            let other = options.timing.is_some_and(|(before, _)| before != kind);
            if other || options.life.is_some() {
                return Err(CommandError::SYNTAX);
            }
            // Read only when all options are known to be well-formed, as Redis does.
            options.timing = Some((kind, number + 1));
            number += 1;
        } else {
            return Err(CommandError::SYNTAX);
        }
        number += 1;
    }
    if let Some((timing, argument)) = options.timing {
        options.life = Some(timing.life(call, argument)?);
    }
    Ok(options)
}

/// The unit of an expiry argument, and whether it is absolute.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct ExpiryUnit {
    /// Milliseconds per unit.
    pub(super) unit: i64,
    /// Whether the value is a Unix time. Otherwise it is relative to now.
    pub(super) absolute: bool,
}

impl ExpiryUnit {
    /// Returns the unit that an option such as `EX` selects.
    pub(super) fn of(word: &[u8]) -> Option<Self> {
        let all = [("ex", 1000, false), ("px", 1, false), ("exat", 1000, true), ("pxat", 1, true)];
        let found = all.into_iter().find(|(name, ..)| word.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, unit, absolute)| Self { unit, absolute })
    }

    /// Parses an argument as a key's expiry, which must be positive and must not overflow.
    fn life(self, call: &Call<'_>, number: usize) -> Result<Life, CommandError> {
        let bad = || CommandError::bad_expire(call.spec.name);
        let millis = call.integer(number)?.checked_mul(self.unit).ok_or_else(bad)?;
        if millis <= 0 {
            return Err(bad());
        }
        if self.absolute {
            return Ok(Life::At(millis));
        }
        millis.checked_add_unsigned(call.now).ok_or_else(bad)?;
        Ok(Life::In(millis))
    }
}

fn set(call: &mut Call<'_>) -> CommandResult {
    let (key, value) = (call.args.at(1), call.args.at(2));
    let (mut life, mut presence, mut answer) = (Life::Forever, Presence::Any, SetAnswer::Status);
    if call.args.len() > 3 {
        let options = options(call, 3, true)?;
        life = options.life.unwrap_or(Life::Forever);
        presence = options.presence;
        answer = if options.old { SetAnswer::Old } else { SetAnswer::Status };
    }
    call.write(&Write::Set { key, value, life, presence, answer })
}

/// Sets the key to the last argument.
fn set_last(
    call: &Call<'_>,
    life: Life,
    presence: Presence<'_>,
    answer: SetAnswer,
) -> CommandResult {
    let (key, value) = (call.args.at(1), call.args.at(call.args.len() - 1));
    call.write(&Write::Set { key, value, life, presence, answer })
}

fn set_for(call: &mut Call<'_>, unit: i64) -> CommandResult {
    let life = ExpiryUnit { unit, absolute: false }.life(call, 2)?;
    set_last(call, life, Presence::Any, SetAnswer::Status)
}

fn delex(call: &mut Call<'_>) -> CommandResult {
    match call.args.len() {
        2 => call.write_encoded(delete(call.now, call.args.from(1))),
        4 if call.is(2, "ifeq") || call.is(2, "ifne") => delete_if(call, 3, call.is(2, "ifeq")),
        4 => Err(CommandError::BAD_CONDITION),
        _ => Err(CommandError::arity(call.spec.name)),
    }
}

fn delete_if(call: &Call<'_>, value_at: usize, equal: bool) -> CommandResult {
    call.write(&Write::DeleteIf { key: call.args.at(1), value: call.args.at(value_at), equal })
}

fn getex(call: &mut Call<'_>) -> CommandResult {
    let key = call.args.at(1);
    match options(call, 2, false)?.life {
        None => call.read(&Query::Get(key)),
        Some(life) => call.write(&Write::GetExpire { key, life }),
    }
}

fn append(call: &mut Call<'_>) -> CommandResult {
    let bytes_max = call.server().string_bytes_max();
    call.write(&Write::Append { key: call.args.at(1), tail: call.args.at(2), bytes_max })
}

fn setrange(call: &mut Call<'_>) -> CommandResult {
    let offset = u64::try_from(call.integer(2)?).map_err(|_| CommandError::BAD_OFFSET)?;
    let (key, part) = (call.args.at(1), call.args.at(3));
    let bytes_max = call.server().string_bytes_max();
    call.write(&Write::SetRange { key, offset, part, bytes_max })
}

fn add(call: &Call<'_>, delta: i64) -> CommandResult {
    call.write(&Write::Add { key: call.args.at(1), delta })
}

fn decrby(call: &mut Call<'_>) -> CommandResult {
    let delta = call.integer(2)?.checked_neg().ok_or(CommandError::DECREMENT)?;
    add(call, delta)
}

fn set_pairs(call: &mut Call<'_>, only_if_none: bool) -> CommandResult {
    if call.args.len().is_multiple_of(2) {
        return Err(CommandError::arity(call.spec.name));
    }
    call.write_encoded(set_many(call.now, call.args.from(1), only_if_none))
}

fn set_key_use(args: &Args<'_>) -> &'static str {
    let has = |word: &[u8]| args.from(3).any(|arg| arg.eq_ignore_ascii_case(word));
    match (has(b"get"), has(b"ifeq")) {
        (true, _) => "RW access update",
        (false, true) => "RW update",
        (false, false) => "OW update",
    }
}

fn delex_key_use(args: &Args<'_>) -> &'static str {
    if args.len() > 2 { "RW delete" } else { "RM delete" }
}
