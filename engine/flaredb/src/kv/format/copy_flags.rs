//! The options of a transaction that would copy values between slots.
//!
//! They are one byte after the routes of its begin entry, which is omitted if none is set.

use bytes::Bytes;

use super::begin_options::BeginOptions;
use super::codec::Reader;
use super::versions::{EXCERPT_VERSION, WATCH_VERSION};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CopyFlags {
    /// Bit 0: it asks to run in place.
    in_place: bool,
    /// Bit 1: a written copy is stored even if it equals the original, so that `WATCH` sees it.
    stores_equal: bool,
}

impl CopyFlags {
    pub(crate) fn new(is_one_group: bool) -> Self {
        Self { in_place: is_one_group, stores_equal: true }
    }

    /// Separates the flags from the other operands of a begin entry.
    pub(in crate::kv) fn split(operands: &[u8]) -> (&[u8], Self) {
        // Each route is two varints.
        let has_flags = |mut reader: Reader<'_>| {
            reader.bytes().is_some() && std::iter::from_fn(|| reader.varint()).count() % 2 == 1
        };
        match operands {
            [rest @ .., bits @ 1..=3] if has_flags(Reader(BeginOptions::split(operands).1)) => {
                (rest, Self { in_place: bits & 1 != 0, stores_equal: bits & 2 != 0 })
            }
            _ => (operands, Self::default()),
        }
    }

    /// Appends the flags to a begin entry, or to its operands. It must not have flags yet.
    pub(crate) fn append(self, begin: &[u8]) -> Bytes {
        let bits = u8::from(self.in_place) | u8::from(self.stores_equal) << 1;
        [begin, Some(bits).filter(|bits| *bits != 0).as_slice()].concat().into()
    }

    /// The command version that they need.
    pub(in crate::kv) fn version(self) -> u8 {
        match self {
            Self { stores_equal: true, .. } => WATCH_VERSION,
            Self { in_place: true, .. } => EXCERPT_VERSION,
            _ => 0,
        }
    }

    pub(in crate::kv) fn is_in_place(self) -> bool {
        self.in_place
    }

    pub(in crate::kv) fn not_in_place(self) -> Self {
        Self { in_place: false, ..self }
    }

    pub(in crate::kv) fn stores_equal(self) -> bool {
        self.stores_equal
    }
}
