//! Commands on the bits of strings. Bit 0 is the highest bit of the first byte.

mod field;

use std::ops::Range;

use super::{Args, Command, Db, DbMut, Error, EventRule, Id, Reply, Result};
use crate::kv::format::entry::Life;
use crate::kv::partition::apply::LONG_STRING;
use crate::kv::partition::work;
use crate::resp::number::parse_i64;
use crate::spec::{DENY_OOM, FAST, Keys, Meta, RETURNS, SIZED};

const BAD_OFFSET: Error = Error::new("ERR bit offset is not an integer or out of range");
const TOO_MANY_BYTES: Error =
    Error::new("ERR the command would read more than 1 GiB; combine fewer keys at once");

/// The offsets that Redis accepts by default.
const OFFSETS: Range<i64> = 0..1 << 32;
const COMBINED_BYTES_MAX: usize = 1 << 30;

pub(super) const COMMANDS: &[Command] = &[
    Meta::new("setbit", 4, Keys::FIRST, DENY_OOM | SIZED)
        .docs("key offset value", "Sets a bit of a string and returns its previous value.")
        .write(Id::new(0, 13), set_bit),
    Meta::new("getbit", 3, Keys::FIRST, FAST)
        .docs("key offset", "Returns a bit of a string.")
        .read(Id::new(1, 13), get_bit),
    Meta::new("bitcount", -2, Keys::FIRST, 0)
        .docs("key [start end [BYTE | BIT]]", "Counts the set bits of a string.")
        .read(Id::new(2, 13), count),
    Meta::new("bitpos", -3, Keys::FIRST, 0)
        .docs("key bit [start [end [BYTE | BIT]]]", "Finds the first set or clear bit of a string.")
        .read(Id::new(3, 13), position),
    Meta::new("bitop", -4, Keys::Range { first: 2, last: -1 }, DENY_OOM)
        .docs(
            "{AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE} destination key ...",
            "Combines strings bit by bit and stores the result.",
        )
        .key_use(super::set::STORES)
        .write(Id::new(4, 13), combine)
        .events(EventRule::Changed("set")),
    Meta::new("bitfield", -2, Keys::FIRST, DENY_OOM | SIZED | RETURNS)
        .docs(
            "key [GET encoding offset | SET encoding offset value | INCRBY encoding offset \
             increment | OVERFLOW {WRAP | SAT | FAIL}] ...",
            "Reads and changes integers at bit offsets of a string.",
        )
        .key_use(&["RW access update variable_flags"])
        .write(Id::new(5, 13), field::write)
        .events(EventRule::Changed("setbit")),
    Meta::new("bitfield_ro", -2, Keys::FIRST, FAST)
        .docs("key [GET encoding offset] ...", "Reads integers at bit offsets of a string.")
        .read(Id::new(6, 13), field::read),
];

/// Parses a bit offset, and multiplies it by `unit`.
fn offset(word: &[u8], unit: i64) -> Result<u64> {
    let offset = parse_i64(word).and_then(|number| number.checked_mul(unit));
    offset.filter(|it| OFFSETS.contains(it)).map(i64::unsigned_abs).ok_or(BAD_OFFSET)
}

/// Returns the length of a string after a write that ends before bit `end`.
fn extended_len(old: &[u8], end: u64, args: &Args<'_>) -> Result<usize> {
    match end.div_ceil(8) {
        len if len <= old.len() as u64 => Ok(old.len()),
        len if len <= args.string_bytes_max() => {
            args.meter().charge(work::of_bytes(len as usize - old.len()));
            Ok(len as usize)
        }
        _ => Err(Error::new(LONG_STRING)),
    }
}

/// Returns the bytes that hold `bits` bits from `offset` on.
fn byte_range(offset: u64, bits: u64) -> Range<usize> {
    (offset / 8) as usize..(offset + bits).div_ceil(8) as usize
}

