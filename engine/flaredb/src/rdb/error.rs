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
    #[error("failed to read RDB file at byte {at}: {error}")]
    Io {
        /// Offset of the failed read.
        at: u64,
        /// The underlying error.
        #[source]
        error: io::Error,
    },
    /// The file is not an RDB file. No entries were read.
    #[error("not an RDB file: expected a REDIS or VALKEY header with a version")]
    Foreign,
    /// The file is truncated. Earlier entries are unverified, because the checksum is missing.
    #[error("RDB file is truncated at byte {at}; copy it again")]
    CutShort {
        /// Offset of the end of the file.
        at: u64,
    },
    /// The file is malformed. Earlier entries may be corrupt too.
    #[error("RDB file is corrupt at byte {at}: {what}")]
    Damaged {
        /// Offset of the malformed data.
        at: u64,
        /// Description of the corruption.
        what: &'static str,
    },
    /// A string exceeds the size limit. Earlier entries may be corrupt too.
    #[error(
        "RDB string at byte {at} declares {bytes} bytes, above the limit of {STRING_BYTES_MAX}: \
         the file is corrupt or the value is too large"
    )]
    TooLong {
        /// Offset of the string.
        at: u64,
        /// Declared length of the string.
        bytes: u64,
    },
    /// A record has an unknown type and cannot be skipped. Earlier entries are unverified.
    #[error(
        "unknown RDB record type {code} at byte {at} (RDB version {version}): the file is corrupt \
         or was written by a newer server"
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
        "RDB file was saved during a slot import (record at byte {at}) and may lack keys; save it \
         again after the migration finishes"
    )]
    SlotImport {
        /// Offset of the record.
        at: u64,
    },
    /// The checksum does not match. Any earlier entry may be corrupt.
    #[error(
        "RDB file is corrupt: checksum mismatch (stored {written:016x}, computed {computed:016x})"
    )]
    Checksum {
        /// The checksum stored in the file.
        written: u64,
        /// The checksum of the bytes read.
        computed: u64,
    },
    /// The file is an AOF with an RDB preamble. Earlier entries are intact but out of date.
    #[error(
        "file is an AOF: later writes follow the RDB preamble at byte {at}; run SAVE on the \
         source server and use that RDB file"
    )]
    Commands {
        /// Offset of the first command.
        at: u64,
    },
}
