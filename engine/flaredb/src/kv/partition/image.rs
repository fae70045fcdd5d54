//! Images: the value and deadlines of a key, in a form that another partition can store.
//!
//! An absent key has an empty image. Any other starts with the key's deadline. A string follows as
//! `0` and the value. A hash follows as `1` and the deadline, name and value of each field. A
//! collection follows as `2`, its version as a varint, the length-prefixed rest of its key's value,
//! and its pages in the form of fields. A hash that keeps its order follows as `3`, the
//! length-prefixed rest of its key's value, and its fields.
//! Deadlines are varints: Unix milliseconds plus one, or 0 for none.

mod builder;

use std::sync::Arc;

pub(in crate::kv) use self::builder::ImageBuilder;
use super::field_order::order_of;
use super::fingerprints::Fingerprints;
use super::{Descriptor, Partition};
use crate::kv::format::codec::{Reader, put_bytes, put_varint};
use crate::kv::format::record::{Head, Record};
use crate::kv::storage::fields::field;
use crate::kv::storage::index_backlog::IndexBacklog;
use crate::kv::storage::table::LOOK_AHEAD;
use crate::slots::{SlotRange, SlotSet};

const STRING: u8 = 0;
const HASH: u8 = 1;
const COLLECTION: u8 = 2;
const ORDERED_HASH: u8 = 3;
/// Later than any deadline that a command can set.
const PLACEHOLDER_DEADLINE: u64 = u64::MAX - (1 << 60);

/// The fields or pages that one step reads, merges, stores or indexes.
pub(in crate::kv) const STEP_FIELDS: usize = 1024;

/// Returns [`STEP_FIELDS`], unless the simulator has lowered it to suit its small values.
pub(in crate::kv) fn step_fields() -> usize {
    #[cfg(feature = "planted-bugs")]
    if crate::plant::has_short_steps() {
        return 1;
    }
    STEP_FIELDS
}

/// The image of a hash or collection, divided before its first field.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct SplitImage<'a> {
    pub(in crate::kv) header: &'a [u8],
    pub(in crate::kv) fields: &'a [u8],
    pub(in crate::kv) count: usize,
    pub(in crate::kv) is_hash: bool,
    /// The earliest deadline of a field, in Unix milliseconds.
    pub(in crate::kv) first_expiry: Option<u64>,
}

impl<'a> SplitImage<'a> {
    /// Returns `None` for the image of any other value.
    pub(in crate::kv) fn of(image: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(image);
        let kind = reader.varint().and_then(|_| reader.u8())?;
        match kind {
            HASH => {}
            ORDERED_HASH => _ = reader.bytes()?,
            COLLECTION => _ = (reader.varint()?, reader.bytes()?),
            _ => return None,
        }
        let (header, fields) = image.split_at(image.len() - reader.0.len());
        let mut split =
            Self { header, fields, count: 0, is_hash: kind != COLLECTION, first_expiry: None };
        while !reader.is_empty() {
            let (deadline, ..) = read_field(&mut reader)?;
            split.count += 1;
            if let Some(expiry) = deadline.checked_sub(1) {
                split.first_expiry = Some(split.first_expiry.map_or(expiry, |it| it.min(expiry)));
            }
        }
        Some(split)
    }
}

/// The progress of storing an image.
#[derive(Debug)]
pub(in crate::kv) struct Storing {
    /// The record of a hash or collection, until it is added after its last field.
    record: Option<Record>,
    shift: i64,
    /// The position of the next field in the image.
    offset: usize,
    /// Set for a large image.
    backlog: Option<IndexBacklog>,
}

impl Storing {
    pub(in crate::kv) fn is_done(&self) -> bool {
        self.record.is_none()
    }
}

/// Reads the deadline, name and value of a field.
fn read_field<'a>(reader: &mut Reader<'a>) -> Option<(u64, &'a [u8], &'a [u8])> {
    Some((reader.varint()?, reader.bytes()?, reader.bytes()?))
}

