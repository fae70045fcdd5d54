//! The DUMP and RESTORE payload: an RDB type and value, a 2-byte RDB version, and a checksum.

use std::io;

use super::checksum::Checksum;
use super::reader::Reader;
use super::writer::{FieldTtl, Writer};
use super::{Object, checksum, opcode};

/// The checksum and the version.
const END_BYTES: usize = 10;
/// The version that knows strings and plain hashes as they are written; no server takes one that
/// is newer than itself.
const VERSION: u16 = 9;
/// The first version with the stream type that is written.
const STREAM_VERSION: u16 = 10;
/// The first one with the type of a stream that has consumers.
const CONSUMER_VERSION: u16 = 11;
/// The first one that knows deadlines of fields.
const FADING_VERSION: u16 = 12;
/// The first version of Valkey's own.
const VALKEY: u16 = 80;
/// The maximum size of a payload's contents, in bytes. A compressed string counts in both forms.
const EXPANDED_BYTES_MAX: u64 = 2 * crate::resp::parser::COMMAND_BYTES_MAX as u64;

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
        opcode::STREAM_3 => CONSUMER_VERSION,
        _ => VERSION,
    };
    payload.extend_from_slice(&version.to_le_bytes());
    payload.extend_from_slice(&checksum_of(&payload).to_le_bytes());
    Ok(payload)
}

impl<W: io::Write> Writer<W> {
    /// Starts a file for the payloads of the server that has sent `sample`. Redis and Valkey give
    /// some type numbers different meanings.
    pub(crate) fn for_payloads_like(out: W, sample: &[u8]) -> io::Result<Self> {
        let end = sample.last_chunk::<END_BYTES>();
        let is_valkey = end.is_some_and(|end| u16::from_le_bytes([end[0], end[1]]) >= VALKEY);
        Self::with_field_ttl(out, 0, if is_valkey { FieldTtl::Valkey } else { FieldTtl::Redis })
    }

    /// Writes a key with the value of a DUMP payload, without decoding that.
    pub(crate) fn payload(
        &mut self,
        key: &[u8],
        payload: &[u8],
        deadline: Option<u64>,
    ) -> io::Result<()> {
        let Some(([code, value @ ..], _)) = payload.split_last_chunk::<END_BYTES>() else {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "truncated DUMP payload"));
        };
        self.put_key(*code, key, deadline)?;
        self.put(value)
    }
}

/// A type whose payload is a count and that many elements.
#[derive(Clone, Copy)]
pub(crate) enum Counted {
    Hash,
    List,
    Set,
    SortedSet,
}

/// The state of a payload that is written in parts. The caller keeps its bytes.
pub(crate) struct PartialPayload(Checksum);

impl PartialPayload {
    /// Appends the start of a payload with `count` elements.
    pub(crate) fn begin(kind: Counted, count: u64, out: &mut Vec<u8>) -> Self {
        let code = match kind {
            Counted::Hash => opcode::HASH,
            Counted::List => opcode::LIST,
            Counted::Set => opcode::SET,
            Counted::SortedSet => opcode::ZSET_2,
        };
        let mut payload = Self(checksum::start());
        payload.append(out, |writer| writer.put(&[code]).and_then(|()| writer.put_length(count)));
        payload
    }

    /// Appends the output of `write`, which may fail only if its writer does.
    pub(crate) fn append(
        &mut self,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut Writer<&mut Vec<u8>>) -> io::Result<()>,
    ) {
        let start = out.len();
        let mut writer = Writer::bare(&mut *out);
        let written = write(&mut writer).and_then(|()| writer.into_inner());
        assert!(written.is_ok(), "writing to memory does not fail");
        self.0.update(&out[start..]);
    }

    /// Appends the version and the checksum.
    pub(crate) fn finish(mut self, out: &mut Vec<u8>) {
        self.append(out, |writer| writer.put(&VERSION.to_le_bytes()));
        out.extend_from_slice(&self.0.finalize().to_le_bytes());
    }
}

/// Parses a DUMP payload. Returns `None` if it is corrupt or has an unsupported version.
#[must_use]
pub fn parse_object(payload: &[u8]) -> Option<Object> {
    parse_object_within(payload, EXPANDED_BYTES_MAX)
}

/// Like [`parse_object`], for a value whose strings have at most `bytes_max` together.
pub(crate) fn parse_object_within(payload: &[u8], bytes_max: u64) -> Option<Object> {
    let (value, end) = payload.split_at_checked(payload.len().checked_sub(END_BYTES)?)?;
    let version = u16::from_le_bytes(*end.first_chunk()?);
    let checksum = u64::from_le_bytes(*end.last_chunk()?);
    let summed = &payload[..payload.len() - 8];
    if checksum != 0 && checksum != checksum_of(summed) {
        return None;
    }
    let (code, body) = value.split_first()?;
    let mut reader = Reader::bare(body, u32::from(version), version >= VALKEY, bytes_max);
    let object = reader.object(0, *code).ok()?;
    reader.is_at_end().then_some(object)
}

fn checksum_of(bytes: &[u8]) -> u64 {
    let mut sum = checksum::start();
    sum.update(bytes);
    sum.finalize()
}
