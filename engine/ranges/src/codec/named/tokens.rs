//! Reads CBOR one token at a time.

use minicbor::Decoder;
use minicbor::data::{IanaTag, Type};
use serde::de::Unexpected;

use super::{Error, SOME};

const NULL: u8 = 0xf6;
const BREAK: u8 = 0xff;

/// A scalar, or the start of a value with parts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Token<'de> {
    Null,
    Some,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    /// These two do not fit the ones above.
    LargeUnsigned(u128),
    LargeSigned(i128),
    F32(f32),
    F64(f64),
    Text(&'de str),
    Bytes(&'de [u8]),
    Array(Length),
    Map(Length),
}

/// The number of the items that an array or a map has left. `None` until it reaches its end marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Length(pub(super) Option<u64>);

impl Length {
    /// Returns whether another item follows, and counts it.
    #[inline]
    pub(super) fn advance(&mut self, input: &mut Decoder<'_>) -> bool {
        match self.0 {
            Some(0) => return false,
            Some(left) => self.0 = Some(left - 1),
            None if rest(input).first() == Some(&BREAK) => {
                input.set_position(input.position() + 1);
                self.0 = Some(0);
                return false;
            }
            None => return !rest(input).is_empty(),
        }
        true
    }

    /// Fails unless all items have been read.
    #[inline]
    pub(super) fn finish(mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        match (self.advance(input), self.0) {
            (false, Some(_)) => Ok(()),
            (false, None) => Err(minicbor::decode::Error::end_of_input().into()),
            (true, _) => Err(Error::new("it has more items than its type")),
        }
    }
}

#[inline]
pub(super) fn rest<'de>(input: &Decoder<'de>) -> &'de [u8] {
    &input.input()[input.position()..]
}

/// Returns whether an encoded value is null, within any number of [`SOME`] tags.
#[inline]
pub(super) fn is_absent(value: &[u8]) -> bool {
    const TAG_OF_TWO_BYTES: u8 = 0xd9;
    // No other tag of that size is written.
    matches!(value.first(), Some(&(NULL | TAG_OF_TWO_BYTES)))
}

impl<'de> Token<'de> {
    pub(super) fn read(input: &mut Decoder<'de>) -> Result<Self, Error> {
        // Each item takes a byte, so no loop over a corrupt length is longer than the input.
        let checked = |length: Option<u64>, input: &Decoder<'_>| match length {
            Some(items) if items > rest(input).len() as u64 => {
                Err(minicbor::decode::Error::end_of_input())
            }
            _ => Ok(Length(length)),
        };
        Ok(match input.datatype()? {
            Type::Null => input.null().map(|()| Self::Null)?,
            Type::Bool => Self::Bool(input.bool()?),
            Type::U8 | Type::U16 | Type::U32 | Type::U64 => Self::Unsigned(input.u64()?),
            Type::I8 | Type::I16 | Type::I32 | Type::I64 => Self::Signed(input.i64()?),
            Type::Int => Self::LargeSigned(input.i128()?),
            Type::F32 => Self::F32(input.f32()?),
            Type::F64 => Self::F64(input.f64()?),
            Type::String => Self::Text(input.str()?),
            Type::Bytes => Self::Bytes(input.bytes()?),
            Type::Array | Type::ArrayIndef => Self::Array(checked(input.array()?, input)?),
            Type::Map | Type::MapIndef => Self::Map(checked(input.map()?, input)?),
            Type::Tag => match input.probe().tag()? {
                SOME => input.tag().map(|_| Self::Some)?,
                tag if tag == IanaTag::PosBignum.tag() => Self::LargeUnsigned(input.u128()?),
                _ => Self::LargeSigned(input.i128()?),
            },
            other => return Err(minicbor::decode::Error::type_mismatch(other).into()),
        })
    }

    /// Returns the text that JSON has for a key that is a number or a boolean.
    pub(super) fn key_text(self) -> Option<String> {
        match self {
            Self::Bool(value) => Some(value.to_string()),
            Self::Unsigned(value) => Some(value.to_string()),
            Self::Signed(value) => Some(value.to_string()),
            Self::LargeUnsigned(value) => Some(value.to_string()),
            Self::LargeSigned(value) => Some(value.to_string()),
            Self::F32(value) if value.is_finite() => serde_json::to_string(&value).ok(),
            Self::F64(value) if value.is_finite() => serde_json::to_string(&value).ok(),
            _ => None,
        }
    }

    /// The inverse of [`Token::key_text`].
    pub(super) fn of_key_text(text: &str) -> Option<Self> {
        let exact = [
            text.parse().ok().map(Self::Bool),
            text.parse().ok().map(Self::Unsigned),
            text.parse().ok().map(Self::Signed),
            text.parse().ok().map(Self::LargeUnsigned),
            text.parse().ok().map(Self::LargeSigned),
        ];
        // Two texts, such as "7" and "07", must not become one key.
        let exact = exact.into_iter().flatten().find(|it| it.key_text().as_deref() == Some(text));
        exact.or_else(|| {
            serde_json::from_str(text).ok().filter(|_| text.trim() == text).map(Self::F64)
        })
    }

    pub(super) fn unexpected(self) -> Unexpected<'de> {
        match self {
            Self::Null => Unexpected::Unit,
            Self::Some => Unexpected::Option,
            Self::Bool(value) => Unexpected::Bool(value),
            Self::Unsigned(value) => Unexpected::Unsigned(value),
            Self::Signed(value) => Unexpected::Signed(value),
            Self::LargeUnsigned(_) | Self::LargeSigned(_) => Unexpected::Other("large integer"),
            Self::F32(value) => Unexpected::Float(value.into()),
            Self::F64(value) => Unexpected::Float(value),
            Self::Text(text) => Unexpected::Str(text),
            Self::Bytes(bytes) => Unexpected::Bytes(bytes),
            Self::Array(_) => Unexpected::Seq,
            Self::Map(_) => Unexpected::Map,
        }
    }
}
