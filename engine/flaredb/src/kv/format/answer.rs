//! State machine replies, in a typed encoding that can be rendered as RESP2 or RESP3.

use bytes::Bytes;

use super::codec::{Reader, put_bytes, put_varint};
use super::record::Record;
use super::shared_record::SHARED;

const STATUS: u8 = b'+';
const ERROR: u8 = b'-';
const INTEGER: u8 = b':';
const BULK: u8 = b'$';
const NIL: u8 = b'_';
const ARRAY: u8 = b'*';
const PAGE: u8 = b'~';
const BEHIND: u8 = b'!';
const MAP: u8 = b'%';
const PAIRS: u8 = b'&';
const ANSWERS: u8 = b'=';
const WRITTEN: u8 = b'"';
const CHANGED: u8 = b'#';
const OLD: u8 = b'?';
/// The envelopes of `routing.rs`. [`Answer::decode`] does not accept them.
pub(in crate::kv) const MOVED: u8 = b'>';
pub(in crate::kv) const COVERED: u8 = b'[';
/// The envelopes of `distributed`, likewise.
pub(in crate::kv) const REROUTE: u8 = b'<';
pub(in crate::kv) const VERSIONED: u8 = b'^';
pub(in crate::kv) const WAITED: u8 = b'@';

/// The length that encodes a nil item. No real item may be this long.
const NIL_LENGTH: u64 = u32::MAX as u64;

/// A reply from the state machine, borrowed from its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer<'a> {
    /// A simple string such as `OK`.
    Status(&'a [u8]),
    /// An error with its code.
    Error(&'a [u8]),
    /// An integer.
    Integer(i64),
    /// A byte string.
    Bulk(&'a [u8]),
    /// The null reply.
    Nil,
    /// Byte strings and nils.
    Array(Items<'a>),
    /// One page of a scan.
    Page {
        /// Cursor of the next page, or `None` at the end of the scan.
        next: Option<u64>,
        /// The keys.
        items: Items<'a>,
    },
    /// Alternating field names and values.
    Map(Items<'a>),
    /// Alternating field names and values, ordered and possibly repeated.
    Pairs(Items<'a>),
    /// Nested replies, each to be passed to [`Answer::decode`].
    Answers(Items<'a>),
    /// The transaction was aborted because a watched key changed.
    Changed,
    /// The replica is too stale for a `Query::Recent`.
    Old,
    /// A reply that is already encoded as RESP.
    Written(&'a [u8]),
    /// The result depends on an expiry between the group clock and the query's timestamp. Advance
    /// the clock and retry the query.
    Behind {
        /// The query.
        query: &'a [u8],
        /// The reply that the query would get at this log position with the clock advanced.
        then: &'a [u8],
    },
}

/// The items of an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Items<'a> {
    len: usize,
    bytes: &'a [u8],
}

impl<'a> Items<'a> {
    /// Returns the number of items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no items.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The size of the items in RESP2, without the header of their array.
    pub(crate) fn resp_bytes(&self) -> usize {
        let bulk = |bytes: &[u8]| resp_header_bytes(bytes.len()) + bytes.len() + 2;
        self.iter().map(|item| item.map_or(b"$-1\r\n".len(), bulk)).sum()
    }

    /// An upper bound of [`Items::resp_bytes`] that takes constant time.
    pub(crate) fn resp_bytes_max(&self) -> usize {
        // An item grows by five bytes, and by one for each further digit of its length.
        self.bytes.len() + 5 * self.len + self.bytes.len() / 10
    }

    /// Iterates over the items. `None` stands for nil.
    pub fn iter(&self) -> impl Iterator<Item = Option<&'a [u8]>> + use<'a> {
        let mut reader = Reader(self.bytes);
        (0..self.len).map(move |_| item(&mut reader).flatten())
    }
}

/// The size of the line that begins a RESP array or string of this length.
pub(crate) fn resp_header_bytes(len: usize) -> usize {
    4 + len.checked_ilog10().unwrap_or(0) as usize
}

fn item<'a>(reader: &mut Reader<'a>) -> Option<Option<&'a [u8]>> {
    let mut ahead = *reader;
    if ahead.varint()? == NIL_LENGTH {
        *reader = ahead;
        return Some(None);
    }
    reader.bytes().map(Some)
}

impl<'a> Answer<'a> {
    /// Returns whether the reply can go to the client: false for [`Self::Behind`], [`Self::Old`]
    /// and the refusal of a slot that the group does not own. Reads only the first byte, since it
    /// runs for every reply.
    #[must_use]
    pub(crate) fn is_final(bytes: &[u8]) -> bool {
        !matches!(bytes.first(), Some(&(BEHIND | OLD | MOVED)))
    }

    /// Decodes a reply. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        Some(match reader.u8()? {
            STATUS => Self::Status(reader.rest()),
            ERROR => Self::Error(reader.rest()),
            INTEGER => Self::Integer(reader.i64()?),
            BULK => Self::Bulk(reader.rest()),
            NIL => Self::Nil,
            ARRAY => Self::Array(items(&mut reader)?),
            MAP => Self::Map(items(&mut reader)?),
            PAIRS => Self::Pairs(items(&mut reader)?),
            ANSWERS => Self::Answers(items(&mut reader)?),
            CHANGED => Self::Changed,
            OLD => Self::Old,
            WRITTEN => Self::Written(reader.rest()),
            SHARED => Self::Bulk(Record::value_in(reader.rest())?),
            PAGE => {
                let next = reader.u64()?;
                let next = (next != u64::MAX).then_some(next);
                Self::Page { next, items: items(&mut reader)? }
            }
            BEHIND => Self::Behind { query: reader.bytes()?, then: reader.rest() },
            _ => return None,
        })
    }
}

fn items<'a>(reader: &mut Reader<'a>) -> Option<Items<'a>> {
    let len = usize::try_from(reader.u64()?).ok()?;
    let bytes = reader.rest();
    (len <= bytes.len()).then_some(Items { len, bytes })
}

