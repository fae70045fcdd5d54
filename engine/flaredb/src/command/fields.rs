//! Hash field TTL commands: HEXPIRE, HTTL, HGETEX, HSETEX and their variants.

use std::ops::Range;

use super::strings::ExpiryUnit;
use super::{Call, CommandError, CommandResult, Spec};
use crate::kv::entry::{ExpireIf, FieldAnswer, Life, hash_expire, hash_set_for};
use crate::kv::ordered;
use crate::kv::query::{LifeUnit, hash_lives, hash_many};
use crate::resp::number::parse_i64;
use crate::spec::{DENY_OOM, FAST, ImportRule, Keys, Meta, READ, RETURNS, WRITE, tip};

/// The latest Unix time in ms at which a field may expire, as in Redis.
pub(crate) const FIELD_DEADLINE_MAX: u64 = (1 << 46) - 1;

pub(super) const COMMANDS: &[Spec] = &[
    Meta::new("hexpire", -6, Keys::FIRST, WRITE | FAST)
        .docs(
            "key seconds [NX | XX | GT | LT] FIELDS numfields field ...",
            "Sets hash field TTLs in seconds.",
        )
        .key_use(&["RW update"])
        .import(ImportRule::ExpireFields("ex"))
        .run(|call| expire(call, 1000, false)),
    Meta::new("hpexpire", -6, Keys::FIRST, WRITE | FAST)
        .docs(
            "key milliseconds [NX | XX | GT | LT] FIELDS numfields field ...",
            "Sets hash field TTLs in milliseconds.",
        )
        .key_use(&["RW update"])
        .import(ImportRule::ExpireFields("px"))
        .run(|call| expire(call, 1, false)),
    Meta::new("hexpireat", -6, Keys::FIRST, WRITE | FAST)
        .docs(
            "key unix-time [NX | XX | GT | LT] FIELDS numfields field ...",
            "Sets field expiry in Unix seconds.",
        )
        .key_use(&["RW update"])
        .import(ImportRule::ExpireFields("exat"))
        .run(|call| expire(call, 1000, true)),
    Meta::new("hpexpireat", -6, Keys::FIRST, WRITE | FAST)
        .docs(
            "key unix-time [NX | XX | GT | LT] FIELDS numfields field ...",
            "Sets field expiry in Unix milliseconds.",
        )
        .key_use(&["RW update"])
        .import(ImportRule::ExpireFields("pxat"))
        .run(|call| expire(call, 1, true)),
    Meta::new("hpersist", -5, Keys::FIRST, WRITE | FAST)
        .docs("key FIELDS numfields field ...", "Removes the expiry of hash fields.")
        .key_use(&["RW update"])
        .run(hpersist),
    Meta::new("httl", -5, Keys::FIRST, READ | FAST)
        .docs("key FIELDS numfields field ...", "Returns hash field TTLs in seconds.")
        .tips(&[tip::VARIES])
        .run(|call| lives(call, false, false)),
    Meta::new("hpttl", -5, Keys::FIRST, READ | FAST)
        .docs("key FIELDS numfields field ...", "Returns hash field TTLs in milliseconds.")
        .tips(&[tip::VARIES])
        .run(|call| lives(call, true, false)),
    Meta::new("hexpiretime", -5, Keys::FIRST, READ | FAST)
        .docs("key FIELDS numfields field ...", "Returns field expiry in Unix seconds.")
        .run(|call| lives(call, false, true)),
    Meta::new("hpexpiretime", -5, Keys::FIRST, READ | FAST)
        .docs("key FIELDS numfields field ...", "Returns field expiry in Unix milliseconds.")
        .run(|call| lives(call, true, true)),
    Meta::new("hgetdel", -5, Keys::FIRST, WRITE | FAST | RETURNS)
        .docs("key FIELDS numfields field ...", "Returns and deletes hash fields.")
        .key_use(&["RW access delete"])
        .run(hgetdel),
    Meta::new("hgetex", -5, Keys::FIRST, WRITE | FAST | RETURNS)
        .docs(
            "key [EX seconds | PX milliseconds | EXAT unix-time | PXAT unix-time | PERSIST] \
             FIELDS numfields field ...",
            "Returns hash fields and sets their expiry.",
        )
        .import(ImportRule::Options { from: 2, field_words: 1 })
        .run(hgetex),
    Meta::new("hsetex", -6, Keys::FIRST, WRITE | DENY_OOM | FAST)
        .docs(
            "key [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time | PXAT unix-time | \
             KEEPTTL] FIELDS numfields {field value} ...",
            "Sets hash fields with an optional expiry.",
        )
        .key_use(&["RW update"])
        .import(ImportRule::Options { from: 2, field_words: 2 })
        .run(hsetex),
];

