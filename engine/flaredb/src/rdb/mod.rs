//! The file in which Redis keeps a dataset (RDB), written and read. Backups are such files because
//! everybody's tools know them: a backup loads into Redis and Valkey, and their dumps load here.
//!
//! ```text
//! magic      REDIS and four digits of a version, or VALKEY and three
//! records    each begins with a byte: an operation (database, deadline of the next key, end, ...)
//!            or the type of a value, which its key and the value itself follow
//! checksum   CRC-64 of all before it, little-endian; zero if whoever wrote it left it out
//! ```
//!
//! [`Writer`] writes strings and hashes in their plainest form, the one that every version reads.
//! [`Reader`] reads what Redis 2.8 to 8.8 and Valkey up to 9.1 write. FlareDB has strings and
//! hashes: values of other types are read over and named, so that nothing gets lost in silence.
//!
//! Both are streams that hold one key at a time. A file may come from anywhere, so the reader
//! believes no length in it: memory grows with what really arrives.

mod checksum;
mod error;
mod hashes;
mod input;
mod lzf;
mod opcode;
mod packed;
mod payload;
mod reader;
mod skip;
#[cfg(test)]
mod tests;
mod writer;

pub use error::RdbError;
pub use payload::{parse_payload, payload};
pub use reader::Reader;
pub use writer::Writer;

/// The Redis version that FlareDB is compatible with, as reported in RDB files, INFO and HELLO.
pub(crate) const REDIS_VERSION: &str = "7.0.15";

/// The longest string that is read, in bytes: what Redis takes unless it is told otherwise.
pub const STRING_BYTES_MAX: u64 = 512 << 20;

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The number of the database that it was in.
    pub db: u64,
    /// The key.
    pub key: Vec<u8>,
    /// When the key dies, in milliseconds since 1970. It may be over already.
    pub deadline: Option<u64>,
    /// What it holds.
    pub value: Value,
}

/// What a key holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A string.
    String(Vec<u8>),
    /// A hash, which has at least one field.
    Hash(Vec<Field>),
    /// A value of another type, by its name in plain English: it was read over and is not kept.
    Other(&'static str),
}

impl Value {
    /// How long its longest string is, in bytes.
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
    /// Its name.
    pub name: Vec<u8>,
    /// Its value.
    pub value: Vec<u8>,
    /// When this field alone dies, in milliseconds since 1970: Redis 7.4 and Valkey 9 have such
    /// fields. It may be over already.
    pub deadline: Option<u64>,
}
