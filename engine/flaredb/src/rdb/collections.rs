//! Decodes the current and legacy encodings of lists, sets and sorted sets.

use std::io::Read;

use super::input::Input;
use super::packed::{Item, Items, intset, listpack, ziplist};
use super::{Object, RdbError, Strings, opcode, stream};

/// The container types of a quicklist node: one large element, or a listpack.
const NODE_PLAIN: u64 = 1;
const NODE_PACKED: u64 = 2;

type Unpack = fn(&[u8]) -> Option<Items<'_>>;

/// Reads a list, set, sorted set or stream. Returns `None` if `code` is another type.
pub(super) fn read<R: Read>(
    input: &mut Input<R>,
    code: u8,
    is_valkey: bool,
) -> Result<Option<Object>, RdbError> {
    Ok(Some(match code {
        opcode::LIST => Object::List(plain(input)?),
        opcode::LIST_ZIPLIST => Object::List(packed(input, ziplist)?),
        opcode::LIST_QUICKLIST | opcode::LIST_QUICKLIST_2 => Object::List(quicklist(input, code)?),
        opcode::SET => Object::Set(plain(input)?),
        opcode::SET_INTSET => Object::Set(packed(input, intset)?),
        opcode::SET_LISTPACK => Object::Set(packed(input, listpack)?),
        opcode::ZSET | opcode::ZSET_2 => plain_sorted_set(input, code)?,
        opcode::ZSET_ZIPLIST => packed_sorted_set(input, ziplist)?,
        opcode::ZSET_LISTPACK => packed_sorted_set(input, listpack)?,
        opcode::STREAM_4 | opcode::STREAM_5 if is_valkey => return Ok(None),
        opcode::STREAM
        | opcode::STREAM_2
        | opcode::STREAM_3
        | opcode::STREAM_4
        | opcode::STREAM_5 => Object::Stream(stream::read(input, code)?),
        _ => return Ok(None),
    }))
}

fn plain<R: Read>(input: &mut Input<R>) -> Result<Strings, RdbError> {
    let mut strings = Strings::default();
    for _ in 0..input.length()? {
        strings.push(Item::String(&input.string()?));
    }
    Ok(strings)
}

fn packed<R: Read>(input: &mut Input<R>, unpack: Unpack) -> Result<Strings, RdbError> {
    let mut strings = Strings::default();
    append_packed(input, unpack, &mut strings)?;
    Ok(strings)
}

fn append_packed<R: Read>(
    input: &mut Input<R>,
    unpack: Unpack,
    strings: &mut Strings,
) -> Result<(), RdbError> {
    let malformed = RdbError::Damaged { at: input.position(), what: "malformed list or set" };
    unpack(&input.string()?).ok_or(malformed)?.for_each(|item| strings.push(item));
    Ok(())
}

fn quicklist<R: Read>(input: &mut Input<R>, code: u8) -> Result<Strings, RdbError> {
    let mut strings = Strings::default();
    for _ in 0..input.length()? {
        if code == opcode::LIST_QUICKLIST {
            append_packed(input, ziplist, &mut strings)?;
            continue;
        }
        let at = input.position();
        match input.length()? {
            NODE_PLAIN => strings.push(Item::String(&input.string()?)),
            NODE_PACKED => append_packed(input, listpack, &mut strings)?,
            _ => return Err(RdbError::Damaged { at, what: "unknown quicklist container type" }),
        }
    }
    Ok(strings)
}

fn plain_sorted_set<R: Read>(input: &mut Input<R>, code: u8) -> Result<Object, RdbError> {
    let (mut members, mut scores) = (Strings::default(), Vec::new());
    for _ in 0..input.length()? {
        members.push(Item::String(&input.string()?));
        let at = input.position();
        let score = match code {
            opcode::ZSET => text_score(input)?,
            _ => f64::from_le_bytes(input.array()?),
        };
        scores.push(valid_score(at, score)?);
    }
    Ok(Object::SortedSet(members, scores))
}

/// Reads a length byte and that many characters. The three highest lengths are special values.
fn text_score<R: Read>(input: &mut Input<R>) -> Result<f64, RdbError> {
    Ok(match input.byte()? {
        253 => f64::NAN,
        254 => f64::INFINITY,
        255 => f64::NEG_INFINITY,
        length => parse_score(&(0..length).map(|_| input.byte()).collect::<Result<Vec<_>, _>>()?),
    })
}

fn packed_sorted_set<R: Read>(input: &mut Input<R>, unpack: Unpack) -> Result<Object, RdbError> {
    let (at, data) = (input.position(), input.string()?);
    let malformed = || RdbError::Damaged { at, what: "malformed sorted set" };
    let mut items = unpack(&data).ok_or_else(malformed)?;
    let (mut members, mut scores) = (Strings::default(), Vec::new());
    while let Some(member) = items.next() {
        members.push(member);
        let score = match items.next().ok_or_else(malformed)? {
            Item::Integer(score) => score as f64,
            Item::String(text) => parse_score(text),
        };
        scores.push(valid_score(at, score)?);
    }
    Ok(Object::SortedSet(members, scores))
}

/// Returns NaN if `text` is not a number.
fn parse_score(text: &[u8]) -> f64 {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(f64::NAN)
}

fn valid_score(at: u64, score: f64) -> Result<f64, RdbError> {
    let what = "sorted set score is not a number";
    if score.is_nan() { Err(RdbError::Damaged { at, what }) } else { Ok(score) }
}