/// The command whose options are being parsed.
#[derive(Clone, Copy, PartialEq)]
enum FieldCommand {
    /// HEXPIRE and its variants.
    Expire,
    /// HGETEX.
    Get,
    /// HSETEX.
    Set,
}

impl FieldCommand {
    /// The number of arguments per field.
    const fn width(self) -> usize {
        if matches!(self, Self::Set) { 2 } else { 1 }
    }

    const fn bad_number(self) -> CommandError {
        if matches!(self, Self::Expire) {
            CommandError::NO_FIELD_COUNT
        } else {
            CommandError::FIELD_COUNT
        }
    }

    const fn two_lives(self) -> CommandError {
        if matches!(self, Self::Set) {
            CommandError::SETEX_TTL_CONFLICT
        } else {
            CommandError::GETEX_TTL_CONFLICT
        }
    }
}

#[derive(Default)]
struct Options {
    when: ExpireIf,
    present: Option<bool>,
    life: Option<Life>,
    /// Where the fields are among the arguments.
    fields: Range<usize>,
}

/// Reads the options from an argument on, in whatever order they come.
fn options(call: &Call<'_>, from: usize, of: FieldCommand) -> Result<Options, CommandError> {
    let (mut options, mut number) = (Options::default(), from);
    while number < call.args.len() {
        let word = call.args.at(number);
        let condition = ExpireIf::of(word).filter(|_| of == FieldCommand::Expire);
        let timing = ExpiryUnit::of(word).filter(|_| of != FieldCommand::Expire);
        let lives = match of {
            FieldCommand::Expire => None,
            FieldCommand::Get => call.is(number, "persist").then_some(Life::Forever),
            FieldCommand::Set => call.is(number, "keepttl").then_some(Life::Keep),
        };
        let present = match of {
            FieldCommand::Set if call.is(number, "fnx") => Some(false),
            FieldCommand::Set if call.is(number, "fxx") => Some(true),
            _ => None,
        };
        if call.is(number, "fields") {
            let fields = fields(call, number, of)?;
            if !options.fields.is_empty() {
                return Err(CommandError::FIELDS_AGAIN);
            }
            number = fields.end;
            options.fields = fields;
            continue;
        } else if let Some(when) = condition {
            if options.when != ExpireIf::default() {
                return Err(CommandError::CONDITIONS);
            }
            options.when = when;
        } else if present.is_some() {
            if options.present.is_some() {
                return Err(CommandError::FNX_FXX);
            }
            options.present = present;
        } else if timing.is_some() || lives.is_some() {
            if options.life.is_some() {
                return Err(of.two_lives());
            }
            options.life = lives;
            if let Some(timing) = timing {
                number += 1;
                if number == call.args.len() {
                    return Err(CommandError::NO_EXPIRE_TIME);
                }
                options.life = Some(life(call, number, timing)?);
            }
        } else {
            return Err(CommandError::unknown_argument(word));
        }
        number += 1;
    }
    if options.fields.is_empty() { Err(CommandError::NO_FIELDS) } else { Ok(options) }
}

/// Parses the field count after the argument at `word`, and returns the positions of the fields.
fn fields(call: &Call<'_>, word: usize, of: FieldCommand) -> Result<Range<usize>, CommandError> {
    let first = word + 2;
    if first >= call.args.len() {
        return Err(CommandError::FEW_FIELDS);
    }
    let count = parse_i64(call.args.at(word + 1)).and_then(|count| i32::try_from(count).ok());
    let count = count.filter(|count| *count > 0).ok_or(of.bad_number())?;
    let end = first + count.unsigned_abs() as usize * of.width();
    if end > call.args.len() { Err(CommandError::ARGUMENTS) } else { Ok(first..end) }
}