fn bit_at(bytes: &[u8], offset: u64) -> bool {
    bytes.get((offset / 8) as usize).is_some_and(|byte| byte & (0x80 >> (offset % 8)) != 0)
}

fn put_bit(bytes: &mut [u8], offset: u64, is_set: bool) {
    let (byte, mask) = (&mut bytes[(offset / 8) as usize], 0x80 >> (offset % 8));
    *byte = if is_set { *byte | mask } else { *byte & !mask };
}

fn set_bit(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (key, offset) = (args.at(1), offset(args.at(2), 1)?);
    let is_set = match args.at(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(Error::new("ERR bit is not an integer or out of range")),
    };
    let old = db.view().string(key)?.unwrap_or_default();
    let (len, was_set) = (extended_len(old, offset + 1, args)?, bit_at(old, offset));
    if len > old.len() || was_set != is_set {
        let ranges = std::iter::once(byte_range(offset, 1));
        db.edit_string(key, len, ranges, |bytes| put_bit(bytes, offset, is_set));
    }
    reply.integer(was_set.into());
    Ok(())
}

fn get_bit(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let offset = offset(args.at(2), 1)?;
    reply.integer(bit_at(db.string(args.at(1))?.unwrap_or_default(), offset).into());
    Ok(())
}

/// The arguments `start`, `end` and unit. Negative positions count from the end.
struct Span {
    start: i64,
    end: i64,
    unit_bits: i64,
}

impl Span {
    const ALL: Self = Self { start: 0, end: -1, unit_bits: 8 };

    fn unit_bits(args: &Args<'_>, at: usize) -> Result<i64> {
        match () {
            () if at >= args.len() || args.is(at, "byte") => Ok(8),
            () if args.is(at, "bit") => Ok(1),
            () => Err(Error::SYNTAX),
        }
    }

    /// Returns the bits that it covers in a string.
    fn bits(&self, bytes: &[u8]) -> Range<u64> {
        let units = bytes.len() as i64 * 8 / self.unit_bits;
        let resolve = |at: i64| if at < 0 { (at + units).max(0) } else { at };
        let (start, end) = (resolve(self.start), resolve(self.end).min(units - 1));
        let bit = |unit: i64| (unit * self.unit_bits).unsigned_abs();
        if start > end { 0..0 } else { bit(start)..bit(end + 1) }
    }
}

/// Divides a range of bits into single ones, whole 64-bit words, and single ones again.
fn divide(bytes: &[u8], bits: Range<u64>) -> (Range<u64>, impl Iterator<Item = u64>, Range<u64>) {
    let start = bits.start.next_multiple_of(64).min(bits.end);
    let end = (bits.end / 64 * 64).max(start);
    let (words, _) = bytes[(start / 8) as usize..(end / 8) as usize].as_chunks();
    let words = words.iter().copied().map(u64::from_be_bytes);
    (bits.start..start, words, end..bits.end)
}

fn count(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let span = match args.len() {
        2 => Span::ALL,
        4 | 5 => {
            let (start, end) = (args.integer(2)?, args.integer(3)?);
            Span { start, end, unit_bits: Span::unit_bits(args, 4)? }
        }
        _ => return Err(Error::SYNTAX),
    };
    let bytes = db.string(args.at(1))?.unwrap_or_default();
    let is_reversed = span.start < 0 && span.end < span.start;
    let bits = if is_reversed { 0..0 } else { span.bits(bytes) };
    args.meter().charge(work::of_bytes((bits.end - bits.start) as usize / 8));
    let (head, words, tail) = divide(bytes, bits);
    let single = head.chain(tail).filter(|at| bit_at(bytes, *at)).count() as i64;
    reply.integer(single + words.map(|word| i64::from(word.count_ones())).sum::<i64>());
    Ok(())
}

