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
//! up to 9.1. It reports values of unsupported types as [`Object::Other`] instead of dropping them
//! silently.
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
pub use payload::{parse_object, payload};
pub use reader::Reader;
pub use stream::{Stream, StreamId, StreamMetadata};
pub(crate) use writer::FieldTtl;
pub use writer::Writer;

/// The auxiliary field with the users of a FlareDB backup.
pub(crate) const USERS_FIELD: &[u8] = b"flaredb-users";

/// The Redis version that FlareDB is compatible with, as reported in RDB files, INFO and HELLO.
pub(crate) const REDIS_VERSION: &str = flaredb_lua::REDIS_VERSION;

/// Maximum string length that is read, in bytes: the default `proto-max-bulk-len` of Redis.
pub(crate) const STRING_BYTES_MAX: u64 = 512 << 20;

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
