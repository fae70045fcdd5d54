//! Values of every supported type, as read from an RDB file or a DUMP payload.

use std::io::Write as _;
use std::ops::Range;

use super::packed::Item;
use super::{ConsumerGroup, Field, Stream};

/// A key with a value of any supported type.
#[derive(Clone, Debug, PartialEq)]
pub struct ObjectEntry {
    /// The Redis database number.
    pub db: u64,
    /// The key.
    pub key: Vec<u8>,
    /// Expiry time in Unix milliseconds, possibly in the past.
    pub deadline: Option<u64>,
    /// The value.
    pub object: Object,
}

/// A value of any type. Members are in file order, and are not checked for duplicates.
#[derive(Clone, Debug, PartialEq)]
pub enum Object {
    /// A string.
    String(Vec<u8>),
    /// The fields of a hash.
    Hash(Vec<Field>),
    /// The elements of a list.
    List(Strings),
    /// The members of a set.
    Set(Strings),
    /// The members of a sorted set, and the score of each, which is never NaN.
    SortedSet(Strings, Vec<f64>),
    /// A stream.
    Stream(Stream),
    /// The name of an unsupported type, whose contents were skipped.
    Other(&'static str),
}

impl Object {
    /// The name of [`Object::Other`] for all module types.
    pub(crate) const MODULE: &str = "module value";

    /// Returns the length of the longest string, element, field name or field value, in bytes.
    #[must_use]
    pub(crate) fn longest(&self) -> usize {
        let strings = match self {
            Self::String(value) => return value.len(),
            Self::Hash(fields) => {
                let longer = |field: &Field| field.name.len().max(field.value.len());
                return fields.iter().map(longer).max().unwrap_or(0);
            }
            Self::Other(_) => return 0,
            Self::List(strings) | Self::Set(strings) | Self::SortedSet(strings, _) => strings,
            Self::Stream(stream) => {
                let names = stream.groups().iter().flat_map(ConsumerGroup::names);
                return stream.strings().iter().chain(names).map(<[u8]>::len).max().unwrap_or(0);
            }
        };
        strings.iter().map(<[u8]>::len).max().unwrap_or(0)
    }

    /// Returns whether the value has no elements although its type requires one.
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Hash(fields) => fields.is_empty(),
            Self::List(strings) | Self::Set(strings) | Self::SortedSet(strings, _) => {
                strings.is_empty()
            }
            Self::String(_) | Self::Stream(_) | Self::Other(_) => false,
        }
    }

    pub(crate) fn is_collection(&self) -> bool {
        matches!(self, Self::List(_) | Self::Set(_) | Self::SortedSet(..) | Self::Stream(_))
    }
}

/// A sequence of byte strings in one buffer, so that a short element costs no allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Strings {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Strings {
    /// Returns the number of strings.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns whether there are no strings.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Iterates over the strings in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.range(0..self.len())
    }

    pub(super) fn range(&self, indexes: Range<usize>) -> impl ExactSizeIterator<Item = &[u8]> {
        indexes.map(|index| {
            let start = index.checked_sub(1).map_or(0, |previous| self.ends[previous]);
            &self.bytes[start..self.ends[index]]
        })
    }

    pub(super) fn push(&mut self, item: Item<'_>) {
        match item {
            // Writing to memory does not fail.
            Item::Integer(number) => drop(write!(self.bytes, "{number}")),
            Item::String(string) => self.bytes.extend_from_slice(string),
        }
        self.ends.push(self.bytes.len());
    }
}