fn position(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let wanted = match args.integer(2)? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(Error::new("ERR The bit argument must be 1 or 0.")),
    };
    let has_end = args.len() > 4;
    let span = match args.len() {
        3 => Span::ALL,
        4..=6 => {
            let (start, unit_bits) = (args.integer(3)?, Span::unit_bits(args, 5)?);
            Span { start, end: if has_end { args.integer(4)? } else { -1 }, unit_bits }
        }
        _ => return Err(Error::SYNTAX),
    };
    let Some(bytes) = db.string(args.at(1))? else {
        reply.integer(-i64::from(wanted));
        return Ok(());
    };
    let bits = span.bits(bytes);
    args.meter().charge(work::of_bytes((bits.end - bits.start) as usize / 8));
    let (head, words, _) = divide(bytes, bits.clone());
    let skipped = words.take_while(|word| *word == if wanted { 0 } else { u64::MAX }).count();
    let rest = head.end + 64 * skipped as u64..bits.end;
    let found = head.chain(rest).find(|at| bit_at(bytes, *at) == wanted);
    // Without an end, the string counts as padded with zeros.
    let padding = (!wanted && !has_end && !bits.is_empty()).then_some(bits.end);
    reply.integer(found.or(padding).map_or(-1, |at| at as i64));
    Ok(())
}

/// Combines `result` with another string, which counts as padded with zeros.
fn fold(result: &mut [u8], other: &[u8], operator: impl Fn(u8, u8) -> u8) {
    let (common, rest) = result.split_at_mut(other.len());
    common.iter_mut().zip(other).for_each(|(own, other)| *own = operator(*own, *other));
    rest.iter_mut().for_each(|own| *own = operator(*own, 0));
}

fn combine(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let names = ["AND", "OR", "XOR", "NOT", "DIFF", "DIFF1", "ANDOR", "ONE"];
    let name = names.into_iter().find(|name| args.is(1, name)).ok_or(Error::SYNTAX)?;
    let keys = args.from(3);
    let wanted = match name {
        "NOT" if keys.len() > 1 => Some("a single source key"),
        "DIFF" | "DIFF1" | "ANDOR" if keys.len() < 2 => Some("at least two source keys"),
        _ => None,
    };
    if let Some(wanted) = wanted {
        return Err(format!("ERR BITOP {name} must be called with {wanted}.").into());
    }
    let view = db.view();
    let sources = keys.iter().map(|key| Ok(view.string(key)?.unwrap_or_default()));
    let sources = sources.collect::<Result<Vec<_>>>()?;
    let len = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    if len * sources.len() > COMBINED_BYTES_MAX {
        return Err(TOO_MANY_BYTES);
    }
    args.meter().charge(work::of_bytes(len * sources.len()));
    let (first, others) = (sources[0], &sources[1..]);
    let mut result = vec![0; len];
    let unite =
        |result: &mut [u8], all: &[&[u8]]| all.iter().for_each(|it| fold(result, it, |a, b| a | b));
    let compares_first = matches!(name, "DIFF" | "DIFF1" | "ANDOR");
    unite(&mut result, if compares_first { others } else { &sources[..1] });
    match name {
        "AND" => others.iter().for_each(|other| fold(&mut result, other, |a, b| a & b)),
        "OR" => unite(&mut result, others),
        "XOR" => others.iter().for_each(|other| fold(&mut result, other, |a, b| a ^ b)),
        "NOT" => fold(&mut result, b"", |a, _| !a),
        "DIFF" => fold(&mut result, first, |others, first| first & !others),
        "DIFF1" => fold(&mut result, first, |others, first| others & !first),
        "ANDOR" => fold(&mut result, first, |others, first| first & others),
        _ => {
            let mut seen = result.clone();
            for other in others {
                for ((once, seen), byte) in result.iter_mut().zip(&mut seen).zip(*other) {
                    (*once, *seen) = (*once & !byte | byte & !*seen, *seen | byte);
                }
            }
        }
    }
    match len {
        0 => _ = db.delete(args.at(2)),
        _ => db.set_string(args.at(2), &result, Life::Forever),
    }
    reply.integer(len as i64);
    Ok(())
}