pub(in crate::kv) fn status(out: &mut Vec<u8>, word: &str) {
    out.push(STATUS);
    out.extend_from_slice(word.as_bytes());
}

pub(in crate::kv) fn error(out: &mut Vec<u8>, text: &str) {
    out.push(ERROR);
    out.extend_from_slice(text.as_bytes());
}

/// Whether a reply is the error with this text.
pub(in crate::kv) fn is_error(answer: &[u8], text: &str) -> bool {
    answer.split_first() == Some((&ERROR, text.as_bytes()))
}

/// Returns an error as a whole reply.
pub(crate) fn failure(text: &str) -> Bytes {
    [&[ERROR], text.as_bytes()].concat().into()
}

/// Returns [`Answer::Changed`] as a whole reply. Clients get it as a null array.
pub(crate) fn changed_reply() -> Bytes {
    Bytes::from_static(&[CHANGED])
}

pub(in crate::kv) fn integer(out: &mut Vec<u8>, n: i64) {
    out.push(INTEGER);
    out.extend_from_slice(&n.to_le_bytes());
}

pub(in crate::kv) fn bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(BULK);
    out.extend_from_slice(bytes);
}

pub(in crate::kv) fn nil(out: &mut Vec<u8>) {
    out.push(NIL);
}

pub(in crate::kv) fn changed(out: &mut Vec<u8>) {
    out.push(CHANGED);
}

pub(in crate::kv) fn old(out: &mut Vec<u8>) {
    out.push(OLD);
}

pub(in crate::kv) fn written(out: &mut Vec<u8>, reply: &[u8]) {
    out.push(WRITTEN);
    out.extend_from_slice(reply);
}

pub(in crate::kv) fn bulk_or_nil(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        Some(bytes) => bulk(out, bytes),
        None => nil(out),
    }
}

/// Starts an [`Answer::Behind`]. The caller appends the reply at the advanced clock.
pub(in crate::kv) fn behind(out: &mut Vec<u8>, query: &[u8]) {
    out.push(BEHIND);
    put_bytes(out, query);
}

/// Appends an array or a page to a reply. An array is a valid encoding after each item.
pub(in crate::kv) struct ArrayWriter<'a> {
    out: &'a mut Vec<u8>,
    head: usize,
    /// The offset of the item count in `out`.
    len_at: usize,
    len: u64,
}

impl<'a> ArrayWriter<'a> {
    pub(in crate::kv) fn array(out: &'a mut Vec<u8>) -> Self {
        Self::of(ARRAY, out)
    }

    pub(in crate::kv) fn map(out: &'a mut Vec<u8>) -> Self {
        Self::of(MAP, out)
    }

    pub(in crate::kv) fn pairs(out: &'a mut Vec<u8>) -> Self {
        Self::of(PAIRS, out)
    }

    pub(in crate::kv) fn answers(out: &'a mut Vec<u8>) -> Self {
        Self::of(ANSWERS, out)
    }

    fn of(kind: u8, out: &'a mut Vec<u8>) -> Self {
        out.push(kind);
        let head = out.len();
        out.extend_from_slice(&[0; 8]);
        Self { out, head, len_at: head, len: 0 }
    }

