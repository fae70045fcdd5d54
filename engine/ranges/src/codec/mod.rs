//! Encodes and decodes the service's types. See decision 0184.
//!
//! A [`named`] value starts with a mark. Any other is [`positional`], as release 0.1.4 wrote all.

mod named;
mod positional;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::named::is_finite;
pub(crate) use self::named::{fingerprint, is_named};
pub(crate) use self::positional::{has_lacked_stack, on_this_stack, with_enough_stack};
use crate::error::Failure;
use crate::limits::{DEPTH_MAX, FORMAT_1_DEPTH_MAX};
use crate::wire::Fault;

/// The form in which a value is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Named,
    /// For release 0.1.4, and for the entries in its logs. A limit above [`DEPTH_MAX`] needs
    /// [`with_enough_stack`].
    Positional {
        depth_max: usize,
    },
}

impl Encoding {
    pub(crate) const POSITIONAL: Self = Self::Positional { depth_max: DEPTH_MAX };

    /// Returns the encoding of `input`, which its sender can read.
    #[inline]
    pub(crate) fn of(input: &[u8], depth_max: usize) -> Self {
        if is_named(input) { Self::Named } else { Self::Positional { depth_max } }
    }
}

/// The reason that a value was not encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error("{0}")]
    Malformed(String),
    #[error("{0}")]
    TooDeep(String),
    /// The value has a variant that its type lacks in this program.
    #[error("{0}")]
    UnknownVariant(String),
}

impl CodecError {
    #[cold]
    fn too_deep(subject: &str, limit: usize) -> Self {
        Self::TooDeep(format!("the {subject} is nested too deeply; the limit is {limit} levels"))
    }

    /// Adds the place of a stored value to the text. No later request would read it either.
    pub(crate) fn at(self, place: &str) -> Self {
        match self {
            Self::TooDeep(text) => Self::TooDeep(format!("{text} ({place})")),
            Self::Malformed(text) | Self::UnknownVariant(text) => {
                Self::Malformed(format!("{text} ({place})"))
            }
        }
    }
}

const SENDER_IS_NEWER: &str = "if its sender is newer, upgrade all nodes";

impl From<CodecError> for Fault {
    fn from(error: CodecError) -> Self {
        match error {
            CodecError::Malformed(text) => Self::Malformed(text),
            CodecError::TooDeep(text) => Self::TooLarge(text),
            CodecError::UnknownVariant(text) => Self::TooNew(format!("{text}; {SENDER_IS_NEWER}")),
        }
    }
}

impl From<CodecError> for Failure {
    fn from(error: CodecError) -> Self {
        match error {
            CodecError::Malformed(text) => Self::Malformed(text),
            CodecError::TooDeep(text) => Self::TooLarge(text),
            CodecError::UnknownVariant(text) => Self::TooNew(format!("{text}; {SENDER_IS_NEWER}")),
        }
    }
}

/// Encodes a value of the service. `subject` names it in the error.
pub(crate) fn encode<T: Serialize + ?Sized>(
    subject: &str,
    value: &T,
    encoding: Encoding,
) -> Result<Vec<u8>, CodecError> {
    /// Most values fit into this.
    const CAPACITY: usize = 128;

    let mut out = Vec::with_capacity(CAPACITY);
    encode_into(subject, value, encoding, &mut out).map(|()| out)
}

/// Like [`encode`], but appends to `out`, which may keep a part of the value after an error.
#[inline]
pub(crate) fn encode_into<T: Serialize + ?Sized>(
    subject: &str,
    value: &T,
    encoding: Encoding,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    match encoding {
        Encoding::Named => named::encode(subject, value, out),
        Encoding::Positional { depth_max } => positional::encode(subject, value, depth_max, out),
    }
}

/// The inverse of [`encode`]. `depth_max` is the limit for a positional value.
#[inline]
pub(crate) fn decode<T: DeserializeOwned>(
    subject: &str,
    bytes: &[u8],
    depth_max: usize,
) -> Result<T, CodecError> {
    match bytes.strip_prefix(&named::MARK) {
        Some(body) => named::decode(subject, body),
        None => positional::decode(subject, bytes, depth_max),
    }
}

/// Returns a value of type `T` in another encoding, unless one of the two does not decode.
pub(crate) fn convert<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    encoding: Encoding,
) -> Option<Vec<u8>> {
    let read = |bytes: &[u8]| decode::<T>("value", bytes, DEPTH_MAX).ok();
    encode("value", &read(bytes)?, encoding).ok().filter(|converted| read(converted).is_some())
}

/// Returns the stored form of bytes that a service has put. It is never a named value.
#[inline]
pub(crate) fn escape(bytes: Vec<u8>) -> Vec<u8> {
    if needs_escape(&bytes) { [&named::ESCAPE[..], &bytes].concat() } else { bytes }
}

#[inline]
fn needs_escape(bytes: &[u8]) -> bool {
    bytes.starts_with(&named::PREFIX)
}

/// The inverse of [`escape`].
#[inline]
pub(crate) fn unescape(mut stored: Vec<u8>) -> Vec<u8> {
    if stored.starts_with(&named::ESCAPE) {
        stored.drain(..named::ESCAPE.len());
    }
    stored
}

/// Decodes the stored form of a row.
#[inline]
pub(crate) fn decode_row<T: DeserializeOwned>(stored: &[u8]) -> Result<T, CodecError> {
    match stored.strip_prefix(&named::ESCAPE) {
        Some(bytes) => decode_escaped(bytes),
        None => decode("row", stored, FORMAT_1_DEPTH_MAX),
    }
}

/// Bytes that were put are positional, unless the service has copied them from a stored value.
#[cold]
fn decode_escaped<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let copied = bytes.strip_prefix(&named::MARK).map(|body| named::decode("row", body));
    match (positional::decode("row", bytes, DEPTH_MAX), copied) {
        (Ok(_), Some(Ok(_))) => Err(CodecError::Malformed(
            "the row is valid both as postcard and as the copy of a stored value; copy values with \
             `load` and `store`"
                .to_owned(),
        )),
        (Err(_), Some(copied)) => copied,
        (positional, _) => positional,
    }
}