/// Returns the start of a name as a number that sorts like it. Comparing these loads no records,
/// which are scattered in memory.
fn sort_prefix(name: &[u8]) -> u128 {
    let mut prefix = [0; 16];
    let length = name.len().min(prefix.len());
    prefix[..length].copy_from_slice(&name[..length]);
    u128::from_be_bytes(prefix)
}

impl Partition {
    /// Creates a partition that belongs to no group, with its clock at a date.
    pub(in crate::kv) fn scratch(seed: u64, date: u64) -> Self {
        let range = SlotRange { first: 0, last: 0 };
        let descriptor = Descriptor::new(0, seed, range, SlotSet::from(range), 0);
        let mut partition = Self::new(descriptor, Arc::default());
        partition.clock.now = date;
        partition.fingerprints = Fingerprints::scratch();
        partition
    }

    pub(in crate::kv) fn date_now(&self) -> u64 {
        self.clock.date_of(self.clock.now)
    }

    pub(in crate::kv) fn live_record(&self, key: &[u8]) -> Option<&Record> {
        self.record_at(key, self.clock.now)
    }

    /// Returns the image of a key at a time, with its deadlines moved by `shift` milliseconds.
    /// Returns `None` if it exceeds `bytes_max`.
    pub(in crate::kv) fn image(
        &self,
        key: &[u8],
        time: u64,
        shift: i64,
        bytes_max: usize,
    ) -> Option<Vec<u8>> {
        let Some(record) = self.record_at(key, time) else {
            return Some(Vec::new());
        };
        let fields = record.head().into_iter().flat_map(|head| self.fields.of(head.hash));
        let fields = fields.filter(|record| record.lives_at(time));
        self.image_of(record, record.value(), fields, shift, bytes_max)
    }

