//! The query for an *excerpt*: a key with those of its hash fields or pages that a script needs.
//!
//! | operand | meaning |
//! |---|---|
//! | Key, length-prefixed | |
//! | Two varints and a byte | Reserved: written as zeros, and ignored |
//! | Types (1 byte) | A value of one of these types is returned whole |
//! | Size (varint) | So is a value of up to this many bytes |
//! | List of names, length-prefixed | The fields or pages to return of any other value |
//! | List of steps | Collection commands. The pages that they would use are returned too |
//!
//! The reply is a bulk string: the number of omitted fields, pages or string bytes as a varint,
//! then the [image](crate::kv::group::distributed) of the rest.
//!
//! Which pages a command reads may change between releases, so a query with steps is never logged.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Partition;
use super::request::Decoded;
use super::types::{FIXED_PAGES, Operation};
use crate::kv::format::answer::{bulk, error};
use crate::kv::format::codec::Operand::{Byte, Prefixed, Raw, Varint};
use crate::kv::format::codec::{Reader, header, listing, put_bytes, put_varint};
use crate::kv::format::entry::Step;
use crate::kv::format::kind::Kind;
use crate::kv::format::query::EXCERPT;
use crate::kv::format::record::Record;
use crate::kv::format::{Answer, List};
use crate::slots::slot_of;

/// The size of one excerpt, and of all those of a request.
pub(in crate::kv) const EXCERPT_BYTES_MAX: usize = super::read::ANSWER_BYTES_MAX;
/// No further step of a query is tried after this many page lookups.
const LOOKUPS_MAX: usize = 50_000;

// No client sees it, but a logged reply is mailed. So the text is replicated and must not change.
const TOO_LARGE: &str = "ERR the excerpt exceeds 12 MiB";

/// A set of value types.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::kv) struct Types(u8);

impl Types {
    pub(in crate::kv) const NONE: Self = Self(0);
    pub(in crate::kv) const STRING: Self = Self(1);
    pub(in crate::kv) const HASH: Self = Self(1 << 1);
    pub(in crate::kv) const COLLECTION: Self = Self(1 << 2);
    pub(in crate::kv) const ALL: Self = Self(7);

    pub(in crate::kv) fn add(&mut self, other: Self) {
        self.0 |= other.0;
    }

    pub(in crate::kv) fn include(self, record: &Record) -> bool {
        let other = if record.has_head() { Self::HASH } else { Self::STRING };
        self.0 & record.kind().map_or(other, |_| Self::COLLECTION).0 != 0
    }
}

/// A decoded query.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct ExcerptQuery<'a> {
    key: &'a [u8],
    whole: Types,
    small_bytes: usize,
    names: List<'a>,
    steps: List<'a>,
}

impl<'a> ExcerptQuery<'a> {
    pub(in crate::kv) fn encode(
        key: &[u8],
        whole: Types,
        small_bytes: usize,
        names: &BTreeSet<Vec<u8>>,
        steps: &[Vec<u8>],
    ) -> Bytes {
        let mut list = Vec::new();
        names.iter().for_each(|name| put_bytes(&mut list, name));
        let head = [
            Prefixed(key),
            Raw(&[0; 3]),
            Byte(whole.0),
            Varint(small_bytes as u64),
            Prefixed(&list),
        ];
        listing(EXCERPT, 0, &head, steps.iter().map(Vec::as_slice))
    }

    /// Encodes the query for a whole value.
    pub(in crate::kv) fn encode_whole(key: &[u8]) -> Bytes {
        Self::encode(key, Types::ALL, 0, &BTreeSet::new(), &[])
    }

    /// Like [`ExcerptQuery::encode_whole`], for a value of up to `bytes_max`.
    pub(in crate::kv) fn encode_small(key: &[u8], bytes_max: usize) -> Bytes {
        Self::encode(key, Types::NONE, bytes_max, &BTreeSet::new(), &[])
    }

    pub(in crate::kv) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (EXCERPT, _, operands) = header(bytes)? else { return None };
        let mut reader = Reader(operands);
        let key = reader.bytes()?;
        let _ignored = (reader.varint()?, reader.varint()?, reader.u8()?);
        Some(Self {
            key,
            whole: Types(reader.u8()?),
            small_bytes: usize::try_from(reader.varint()?).ok()?.min(EXCERPT_BYTES_MAX),
            names: Reader(reader.bytes()?).list()?,
            steps: reader.list()?,
        })
    }

    pub(in crate::kv) fn key(&self) -> &'a [u8] {
        self.key
    }

    pub(in crate::kv) fn has_steps(&self) -> bool {
        !self.steps.is_empty()
    }
}

