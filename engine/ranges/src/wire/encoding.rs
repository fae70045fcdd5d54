//! Encodes and decodes values with postcard.

use postcard::ser_flavors::{Flavor, Size};
use serde::Serialize;
use serde::de::DeserializeOwned;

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
#[must_use]
pub fn decode<T: DeserializeOwned>(mut bytes: &[u8]) -> Option<T> {
    take(&mut bytes).filter(|_| bytes.is_empty())
}

/// Decodes the value at the start of `bytes`, and advances past it.
pub(crate) fn take<T: DeserializeOwned>(bytes: &mut &[u8]) -> Option<T> {
    let value;
    (value, *bytes) = postcard::take_from_bytes(bytes).ok()?;
    Some(value)
}
