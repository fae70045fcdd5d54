//! Predicts the memory that a key of an RDB file takes in a replica, as the memory limit counts it.
//!
//! The result is a lower bound, so that a tool refuses no data that fits. It is exact for strings,
//! hashes and packed collections. For trees, it assumes full pages and empty separators.

use super::set::{index, integers, packed};
use super::stream::store::{SCHEMA_BYTES_MAX, SCHEMAS_MAX};
use super::tree::node::{CHILD_BYTES, PAGE_BYTES, START_BYTES, TRAILER_BYTES};
use super::zset::small;
use crate::kv::format::record::{Head, PREFIX_BYTES, Record};
use crate::kv::partition::SLOT_BYTES;
use crate::kv::partition::field_order::{FIELDS_MAX, Fingerprint};
use crate::kv::storage::fields::{DEADLINE_BYTES, NUMBER_BYTES};
use crate::rdb::{Field, Object, ObjectEntry, Stream, StreamId, Strings};
use crate::resp::number::parse_i64;

/// The record of a page other than page 0, without the page.
const PAGE_RECORD_BYTES: usize = record(NUMBER_BYTES + size_of::<u64>(), false, false);

/// Returns the bytes that the key takes at least.
pub(crate) fn of_key(ObjectEntry { key, deadline, object, .. }: &ObjectEntry) -> u64 {
    let collection = |pages: usize| (true, Head::BYTES + PREFIX_BYTES + pages);
    let (has_head, value) = match object {
        Object::String(value) => (false, value.len()),
        Object::Hash(fields) => (true, Head::BYTES + hash(fields)),
        Object::Other(_) => return 0,
        // The root of a list is page 0, which has no record of its own.
        Object::List(all) => {
            collection(tree(all.iter().map(<[u8]>::len)).saturating_sub(PAGE_RECORD_BYTES))
        }
        Object::Set(members) => collection(set(members)),
        Object::SortedSet(members, scores) => collection(sorted_set(members, scores)),
        Object::Stream(all) => collection(stream(all) + consumer_groups(all)),
    };
    (record(key.len(), deadline.is_some(), has_head) + value) as u64
}

/// Returns the part of [`of_key`] that `MEMORY USAGE` leaves out: the index of the fields' TTLs.
pub(crate) fn unreported(entry: &ObjectEntry) -> u64 {
    let Object::Hash(fields) = &entry.object else { return 0 };
    (fields.iter().filter(|field| field.deadline.is_some()).count() * DEADLINE_BYTES) as u64
}

/// A record in a table, without its value.
const fn record(key: usize, has_deadline: bool, has_head: bool) -> usize {
    SLOT_BYTES + Record::header_bytes(key, has_deadline, has_head) + key
}

fn hash(fields: &[Field]) -> usize {
    let field = |Field { name, value, deadline }: &Field| {
        let indexed = deadline.map_or(0, |_| DEADLINE_BYTES);
        record(NUMBER_BYTES + name.len(), deadline.is_some(), false) + value.len() + indexed
    };
    let is_ordered = fields.len() <= FIELDS_MAX;
    let order = if is_ordered { 1 + fields.len() * size_of::<Fingerprint>() } else { 0 };
    order + fields.iter().map(field).sum::<usize>()
}

/// The pages of a tree whose entries have these lengths, with their records.
fn tree(entries: impl Iterator<Item = usize>) -> usize {
    const ROOM: usize = PAGE_BYTES - TRAILER_BYTES;
    let (mut cells, mut occupied, mut large) = (0, 0, 0);
    for cell in entries.map(|entry| entry + START_BYTES) {
        cells += cell;
        // A longer cell has one leaf to itself, and two of over half a page cannot share one.
        occupied += cell.min(ROOM);
        large += usize::from(cell > ROOM / 2);
    }
    let leaves = occupied.div_ceil(ROOM).max(large);
    let branch_cells = if leaves > 1 { leaves * (CHILD_BYTES + START_BYTES) } else { 0 };
    let pages = leaves + branch_cells.div_ceil(ROOM);
    cells + branch_cells + pages * (TRAILER_BYTES + PAGE_RECORD_BYTES)
}

fn is_packed(members: &Strings) -> bool {
    (0..).zip(members.iter()).all(|(len, member)| packed::has_room(len, member))
}

fn set(members: &Strings) -> usize {
    let widest = |width: usize, member| Some(width.max(integers::width_of(parse_i64(member)?)));
    let is_small = members.len() as u64 <= integers::MEMBERS_MAX;
    let lengths = members.iter().map(<[u8]>::len);
    match is_small.then(|| members.iter().try_fold(0, widest)).flatten() {
        Some(width) => 1 + width * members.len(),
        None if is_packed(members) => packed::HEADER_BYTES + members.len() + lengths.sum::<usize>(),
        None => 1 + tree(lengths.map(|member| index::PREFIX_BYTES + member)),
    }
}

fn sorted_set(members: &Strings, scores: &[f64]) -> usize {
    if is_packed(members) {
        let entry = |(member, score): (_, &f64)| small::encode(member, *score).len();
        return packed::HEADER_BYTES + members.iter().zip(scores).map(entry).sum::<usize>();
    }
    let scored = || members.iter().map(|member| member.len() + size_of::<f64>());
    1 + tree(scored()) + tree(scored().map(|entry| index::PREFIX_BYTES + entry))
}

/// A number in a stream: its byte count and its significant bytes.
fn number(value: u64) -> usize {
    1 + (u64::BITS - value.leading_zeros()).div_ceil(8) as usize
}

fn id(id: StreamId) -> usize {
    number(id.ms()) + number(id.sequence())
}

fn stream(stream: &Stream) -> usize {
    let (mut schemas, mut schema_bytes) = (Vec::new(), 0);
    let entries = tree(stream.entries().map(|(entry, fields)| {
        let (names, values): (Vec<_>, Vec<_>) = fields.unzip();
        let size = |strings: &[&[u8]]| strings.iter().map(|it| 1 + it.len()).sum::<usize>();
        let (unnamed, name_bytes) = (id(entry) + 1 + size(&values), size(&names));
        if schemas.contains(&names) {
            unnamed
        } else if schemas.len() < SCHEMAS_MAX && schema_bytes + name_bytes <= SCHEMA_BYTES_MAX {
            schema_bytes += 1 + name_bytes;
            schemas.push(names);
            unnamed
        } else {
            unnamed + name_bytes
        }
    }));
    // Page 0 has five integers.
    let metadata = 5 * size_of::<u64>();
    metadata + entries + if schemas.is_empty() { 0 } else { PAGE_RECORD_BYTES + schema_bytes }
}

/// The five trees of `stream/groups.rs`.
fn consumer_groups(stream: &Stream) -> usize {
    // The number of a group or a consumer, and the end of a name in a key.
    let (owner, terminator) = (number(1), 2);
    let consumers = || stream.groups().iter().flat_map(|group| &group.consumers);
    let pending = || consumers().flat_map(|consumer| &consumer.pending);
    tree(stream.groups().iter().map(|it| it.name.len() + terminator + owner + id(it.last_id)))
        + tree(consumers().map(|it| 2 * owner + it.name.len() + terminator + number(it.seen_ms)))
        + tree(consumers().map(|it| owner + it.name.len()))
        + tree(
            pending()
                .map(|it| 2 * owner + id(it.id) + number(it.delivered_ms) + number(it.deliveries)),
        )
        + tree(pending().map(|it| owner + id(it.id)))
}
