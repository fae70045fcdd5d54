//! Decodes and encodes streams.
//!
//! A stream is a sequence of nodes, followed by its metadata and consumer groups. A node is the
//! 16-byte ID of its first entry and a listpack:
//!
//! ```text
//! header   live entries, deleted entries, field count, field names, 0
//! entry    flags, ms - node's ms, sequence - node's sequence,
//!          values (with SAME_FIELDS) or field count and names with values,
//!          number of preceding items of this entry
//! ```

use std::fmt;
use std::io::Read;

use super::input::Input;
use super::listpack::Listpack;
use super::packed::{self, Items};
use super::{ConsumerGroup, RdbError, Strings, groups, opcode, skip};

/// Entries per written node: the default `stream-node-max-entries` of Redis.
pub(super) const NODE_ENTRIES: u64 = 100;

/// Flag of an entry that was deleted in place.
const DELETED: i64 = 1;
/// Flag of an entry that has the field names of the node's header.
const SAME_FIELDS: i64 = 2;

/// The ID of a stream entry: a Unix time in milliseconds and a sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(u128);

impl StreamId {
    /// `0-0`, which no entry has.
    pub(crate) const MIN: Self = Self(0);
    /// The highest ID.
    pub const MAX: Self = Self(u128::MAX);

    /// Returns the ID `ms-sequence`.
    #[must_use]
    pub const fn new(ms: u64, sequence: u64) -> Self {
        Self((ms as u128) << 64 | sequence as u128)
    }

    /// Returns the time part.
    #[must_use]
    pub(crate) const fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    /// Returns the sequence number.
    #[must_use]
    pub const fn sequence(self) -> u64 {
        self.0 as u64
    }

    pub(crate) fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    pub(crate) fn previous(self) -> Option<Self> {
        self.0.checked_sub(1).map(Self)
    }

    pub(super) const fn from_be_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_be_bytes(bytes))
    }

    pub(super) const fn to_be_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms(), self.sequence())
    }
}

/// The state of a stream besides its entries, as set by XSETID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamMetadata {
    /// The last ID that was generated. No entry has a higher one.
    pub last_id: StreamId,
    /// The highest ID that was removed with XDEL.
    pub max_deleted_id: StreamId,
    /// The number of entries ever added.
    pub entries_added: u64,
}

/// A stream read from an RDB file. Its IDs are strictly increasing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stream {
    strings: Strings,
    entries: Vec<Entry>,
    metadata: StreamMetadata,
    groups: Vec<ConsumerGroup>,
    omitted: Option<&'static str>,
}

/// An entry, as indexes into the stream's strings. Shared names are stored once, as in the file, so
/// that a small file cannot expand to a huge stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    id: StreamId,
    fields: usize,
    names: usize,
    values: usize,
}

impl Stream {
    /// Iterates over the entries in ID order, each with its field names and values.
    pub fn entries(
        &self,
    ) -> impl ExactSizeIterator<Item = (StreamId, impl Iterator<Item = (&[u8], &[u8])>)> {
        self.entries.iter().map(|entry| {
            let strings = |start| self.strings.range(start..start + entry.fields);
            (entry.id, strings(entry.names).zip(strings(entry.values)))
        })
    }

    /// Returns the last ID and the counters.
    #[must_use]
    pub fn metadata(&self) -> StreamMetadata {
        self.metadata
    }

    /// Returns the consumer groups.
    #[must_use]
    pub fn groups(&self) -> &[ConsumerGroup] {
        &self.groups
    }

    /// Names the unsupported state that was skipped, such as `IDMP records`, if there was any.
    #[must_use]
    pub(crate) fn omitted(&self) -> Option<&'static str> {
        self.omitted
    }

    pub(super) fn strings(&self) -> &Strings {
        &self.strings
    }

    fn top_id(&self) -> StreamId {
        self.entries.last().map_or(StreamId::MIN, |entry| entry.id)
    }

    /// Appends the live entries of a node. Returns `None` if it is malformed or out of order.
    fn add_node(&mut self, key: &[u8], data: &[u8]) -> Option<()> {
        let base = StreamId::from_be_bytes(key.try_into().ok()?);
        let items = &mut packed::listpack(data)?;
        let (live, deleted, shared_fields) = (count(items)?, count(items)?, count(items)?);
        let shared_names = self.add_strings(items.by_ref(), shared_fields)?;
        count(items).filter(|terminator| *terminator == 0)?;
        let before = self.entries.len();
        for _ in 0..live.checked_add(deleted)? {
            let flags = integer(items)?;
            let ms = base.ms().wrapping_add_signed(integer(items)?);
            let id = StreamId::new(ms, base.sequence().wrapping_add_signed(integer(items)?));
            let is_shared = flags & SAME_FIELDS != 0;
            let fields = if is_shared { shared_fields } else { count(items)? };
            if flags & DELETED != 0 {
                let strings = fields.checked_mul(if is_shared { 1 } else { 2 })?;
                items.nth(strings.checked_sub(1)?)?;
            } else if fields == 0 || id <= self.top_id() {
                return None;
            } else if is_shared {
                let values = self.add_strings(items.by_ref(), fields)?;
                self.entries.push(Entry { id, fields, names: shared_names, values });
            } else {
                let names = self.add_strings(items.clone().step_by(2), fields)?;
                let values = self.add_strings(items.by_ref().skip(1).step_by(2), fields)?;
                self.entries.push(Entry { id, fields, names, values });
            }
            count(items)?;
        }
        (items.next().is_none() && self.entries.len() - before == live).then_some(())
    }

    /// Stores `count` items, and returns the index of the first.
    fn add_strings<'a>(
        &mut self,
        mut items: impl Iterator<Item = packed::Item<'a>>,
        count: usize,
    ) -> Option<usize> {
        let start = self.strings.len();
        for _ in 0..count {
            self.strings.push(items.next()?);
        }
        Some(start)
    }
}