    /// Like [`Partition::image`], as if the key held `string`, or had only these fields or pages.
    pub(in crate::kv) fn image_of<'r>(
        &self,
        record: &Record,
        string: &[u8],
        live_fields: impl Iterator<Item = &'r Record>,
        shift: i64,
        bytes_max: usize,
    ) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        put_varint(&mut out, self.encode_deadline(record, shift));
        let Some(head) = record.head() else {
            out.push(STRING);
            return (out.len() + string.len() <= bytes_max).then(|| [&out, string].concat());
        };
        if record.kind().is_some() {
            out.push(COLLECTION);
            put_varint(&mut out, head.version);
            put_bytes(&mut out, &record.value()[Head::BYTES..]);
            if out.len() > bytes_max {
                return None;
            }
        } else if order_of(record).is_some() {
            out.push(ORDERED_HASH);
            put_bytes(&mut out, &record.value()[Head::BYTES..]);
        } else {
            out.push(HASH);
        }
        self.append_image_fields(
            live_fields,
            shift,
            bytes_max.saturating_sub(out.len()),
            &mut out,
        )?;
        Some(out)
    }

    /// Appends fields in the order of their names. Returns the bytes that count against the limit
    /// of an image, or `None` if they exceed `bytes_max`.
    fn append_image_fields<'r>(
        &self,
        live_fields: impl Iterator<Item = &'r Record>,
        shift: i64,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let (mut fields, mut bytes) = (Vec::new(), 0);
        for record in live_fields {
            bytes += field(record).len() + record.value().len() + 3;
            if bytes > bytes_max {
                return None;
            }
            fields.push((sort_prefix(field(record)), record));
        }
        // Replicas may store fields in different orders, and an image is replicated state.
        fields.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| field(a.1).cmp(field(b.1))));
        out.reserve(bytes);
        for (_, record) in fields {
            put_varint(out, self.encode_deadline(record, shift));
            put_bytes(out, field(record));
            put_bytes(out, record.value());
        }
        Some(bytes)
    }

    fn encode_deadline(&self, record: &Record, shift: i64) -> u64 {
        let date = record.deadline().map(|at| self.clock.date_of(at));
        date.map_or(0, |date| date.saturating_add_signed(shift).saturating_add(1))
    }

    fn decode_deadline(&self, encoded: u64, shift: i64) -> Option<u64> {
        Some(self.clock.time_of(encoded.checked_sub(1)?.saturating_add_signed(shift)))
    }

    /// Returns an image that shows only whether the key exists, and that no real value has.
    pub(in crate::kv) fn placeholder(&self, key: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        if self.live_record(key).is_some() {
            put_varint(&mut out, PLACEHOLDER_DEADLINE);
            out.push(STRING);
        }
        out
    }

    /// Replaces a key with an image whose deadlines are moved by `shift` milliseconds.
    pub(in crate::kv) fn store_image(
        &mut self,
        key: &[u8],
        image: &[u8],
        shift: i64,
    ) -> Option<()> {
        self.store_part(key, image, shift, 0)
    }

    /// Like [`Partition::store_image`], for an image that lacks `omitted` fields or pages.
    pub(in crate::kv) fn store_part(
        &mut self,
        key: &[u8],
        image: &[u8],
        shift: i64,
        omitted: u64,
    ) -> Option<()> {
        let mut storing = self.begin_store(key, image, shift, omitted)?;
        self.store_fields(&mut storing, image, usize::MAX).map(drop)
    }

    /// The start of [`Partition::store_part`], up to the first field. Returns `None` if the image
    /// is empty or malformed.
    pub(in crate::kv) fn begin_store(
        &mut self,
        key: &[u8],
        image: &[u8],
        shift: i64,
        omitted: u64,
    ) -> Option<Storing> {
        let place = self.table.place(key);
        self.take(place, key);
        // The transaction may have created the key and removed it again.
        self.watches.note_write(place);
        let mut reader = Reader(image);
        let deadline = self.decode_deadline(reader.varint()?, shift);
        let kind = reader.u8()?;
        if kind == STRING {
            self.put(key, reader.rest(), deadline);
            return Some(Storing { record: None, shift, offset: image.len(), backlog: None });
        }
        let mut head = if kind == COLLECTION { self.new_collection() } else { self.new_hash() };
        head.fields = omitted;
        let mut inline = None;
        if kind == COLLECTION {
            (head.version, inline) = (reader.varint()?, Some(reader.bytes()?));
        } else if kind == ORDERED_HASH {
            inline = Some(reader.bytes()?);
        }
        let record = Record::collection(key, head, inline.unwrap_or_default(), deadline);
        let backlog = IndexBacklog::for_bytes(reader.0.len());
        Some(Storing { record: Some(record), shift, offset: image.len() - reader.0.len(), backlog })
    }

    /// Stores or indexes up to `count_max` further fields, and adds the key after the last one.
    /// Returns their number, or `None` if the image is malformed.
    pub(in crate::kv) fn store_fields(
        &mut self,
        storing: &mut Storing,
        image: &[u8],
        count_max: usize,
    ) -> Option<usize> {
        let Some(mut record) = storing.record.take() else { return Some(0) };
        let (mut head, mut reader, mut count) =
            (record.head()?, Reader(&image[storing.offset..]), 0);
        while !reader.is_empty() && count < count_max {
            if storing.backlog.is_some() && count % LOOK_AHEAD == 0 {
                let mut ahead = reader;
                let upcoming = std::iter::from_fn(|| read_field(&mut ahead));
                self.fields.prefetch(head.hash, upcoming.map(|(_, name, _)| name));
            }
            let (deadline, name, value) = read_field(&mut reader)?;
            let deadline = self.decode_deadline(deadline, storing.shift);
            self.track(|tracker| tracker.field_written(head.hash, name));
            let backlog = storing.backlog.as_mut();
            let is_new = self.fields.set_with_backlog(head.hash, name, value, deadline, backlog);
            head.fields += u64::from(is_new);
            head.has_ttl |= deadline.is_some();
            count += 1;
        }
        record.set_head(head);
        if let Some(backlog) = storing.backlog.as_mut().filter(|_| reader.is_empty()) {
            count += self.fields.index_some(head.hash, backlog, count_max - count);
        }
        if !reader.is_empty() || storing.backlog.as_ref().is_some_and(|it| !it.is_empty()) {
            (storing.record, storing.offset) = (Some(record), image.len() - reader.0.len());
        } else if record.kind().is_some() || head.fields > 0 {
            self.add(self.table.place(record.key()), record);
        }
        Some(count)
    }
}
