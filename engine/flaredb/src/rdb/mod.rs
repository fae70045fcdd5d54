//! Reads and writes Redis RDB files. Backups use this format, so they load into Redis and Valkey,
//! and dumps from those servers load into FlareDB.
//!
//! ```text
//! magic      REDIS and a four-digit version, or VALKEY and a three-digit version
//! records    an opcode (database, expiry of the next key, end, ...) with its operands,
//!            or a value type followed by the key and the value
//! checksum   CRC-64 of all preceding bytes, little-endian; zero if disabled; since version 5
//! ```
//!
//! [`Writer`] uses the plain encodings, which all versions read, and the stream encoding of Redis
//! 7.0, or 7.2 for a stream with consumers. [`Reader`] reads files from Redis up to 8.8 and Valkey
//! up to 9.1. It reports values of unsupported types as [`Value::Other`] instead of dropping them
//! silently.
//!
//! [`Entry`] and [`Value`] cover strings and hashes. [`ObjectEntry`] and [`Object`] also cover
//! lists, sets, sorted sets and streams.
//!
//! Both stream one key at a time. The reader does not trust declared lengths: it allocates memory
//! as the data arrives.

mod checksum;
#[cfg(test)]
mod collection_tests;
mod collections;
mod commands;
mod error;
mod extensions;
mod groups;
mod hashes;
mod input;
mod listpack;
mod lzf;
mod object;
mod opcode;
mod packed;
mod payload;
mod reader;
mod skip;
mod stream;
#[cfg(test)]
mod tests;
mod writer;

pub use error::RdbError;
pub(crate) use extensions::Extensions;
pub use groups::ConsumerGroup;
pub(crate) use groups::{Consumer, PendingEntry};
pub use object::{Object, ObjectEntry, Strings};
pub(crate) use payload::{Counted, PartialPayload, parse_object_within};
pub use payload::{parse_object, parse_payload, payload};
pub use reader::Reader;
pub use stream::{Stream, StreamId, StreamMetadata};
pub(crate) use writer::FieldTtl;
pub use writer::Writer;

/// The auxiliary field with the users of a FlareDB backup.
pub(crate) const USERS_FIELD: &[u8] = b"flaredb-users";

/// The Redis version that FlareDB is compatible with, as reported in RDB files, INFO and HELLO.
pub(crate) const REDIS_VERSION: &str = flaredb_lua::REDIS_VERSION;

/// Maximum string length that is read, in bytes: the default `proto-max-bulk-len` of Redis.
pub const STRING_BYTES_MAX: u64 = 512 << 20;

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The Redis database number.
    pub db: u64,
    /// The key.
    pub key: Vec<u8>,
    /// Expiry time in Unix milliseconds, possibly in the past.
    pub deadline: Option<u64>,
    /// The value.
    pub value: Value,
}

/// A value read from an RDB file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A string.
    String(Vec<u8>),
    /// A hash, which has at least one field.
    Hash(Vec<Field>),
    /// The type name of any other value, whose contents were skipped.
    Other(&'static str),
}

impl Value {
    /// The name of [`Value::Other`] for all module types.
    pub(crate) const MODULE: &str = "module value";

    /// Returns the length of the longest string, field name or field value, in bytes.
    #[must_use]
    pub fn longest(&self) -> usize {
        let of_field = |field: &Field| field.name.len().max(field.value.len());
        match self {
            Self::String(value) => value.len(),
            Self::Hash(fields) => fields.iter().map(of_field).max().unwrap_or(0),
            Self::Other(_) => 0,
        }
    }
}

/// A field of a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    /// The field name.
    pub name: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// Expiry time of the field in Unix milliseconds, possibly in the past. Written by Redis 7.4,
    /// Valkey 9 and later.
    pub deadline: Option<u64>,
}
