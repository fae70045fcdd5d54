//! BITFIELD: integers of any width at any bit offset.

use std::ops::RangeInclusive;

use super::{bit_at, extended_len, offset, put_bit};
use crate::kv::partition::types::{Args, Db, DbMut, Error, Reply, Result};
use crate::resp::number::parse_i64;

const BAD_ENCODING: Error = Error::new(
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 \
     is.",
);

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum Change {
    Set(i64),
    Increment(i64),
}

/// One GET, SET or INCRBY.
struct Field {
    is_signed: bool,
    bits: u64,
    offset: u64,
    change: Option<Change>,
    overflow: Overflow,
}

impl Field {
    fn range(&self) -> RangeInclusive<i128> {
        let min = if self.is_signed { -(1 << (self.bits - 1)) } else { 0 };
        min..=min + (1 << self.bits) - 1
    }

    fn wrap(&self, value: i128) -> i64 {
        let min = *self.range().start();
        (min + (value - min).rem_euclid(1 << self.bits)) as i64
    }

    fn get(&self, bytes: &[u8]) -> i64 {
        let bits = (self.offset..self.offset + self.bits).map(|at| bit_at(bytes, at));
        self.wrap(bits.fold(0, |value, bit| value << 1 | i128::from(bit)))
    }

    fn put(&self, bytes: &mut [u8], value: i64) {
        for shift in 0..self.bits {
            put_bit(bytes, self.offset + self.bits - 1 - shift, value >> shift & 1 == 1);
        }
    }

    /// Returns its reply, and its new value if that differs.
    fn run(&self, bytes: &[u8]) -> (Option<i64>, Option<i64>) {
        let old = self.get(bytes);
        let new = self.change.map_or(Some(old), |change| self.changed(old, change));
        let is_set = matches!(self.change, Some(Change::Set(_)));
        (new.map(|new| if is_set { old } else { new }), new.filter(|new| *new != old))
    }

    /// Returns the value after a change, unless that overflows and must fail.
    fn changed(&self, old: i64, change: Change) -> Option<i64> {
        let exact = match change {
            Change::Set(value) if !self.is_signed => i128::from(value as u64),
            Change::Set(value) => value.into(),
            Change::Increment(delta) => i128::from(old) + i128::from(delta),
        };
        let range = self.range();
        match self.overflow {
            Overflow::Wrap => Some(self.wrap(exact)),
            Overflow::Saturate => Some(exact.clamp(*range.start(), *range.end()) as i64),
            Overflow::Fail => range.contains(&exact).then_some(exact as i64),
        }
    }
}

fn parse(args: &Args<'_>) -> Result<Vec<Field>> {
    let (mut fields, mut overflow, mut at) = (Vec::new(), Overflow::Wrap, 2);
    while at < args.len() {
        let words = [("get", 3), ("set", 4), ("incrby", 4), ("overflow", 2)].into_iter();
        let mut complete = words.filter(|(_, words)| at + words <= args.len());
        let (name, words) = complete.find(|(name, _)| args.is(at, name)).ok_or(Error::SYNTAX)?;
        if name == "overflow" {
            overflow = match () {
                () if args.is(at + 1, "wrap") => Overflow::Wrap,
                () if args.is(at + 1, "sat") => Overflow::Saturate,
                () if args.is(at + 1, "fail") => Overflow::Fail,
                () => return Err(Error::new("ERR Invalid OVERFLOW type specified")),
            };
        } else {
            let (is_signed, bits) = match args.at(at + 1).split_first() {
                Some((sign @ (b'i' | b'u'), bits)) => (*sign == b'i', parse_i64(bits)),
                _ => return Err(BAD_ENCODING),
            };
            let bits = bits.filter(|bits| (1..64 + i64::from(is_signed)).contains(bits));
            let bits = bits.ok_or(BAD_ENCODING)?;
            let offset = match args.at(at + 2) {
                [b'#', index @ ..] => offset(index, bits)?,
                word => offset(word, 1)?,
            };
            let change = match name {
                "set" => Some(Change::Set(args.integer(at + 3)?)),
                "incrby" => Some(Change::Increment(args.integer(at + 3)?)),
                _ => None,
            };
            fields.push(Field { is_signed, bits: bits.unsigned_abs(), offset, change, overflow });
        }
        at += words;
    }
    Ok(fields)
}

pub(super) fn read(db: &Db<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let fields = parse(args)?;
    if fields.iter().any(|field| field.change.is_some()) {
        return Err(Error::new("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    let bytes = db.string(args.at(1))?.unwrap_or_default();
    reply.array(fields.len());
    fields.iter().for_each(|field| reply.integer(field.get(bytes)));
    Ok(())
}

pub(super) fn write(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (key, fields) = (args.at(1), parse(args)?);
    let written = fields.iter().filter(|field| field.change.is_some());
    let end = written.map(|field| field.offset + field.bits).max().unwrap_or(0);
    let old = db.view().string(key)?.unwrap_or_default();
    let len = extended_len(old, end, args)?;
    reply.array(fields.len());
    // The string is opened for changes only if there is one, and then only once.
    let is_change = |field: &Field| field.run(old).1.is_some();
    let first_change =
        if len > old.len() { 0 } else { fields.iter().position(is_change).unwrap_or(fields.len()) };
    let (reading, writing) = fields.split_at(first_change);
    let mut put = |result: Option<i64>| match result {
        Some(value) => reply.integer(value),
        None => reply.nil(),
    };
    reading.iter().for_each(|field| put(field.run(old).0));
    if !writing.is_empty() {
        let changed = writing.iter().filter(|field| field.change.is_some());
        let ranges = changed.map(|field| super::byte_range(field.offset, field.bits));
        db.edit_string(key, len, ranges, |bytes| {
            for field in writing {
                let (result, new) = field.run(bytes);
                new.inspect(|new| field.put(bytes, *new));
                put(result);
            }
        });
    }
    Ok(())
}