    /// Continues the array or map that is all of `out`.
    pub(in crate::kv) fn resume(out: &'a mut Vec<u8>) -> Self {
        let len = Reader(&out[1..]).u64().unwrap_or(0);
        Self { out, head: 1, len_at: 1, len }
    }

    pub(in crate::kv) fn page(out: &'a mut Vec<u8>) -> Self {
        let page = Self::of(PAGE, out);
        page.out.extend_from_slice(&[0; 8]);
        Self { len_at: page.head + 8, ..page }
    }

    pub(in crate::kv) fn item(&mut self, item: Option<&[u8]>) {
        match item {
            Some(bytes) => put_bytes(self.out, bytes),
            None => put_varint(self.out, NIL_LENGTH),
        }
        self.len += 1;
        self.out[self.len_at..][..8].copy_from_slice(&self.len.to_le_bytes());
    }

    /// Appends a nested integer reply to an array from [`ArrayWriter::answers`].
    pub(in crate::kv) fn integer(&mut self, n: i64) {
        let mut answer = Vec::with_capacity(9);
        integer(&mut answer, n);
        self.item(Some(&answer));
    }

    /// Returns the number of bytes written after the type byte.
    pub(in crate::kv) fn bytes(&self) -> usize {
        self.out.len() - self.head
    }

    pub(in crate::kv) fn finish_page(self, next: Option<u64>) {
        let next = next.unwrap_or(u64::MAX).to_le_bytes();
        self.out[self.head..self.head + 8].copy_from_slice(&next);
    }
}

/// Removes the values from a page of fields. Other replies are returned unchanged.
pub(crate) fn names_of(answer: Bytes) -> Bytes {
    let Some(Answer::Page { next, items }) = Answer::decode(&answer) else {
        return answer;
    };
    let mut names = Vec::with_capacity(answer.len());
    let mut page = ArrayWriter::page(&mut names);
    items.iter().step_by(2).for_each(|name| page.item(name));
    page.finish_page(next);
    names.into()
}

/// In a transaction, this known reply precedes the step of an HSCAN with NOVALUES. It is not RESP.
pub(crate) const NAMES_MARKER: &[u8] = b"names";

/// Removes each marker from the reply to a transaction, and the values from the page after it.
pub(crate) fn names_of_marked(reply: Bytes) -> Bytes {
    let Some(Answer::Answers(all)) = Answer::decode(&reply) else { return reply };
    let (mut all, mut out) = (all.iter().flatten(), Vec::with_capacity(reply.len()));
    let mut answers = ArrayWriter::answers(&mut out);
    while let Some(answer) = all.next() {
        if Answer::decode(answer) == Some(Answer::Written(NAMES_MARKER)) {
            answers.item(all.next().map(|page| names_of(reply.slice_ref(page))).as_deref());
        } else {
            answers.item(Some(answer));
        }
    }
    out.into()
}

/// Replaces the replies to some steps of a transaction. `replies` has the number of each step, in
/// ascending order, with its reply in RESP.
pub(crate) fn with_written(reply: Bytes, replies: Vec<(usize, Vec<u8>)>) -> Bytes {
    let Some(Answer::Answers(all)) = Answer::decode(&reply) else { return reply };
    let (mut replies, mut out) = (replies.into_iter().peekable(), Vec::with_capacity(reply.len()));
    let mut answers = ArrayWriter::answers(&mut out);
    for (step, answer) in all.iter().enumerate() {
        match replies.next_if(|(replaced, _)| *replaced == step) {
            Some((_, resp)) => answers.item(Some(&[&[WRITTEN], &resp[..]].concat())),
            None => answers.item(answer),
        }
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{Version, Writer};

    #[test]
    fn the_resp_size_of_items_is_exact_and_within_its_bound() {
        for len in [None, Some(0), Some(9), Some(10), Some(99), Some(100), Some(1000), Some(10_000)]
        {
            let (item, mut answer, mut resp) = (len.map(|len| vec![7; len]), vec![], vec![]);
            let mut array = ArrayWriter::array(&mut answer);
            for _ in 0..20 {
                array.item(item.as_deref());
                Writer::new(&mut resp, Version::Two).bulk_or_nil(item.as_deref());
            }
            let Some(Answer::Array(items)) = Answer::decode(&answer) else { panic!("no array") };
            assert!(resp.starts_with(format!("${}\r\n", len.map_or(-1, |n| n as i64)).as_bytes()));
            assert_eq!(items.resp_bytes(), resp.len());
            assert!(items.resp_bytes_max() >= resp.len(), "{len:?}");
        }
    }
}