/// Parses an argument as an expiry time.
fn life(call: &Call<'_>, number: usize, timing: ExpiryUnit) -> Result<Life, CommandError> {
    let given = u64::try_from(call.integer(number)?).map_err(|_| CommandError::NEGATIVE_EXPIRE)?;
    let from = if timing.absolute { 0 } else { call.now };
    let millis = given.checked_mul(timing.unit.unsigned_abs());
    let fits = |millis: &u64| millis.checked_add(from).is_some_and(|at| at <= FIELD_DEADLINE_MAX);
    let millis = millis.filter(fits).ok_or_else(|| CommandError::bad_expire(call.spec.name))?;
    Ok(if timing.absolute { Life::At(millis as i64) } else { Life::In(millis as i64) })
}

/// Builds the write that sets the expiry of the fields at these argument positions.
fn put(
    call: &Call<'_>,
    fields: Range<usize>,
    life: Life,
    when: ExpireIf,
    tell: FieldAnswer,
) -> CommandResult {
    let (key, names) = (call.args.at(1), call.args.from(fields.start).take(fields.len()));
    call.write_encoded(hash_expire(call.now, key, names, life, when, tell))
}

/// HEXPIRE key seconds [NX | XX | GT | LT] FIELDS count field ...
fn expire(call: &mut Call<'_>, unit: i64, absolute: bool) -> CommandResult {
    let life = life(call, 2, ExpiryUnit { unit, absolute })?;
    let Options { when, fields, .. } = options(call, 3, FieldCommand::Expire)?;
    put(call, fields, life, when, FieldAnswer::Fate)
}

/// FIELDS count field ..., and nothing else.
fn only_fields(call: &Call<'_>) -> Result<Range<usize>, CommandError> {
    if !call.is(2, "fields") {
        return Err(CommandError::FIELDS_MISPLACED);
    }
    let count = parse_i64(call.args.at(3)).filter(|count| *count > 0);
    let fields = 4..call.args.len();
    match count.ok_or(CommandError::FIELDS_POSITIVE)?.unsigned_abs() == fields.len() as u64 {
        true => Ok(fields),
        false => Err(CommandError::FIELDS_MISCOUNTED),
    }
}

fn hpersist(call: &mut Call<'_>) -> CommandResult {
    let fields = only_fields(call)?;
    put(call, fields, Life::Forever, ExpireIf::default(), FieldAnswer::Fate)
}

/// Deletes the fields by making them expire immediately.
fn hgetdel(call: &mut Call<'_>) -> CommandResult {
    let fields = only_fields(call)?;
    put(call, fields, Life::At(0), ExpireIf::default(), FieldAnswer::Value)
}

fn lives(call: &mut Call<'_>, millis: bool, absolute: bool) -> CommandResult {
    let fields = only_fields(call)?;
    let (unit, names) = (LifeUnit { millis, absolute }, call.args.from(fields.start));
    call.read_encoded(hash_lives(call.now, call.args.at(1), unit, names))
}

/// HGETEX key [EX seconds | ... | PERSIST] FIELDS count field ...
fn hgetex(call: &mut Call<'_>) -> CommandResult {
    let Options { life, fields, .. } = options(call, 2, FieldCommand::Get)?;
    match life {
        Some(life) => put(call, fields, life, ExpireIf::default(), FieldAnswer::Value),
        None => {
            let names = call.args.from(fields.start).take(fields.len());
            call.read_encoded(hash_many(call.now, call.args.at(1), names))
        }
    }
}

/// HSETEX key [FNX | FXX] [EX seconds | ... | KEEPTTL] FIELDS count {field value} ...
fn hsetex(call: &mut Call<'_>) -> CommandResult {
    let Options { life, present, fields, .. } = options(call, 2, FieldCommand::Set)?;
    let (key, pairs) = (call.args.at(1), call.args.from(fields.start).take(fields.len()));
    let life = life.unwrap_or(Life::Forever);
    let entry = ordered(hash_set_for(call.now, key, pairs, life, present));
    call.write_encoded(entry)
}