/// A decoded reply.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct Excerpt<'a> {
    /// The fields, pages or string bytes that the image lacks.
    pub(in crate::kv) omitted: u64,
    pub(in crate::kv) image: &'a [u8],
}

impl<'a> Excerpt<'a> {
    pub(in crate::kv) fn of(answer: Answer<'a>) -> Option<Self> {
        let Answer::Bulk(bytes) = answer else { return None };
        let mut reader = Reader(bytes);
        Some(Self { omitted: reader.varint()?, image: reader.rest() })
    }

    /// The expiry time of the key in Unix milliseconds, if it has one.
    pub(in crate::kv) fn expiry(&self) -> Option<u64> {
        Reader(self.image).varint()?.checked_sub(1)
    }
}

impl Partition {
    /// Tries the steps of an excerpt query and rolls them back. Returns the query that names their
    /// pages instead, or `None` if `query` needs no change. Only for reads that are not logged.
    pub(in crate::kv) fn name_used_pages(&mut self, query: &[u8]) -> Option<Bytes> {
        let query = ExcerptQuery::decode(query)?;
        let record = self.live_record(query.key).filter(|it| !query.whole.include(it))?;
        let (kind, head) = (record.kind()?, record.head().filter(|head| head.fields > 0)?);
        let savepoint = self.begin_speculation();
        self.fields.trace = Some(Box::default());
        let (mut answers, slot) = (Vec::new(), slot_of(query.key));
        // Most scripts use a list at its ends, so these save a round trip.
        let ends = [&b"0"[..], b"-1"].into_iter().filter(|_| kind == Kind::List);
        for end in ends.filter(|_| query.steps.is_empty()) {
            self.answer_now(&Operation::encode_named("lindex", &[query.key, end]), &mut answers);
        }
        for step in query.steps.iter().filter_map(Step::decode) {
            let lookups = self.fields.trace.as_ref().map_or(0, |trace| trace.count());
            match Decoded::of(step) {
                _ if lookups > LOOKUPS_MAX || answers.len() > EXCERPT_BYTES_MAX => break,
                Some(Decoded::Collection(it)) if it.keys().all(|key| slot_of(key) == slot) => {
                    it.apply(self, &mut answers);
                }
                _ => {}
            }
        }
        let trace = self.fields.trace.take().unwrap_or_default();
        self.roll_back(savepoint);
        let names = query.names.iter().map(<[u8]>::to_vec).chain(trace.names(head.hash));
        let ExcerptQuery { key, whole, small_bytes, .. } = query;
        Some(ExcerptQuery::encode(key, whole, small_bytes, &names.collect(), &[]))
    }

    /// Answers an excerpt query at the group clock. Its steps are ignored.
    pub(in crate::kv) fn answer_excerpt(&self, query: ExcerptQuery<'_>, out: &mut Vec<u8>) {
        let Some((omitted, image)) = self.excerpt(query, self.clock.now) else {
            return error(out, TOO_LARGE);
        };
        let mut excerpt = Vec::with_capacity(10 + image.len());
        put_varint(&mut excerpt, omitted);
        excerpt.extend_from_slice(&image);
        bulk(out, &excerpt);
    }

    fn excerpt(&self, query: ExcerptQuery<'_>, time: u64) -> Option<(u64, Vec<u8>)> {
        // The length and the existence of a hash with expiring fields depend on all of them.
        let may_be_partial = |record: &&Record| {
            !query.whole.include(record) && !record.head().is_some_and(|head| head.has_ttl)
        };
        let Some(record) = self.record_at(query.key, time).filter(may_be_partial) else {
            return Some((0, self.image(query.key, time, 0, self.excerpt_bytes_max)?));
        };
        if let Some(image) = self.image(query.key, time, 0, query.small_bytes) {
            return Some((0, image));
        }
        let Some(head) = record.head() else {
            let image = self.image_of(record, b"", [].into_iter(), 0, self.excerpt_bytes_max)?;
            return Some((record.value().len() as u64, image));
        };
        let fixed = record.kind().into_iter().flat_map(|_| 1..FIXED_PAGES);
        let fixed = Vec::from_iter(fixed.map(u64::to_le_bytes));
        let names = BTreeSet::from_iter(query.names.iter().chain(fixed.iter().map(|n| &n[..])));
        let fields = Vec::from_iter(names.iter().filter_map(|it| self.fields.get(head.hash, it)));
        let omitted = head.fields.saturating_sub(fields.len() as u64);
        Some((omitted, self.image_of(record, b"", fields.into_iter(), 0, self.excerpt_bytes_max)?))
    }
}