fn integer(items: &mut Items<'_>) -> Option<i64> {
    items.next()?.integer()
}

fn count(items: &mut Items<'_>) -> Option<usize> {
    integer(items)?.try_into().ok()
}

pub(super) fn read_id<R: Read>(input: &mut Input<R>) -> Result<StreamId, RdbError> {
    Ok(StreamId::new(input.length()?, input.length()?))
}

/// Reads a stream of type `code`.
pub(super) fn read<R: Read>(input: &mut Input<R>, code: u8) -> Result<Stream, RdbError> {
    let mut stream = Stream::default();
    for _ in 0..input.length()? {
        let (at, what) = (input.position(), "stream node is malformed or out of order");
        let (key, data) = (input.string()?, input.string()?);
        stream.add_node(&key, &data).ok_or(RdbError::Damaged { at, what })?;
    }
    let (at, len, last_id) = (input.position(), input.length()?, read_id(input)?);
    if len != stream.entries.len() as u64 || last_id < stream.top_id() {
        let what = "stream length or last ID does not match its entries";
        return Err(RdbError::Damaged { at, what });
    }
    stream.metadata = StreamMetadata { last_id, max_deleted_id: StreamId::MIN, entries_added: len };
    if code >= opcode::STREAM_2 {
        let _first_id = read_id(input)?;
        // Redis loads statistics that XSETID would reject, so they are clamped.
        stream.metadata.max_deleted_id = read_id(input)?.min(last_id);
        stream.metadata.entries_added = input.length()?.clamp(len, i64::MAX as u64);
    }
    let has_unowned;
    (stream.groups, has_unowned) = groups::read(input, code)?;
    // The oldest type does not count the entries read. As in Redis, they are known at either end.
    if code < opcode::STREAM_2 {
        let first_id = stream.entries.first().map_or(last_id, |entry| entry.id);
        for group in &mut stream.groups {
            let at_start =
                (group.last_id <= first_id).then_some(u64::from(group.last_id == first_id));
            group.entries_read =
                (group.last_id == last_id).then_some(len).or(at_start.map(|n| n.min(len)));
        }
    }
    stream.omitted = match (has_unowned, code >= opcode::STREAM_4 && skip::skip_producers(input)?) {
        (false, false) => None,
        (true, false) => Some("XNACK records"),
        (false, true) => Some("IDMP records"),
        (true, true) => Some("XNACK and IDMP records"),
    };
    Ok(stream)
}

/// Encodes the next `count` entries as a node, and returns it with its ID. Returns `None` if there
/// are fewer.
pub(super) fn encode_node<'a, F: IntoIterator<Item = (&'a [u8], &'a [u8])>>(
    entries: &mut impl Iterator<Item = (StreamId, F)>,
    count: u64,
) -> Option<(StreamId, Listpack)> {
    let (mut node, mut base) = (Listpack::new(), StreamId::MIN);
    let (mut shared_names, mut fields) = (Vec::new(), Vec::new());
    for index in 0..count {
        let (id, pairs) = entries.next()?;
        fields.clear();
        fields.extend(pairs);
        let (names, len) = (fields.iter().map(|(name, _)| *name), fields.len() as i64);
        if index == 0 {
            base = id;
            shared_names.extend(names.clone());
            [count as i64, 0, len].into_iter().for_each(|number| node.integer(number));
            shared_names.iter().for_each(|name| node.string(name));
            node.integer(0);
        }
        let is_shared = names.eq(shared_names.iter().copied());
        node.integer(if is_shared { SAME_FIELDS } else { 0 });
        node.integer(id.ms().wrapping_sub(base.ms()) as i64);
        node.integer(id.sequence().wrapping_sub(base.sequence()) as i64);
        if !is_shared {
            node.integer(len);
        }
        for (name, value) in &fields {
            if !is_shared {
                node.string(name);
            }
            node.string(value);
        }
        node.integer(if is_shared { len + 3 } else { 2 * len + 4 });
    }
    Some((base, node))
}
