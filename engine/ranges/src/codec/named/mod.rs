//! Values that carry the names of their fields and variants: [`MARK`], and one item of CBOR.
//! `docs/internals/FORMATS.md` has the form of each type.
//!
//! A value that JSON would carry from one type to another arrives as it would there. Unlike JSON,
//! this also keeps bytes, all floats, `Some(None)` and keys of any type.

mod de;
mod fingerprint;
mod ser;
#[cfg(test)]
mod tests;
mod tokens;

use std::any::type_name;
use std::fmt::{self, Display, Write as _};

use minicbor::data::Tag;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::de::Reader;
pub(crate) use self::fingerprint::fingerprint;
use self::ser::Writer;
use super::CodecError;
use crate::limits::DEPTH_MAX;

/// Random bytes, with which no text and no number, length or variant of postcard begins.
pub(super) const PREFIX: [u8; 10] = [0xf5, 0x9c, 0xd3, 0xb8, 0xe7, 0xa1, 0x8e, 0xc6, 0xfb, 0x94];
/// Precedes a named value.
pub(super) const MARK: [u8; 11] = with_prefix(1);
/// Precedes the bytes of a row that begin with [`PREFIX`] by themselves.
pub(super) const ESCAPE: [u8; 11] = with_prefix(0);
/// The tag of a `Some` whose content would otherwise read as `None`.
const SOME: Tag = Tag::new(21_075);
/// A message may quote a whole value.
const MESSAGE_BYTES_MAX: usize = 400;

const fn with_prefix(last: u8) -> [u8; 11] {
    let mut bytes = [last; 11];
    bytes.split_at_mut(PREFIX.len()).0.copy_from_slice(&PREFIX);
    bytes
}

#[inline]
pub(crate) fn is_named(value: &[u8]) -> bool {
    value.starts_with(&MARK)
}

#[inline]
pub(super) fn encode<T: Serialize + ?Sized>(
    subject: &str,
    value: &T,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    out.extend_from_slice(&MARK);
    let mut writer = Writer::new(out);
    let result = value.serialize(&mut writer);
    writer.depth.finish(subject)?;
    result.map_err(|error| error.explain(format_args!("failed to encode the {subject}")))
}

/// Decodes the bytes after the mark.
#[inline]
pub(super) fn decode<T: DeserializeOwned>(subject: &str, body: &[u8]) -> Result<T, CodecError> {
    let mut reader = Reader::new(body);
    loop {
        let result = T::deserialize(&mut reader).and_then(|value| reader.end().map(|()| value));
        reader.depth.finish(subject)?;
        match result {
            Ok(value) => return Ok(value),
            Err(_) if reader.restart_with_typed_keys() => {}
            Err(error) => {
                let name = type_name::<T>();
                return Err(
                    error.explain(format_args!("failed to decode the {subject} as `{name}`"))
                );
            }
        }
    }
}

/// Returns whether a value has neither an infinity nor a NaN, which JSON lacks.
pub fn is_finite(value: &impl Serialize) -> bool {
    let mut out = Vec::new();
    let mut writer = Writer::new(&mut out);
    // The caller's own serializer reports any error.
    let _ = value.serialize(&mut writer);
    !writer.has_non_finite
}

/// The number of structs, variants, options and collections around the current part of a value.
#[derive(Default)]
struct Depth {
    current: usize,
    /// The levels among those that do not count towards the limit.
    uncounted: usize,
    has_refused: bool,
}

impl Depth {
    #[inline]
    fn enter(&mut self) -> Result<(), Error> {
        if self.current >= DEPTH_MAX + self.uncounted {
            self.has_refused = true;
            return Err(Error::new("it is too deep"));
        }
        self.current += 1;
        Ok(())
    }

    #[inline]
    fn leave(&mut self) {
        self.current -= 1;
    }

    /// Fails if any part was refused, also if the value's type has ignored that error.
    #[inline]
    fn finish(&self, subject: &str) -> Result<(), CodecError> {
        if self.has_refused { Err(CodecError::too_deep(subject, DEPTH_MAX)) } else { Ok(()) }
    }
}

#[derive(Debug)]
struct Error(Box<Cause>);

#[derive(Debug)]
struct Cause {
    message: String,
    /// The variants, fields and indexes that lead to the part, the innermost first.
    path: Vec<String>,
    is_unknown_variant: bool,
}

impl Error {
    #[cold]
    fn new(message: impl Display) -> Self {
        Self(Box::new(Cause {
            message: shorten(message),
            path: Vec::new(),
            is_unknown_variant: false,
        }))
    }

    #[cold]
    fn within(mut self, part: impl Display) -> Self {
        self.0.path.push(shorten(part));
        self
    }

    #[cold]
    fn explain(self, operation: fmt::Arguments<'_>) -> CodecError {
        let Cause { message, mut path, is_unknown_variant } = *self.0;
        let mut text = format!("{operation}: ");
        if !path.is_empty() {
            path.reverse();
            let _ = write!(text, "field `{}`: ", shorten(path.join(".")));
        }
        text += &message;
        if is_unknown_variant {
            CodecError::UnknownVariant(text)
        } else {
            CodecError::Malformed(text)
        }
    }
}

fn shorten(text: impl Display) -> String {
    let mut text = text.to_string();
    text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
    text
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)
    }
}

impl std::error::Error for Error {}

impl serde::ser::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        Self::new(message)
    }
}

impl serde::de::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        Self::new(message)
    }

    fn unknown_variant(variant: &str, _: &'static [&'static str]) -> Self {
        let mut error = Self::new(format_args!("unknown variant `{}`", variant.escape_debug()));
        error.0.is_unknown_variant = true;
        error
    }
}

impl From<minicbor::decode::Error> for Error {
    fn from(error: minicbor::decode::Error) -> Self {
        Self::new(format_args!("it is corrupt: {error}"))
    }
}
