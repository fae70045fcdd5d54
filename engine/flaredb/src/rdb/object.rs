//! Values of every supported type, as read from an RDB file or a DUMP payload.

use std::io::Write as _;
use std::ops::Range;

use super::packed::Item;
use super::{ConsumerGroup, Stream, Value};

/// A key with a value of any supported type.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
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
#[non_exhaustive]
pub enum Object {
    /// A string, a hash, or the name of an unsupported type.
    Basic(Value),
    /// The elements of a list.
    List(Strings),
    /// The members of a set.
    Set(Strings),
    /// The members of a sorted set, and the score of each, which is never NaN.
    SortedSet(Strings, Vec<f64>),
    /// A stream.
    Stream(Stream),
}

impl Object {
    /// Returns the length of the longest string, element, field name or field value, in bytes.
    #[must_use]
    pub fn longest(&self) -> usize {
        let strings = match self {
            Self::Basic(value) => return value.longest(),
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
            Self::Basic(Value::Hash(fields)) => fields.is_empty(),
            Self::List(strings) | Self::Set(strings) | Self::SortedSet(strings, _) => {
                strings.is_empty()
            }
            Self::Basic(_) | Self::Stream(_) => false,
        }
    }

    /// Drops the contents that a [`Value`] cannot hold.
    pub(super) fn into_value(self) -> Value {
        match self {
            Self::Basic(value) => value,
            Self::List(_) => Value::Other("list"),
            Self::Set(_) => Value::Other("set"),
            Self::SortedSet(..) => Value::Other("sorted set"),
            Self::Stream(_) => Value::Other("stream"),
        }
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
