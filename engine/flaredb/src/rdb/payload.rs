//! The DUMP and RESTORE payload: an RDB type and value, a 2-byte RDB version, and a checksum.

use std::io;

use super::reader::Reader;
use super::writer::Writer;
use super::{Object, Value, checksum, opcode};

/// The checksum and the version.
const END_BYTES: usize = 10;
/// The version that knows strings and plain hashes as they are written; no server takes one that
/// is newer than itself.
const VERSION: u16 = 9;
/// The first version with the stream type that is written.
const STREAM_VERSION: u16 = 10;
/// The first one that knows deadlines of fields.
const FADING_VERSION: u16 = 12;
/// The first version of Valkey's own.
const VALKEY: u16 = 80;
/// What a payload may hold, in bytes: a short one can expand to a long value, for which everybody
/// else would wait.
const EXPANDED_BYTES_MAX: u64 = 8 << 20;

/// Builds a DUMP payload. `write` must write one value, with an empty key and no expiry.
///
/// # Errors
/// Returns any error from `write`.
pub fn payload(write: impl FnOnce(&mut Writer<Vec<u8>>) -> io::Result<()>) -> io::Result<Vec<u8>> {
    let mut writer = Writer::bare(Vec::new());
    write(&mut writer)?;
    let mut payload = writer.into_inner()?;
    // The length of the key stands behind the type.
    payload.remove(1);
    let version = match payload[0] {
        opcode::FADING_HASH => FADING_VERSION,
        opcode::STREAM_2 => STREAM_VERSION,
        _ => VERSION,
    };
    payload.extend_from_slice(&version.to_le_bytes());
    payload.extend_from_slice(&checksum_of(&payload).to_le_bytes());
    Ok(payload)
}

/// Like [`parse_object`], but reports a list, set, sorted set or stream as [`Value::Other`].
#[must_use]
pub fn parse_payload(payload: &[u8]) -> Option<Value> {
    parse_object(payload).map(Object::into_value)
}

/// Parses a DUMP payload. Returns `None` if it is corrupt or has an unsupported version.
#[must_use]
pub fn parse_object(payload: &[u8]) -> Option<Object> {
    let (value, end) = payload.split_at_checked(payload.len().checked_sub(END_BYTES)?)?;
    let version = u16::from_le_bytes(*end.first_chunk()?);
    let checksum = u64::from_le_bytes(*end.last_chunk()?);
    let summed = &payload[..payload.len() - 8];
    if checksum != 0 && checksum != checksum_of(summed) {
        return None;
    }
    let (code, body) = value.split_first()?;
    let mut reader = Reader::bare(body, u32::from(version), version >= VALKEY, EXPANDED_BYTES_MAX);
    let object = reader.object(0, *code).ok()?;
    reader.is_at_end().then_some(object)
}

fn checksum_of(bytes: &[u8]) -> u64 {
    let mut sum = checksum::start();
    sum.update(bytes);
    sum.finalize()
}
