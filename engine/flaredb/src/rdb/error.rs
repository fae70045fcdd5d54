//! RDB read errors.

use std::io;

use super::STRING_BYTES_MAX;

/// An error while reading an RDB file.
///
/// The reader yields nothing after an error. Each variant says whether the entries read so far can
/// be trusted. Offsets are in bytes from the start of the file.
#[derive(Debug, thiserror::Error)]
pub enum RdbError {
    /// An I/O error. Earlier entries are as stored in the file, but unverified.
    #[error("reading it fails at byte {at}: {error}")]
    Io {
        /// Offset of the failed read.
        at: u64,
        /// The underlying error.
        #[source]
        error: io::Error,
    },
    /// The file is not an RDB file. No entries were read.
    #[error("it begins with neither REDIS nor VALKEY and a version: it is no dump of a dataset")]
    Foreign,
    /// The file is truncated. Earlier entries are unverified, because the checksum is missing.
    #[error("it ends at byte {at}, before its end mark: it was cut short, so copy it again")]
    CutShort {
        /// Offset of the end of the file.
        at: u64,
    },
    /// The file is malformed. Earlier entries may be corrupt too.
    #[error("it is damaged at byte {at}: {what}")]
    Damaged {
        /// Offset of the malformed data.
        at: u64,
        /// Description of the corruption.
        what: &'static str,
    },
    /// A string exceeds the size limit. Earlier entries may be corrupt too.
    #[error(
        "at byte {at} a string of {bytes} bytes is announced, but {STRING_BYTES_MAX} are the most \
         that is read: it is damaged, or holds larger values than fit here"
    )]
    TooLong {
        /// Offset of the string.
        at: u64,
        /// Declared length of the string.
        bytes: u64,
    },
    /// A record has an unknown type and cannot be skipped. Earlier entries are unverified.
    #[error(
        "at byte {at} a record of the unknown type {code} begins: a server newer than this program \
         wrote it (the file has version {version}), or it is damaged"
    )]
    Unknown {
        /// Offset of the record.
        at: u64,
        /// The type byte.
        code: u8,
        /// The version of the file.
        version: u32,
    },
    /// The file was saved during a slot import, so some slots are incomplete.
    #[error(
        "at byte {at} it says that its server was taking over slots from another node, and had \
         only a part of their keys: save it again when the slots have moved"
    )]
    SlotImport {
        /// Offset of the record.
        at: u64,
    },
    /// The checksum does not match. Any earlier entry may be corrupt.
    #[error(
        "its checksum is {written:016x}, but its bytes have {computed:016x}: it is damaged, and \
         nobody can say where"
    )]
    Checksum {
        /// The checksum stored in the file.
        written: u64,
        /// The checksum of the bytes read.
        computed: u64,
    },
    /// The file is an AOF with an RDB preamble. Earlier entries are intact but out of date.
    #[error(
        "commands follow its end at byte {at}: it is an append-only file, and later writes are in \
         those commands; let the server write a dump with SAVE"
    )]
    Commands {
        /// Offset of the first command.
        at: u64,
    },
}
