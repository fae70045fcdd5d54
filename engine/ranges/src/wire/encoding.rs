//! Encodes and decodes values with postcard.

use std::io;

use postcard::ser_flavors::{Flavor, Size};
use serde::de::DeserializeOwned;
use serde::{Serialize, Serializer};

/// Has postcard append to a buffer.
struct Appender<'a>(&'a mut Vec<u8>);

impl Flavor for Appender<'_> {
    type Output = ();

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        // Most varints have one byte, which is not worth a call of `memcpy`.
        match bytes {
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

#[inline]
pub(crate) fn try_append(out: &mut Vec<u8>, value: &impl Serialize) -> postcard::Result<()> {
    postcard::serialize_with_flavor(value, Appender(out))
}

/// Appends one of this crate's own types.
pub(crate) fn append(out: &mut Vec<u8>, value: &impl Serialize) {
    let written = try_append(out, value);
    assert!(written.is_ok(), "the types of this crate always serialize");
}

/// Encodes one of this crate's own types.
pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let bytes = postcard::serialize_with_flavor(value, Size::default()).unwrap_or(0);
    let mut out = Vec::with_capacity(bytes);
    append(&mut out, value);
    out
}

/// Decodes a reply, or returns `None` if it is malformed.
pub(crate) fn decode<T: DeserializeOwned>(mut bytes: &[u8]) -> Option<T> {
    take(&mut bytes).filter(|_| bytes.is_empty())
}

/// Decodes the value at the start of `bytes`, and advances past it.
pub(crate) fn take<T: DeserializeOwned>(bytes: &mut &[u8]) -> Option<T> {
    let value;
    (value, *bytes) = postcard::take_from_bytes(bytes).ok()?;
    Some(value)
}

/// Decodes the start of a value from the database.
pub(crate) fn decode_stored<T: DeserializeOwned>(mut bytes: &[u8]) -> io::Result<T> {
    take_stored(&mut bytes)
}

/// Like [`decode_stored`], and advances past the value.
pub(crate) fn take_stored<T: DeserializeOwned>(bytes: &mut &[u8]) -> io::Result<T> {
    take(bytes).ok_or_else(|| {
        let message = format!("the database has a corrupt {}", std::any::type_name::<T>());
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

/// The log's time at the end of a record, an entry or a reply. It is omitted while a range has
/// none, so the bytes are those of earlier formats.
#[derive(Clone, Copy)]
pub(crate) struct TrailingTime(pub(crate) u64);

impl TrailingTime {
    /// Returns the time in the rest of the bytes, or zero.
    pub(crate) fn decode(rest: &[u8]) -> u64 {
        decode(rest).unwrap_or(0)
    }
}

impl Serialize for TrailingTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0 == 0 { serializer.serialize_unit() } else { serializer.serialize_u64(self.0) }
    }
}
