//! Reads CBOR as any type that JSON would give for it.

mod parts;

use minicbor::Decoder;
use serde::de::{self, Deserializer, Error as _, IntoDeserializer, Unexpected, Visitor};

use self::parts::{Entries, Items, Variant};
use super::tokens::{Length, Token, is_absent, rest};
use super::{Depth, Error};
use crate::limits::DEPTH_MAX;

type Name = &'static str;

/// The place of the next token. JSON has only text as keys, so a key may change to or from text.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Value,
    MapKey,
    /// In a map that serde buffers, whose type is not known yet.
    BufferedKey,
    FieldName,
    /// In a byte string that is read as a list.
    Byte(u8),
}

impl Token<'_> {
    fn key_text_in(self, place: Place) -> Option<String> {
        if place == Place::Value { None } else { self.key_text() }
    }
}

/// The form of a buffered key that is a number or a boolean.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keys {
    /// As in JSON.
    Text {
        has_converted: bool,
    },
    Typed,
}

pub(super) struct Reader<'de> {
    input: Decoder<'de>,
    pub(super) depth: Depth,
    place: Place,
    keys: Keys,
}

impl<'de> Reader<'de> {
    #[inline]
    pub(super) fn new(input: &'de [u8]) -> Self {
        let (depth, keys) = (Depth::default(), Keys::Text { has_converted: false });
        Self { input: Decoder::new(input), depth, place: Place::Value, keys }
    }

    #[inline]
    pub(super) fn end(&self) -> Result<(), Error> {
        match rest(&self.input) {
            [] => Ok(()),
            _ => Err(Error::new("it is longer than its type")),
        }
    }

    /// Serde buffers a tagged, untagged or flattened value before it knows the types of its keys,
    /// and then cannot read a number from text. Returns whether a second attempt may succeed.
    #[cold]
    pub(super) fn restart_with_typed_keys(&mut self) -> bool {
        let has_converted = self.keys == Keys::Text { has_converted: true };
        *self = Self { keys: Keys::Typed, ..Self::new(self.input.input()) };
        has_converted
    }

    /// Returns the next token, and its place.
    #[inline]
    fn next(&mut self) -> Result<(Token<'de>, Place), Error> {
        match std::mem::replace(&mut self.place, Place::Value) {
            Place::Byte(byte) => Ok((Token::Unsigned(byte.into()), Place::Value)),
            place => Ok((Token::read(&mut self.input)?, place)),
        }
    }

    /// Returns the next token for a type that wants a number or a boolean.
    #[inline]
    fn next_scalar(&mut self) -> Result<Token<'de>, Error> {
        Ok(match self.next()? {
            (token @ Token::Text(text), Place::MapKey | Place::BufferedKey) => {
                Token::of_key_text(text).unwrap_or(token)
            }
            (token, _) => token,
        })
    }

    #[inline]
    fn part<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        self.depth.enter()?;
        let result = read(self);
        self.depth.leave();
        result
    }

    /// Passes any value to a visitor. Bytes are a list, as in JSON.
    fn visit<V: Visitor<'de>>(&mut self, token: Token<'de>, to: V) -> Result<V::Value, Error> {
        match token {
            Token::Null => to.visit_unit(),
            Token::Some => self.part(|reader| to.visit_some(reader)),
            Token::Bool(value) => to.visit_bool(value),
            Token::Unsigned(value) => to.visit_u64(value),
            Token::Signed(value) => to.visit_i64(value),
            Token::LargeUnsigned(value) => to.visit_u128(value),
            Token::LargeSigned(value) => to.visit_i128(value),
            Token::F32(value) => to.visit_f64(widen(value)),
            Token::F64(value) => to.visit_f64(value),
            Token::Text(text) => to.visit_borrowed_str(text),
            Token::Bytes(_) | Token::Array(_) => self.visit_list(token, to),
            Token::Map(length) => self.visit_map(length, Place::BufferedKey, to),
        }
    }

    #[inline]
    fn visit_number<V: Visitor<'de>>(token: Token<'de>, to: V) -> Result<V::Value, Error> {
        match token {
            Token::Unsigned(value) => to.visit_u64(value),
            Token::Signed(value) => to.visit_i64(value),
            Token::LargeUnsigned(value) => to.visit_u128(value),
            Token::LargeSigned(value) => to.visit_i128(value),
            Token::F32(value) => to.visit_f64(widen(value)),
            Token::F64(value) => to.visit_f64(value),
            _ => Err(mismatch(token, &to)),
        }
    }

    #[inline]
    fn visit_list<V: Visitor<'de>>(&mut self, token: Token<'de>, to: V) -> Result<V::Value, Error> {
        let (left, bytes) = match token {
            Token::Array(length) => (length, &[][..]),
            Token::Bytes(bytes) => (Length(Some(bytes.len() as u64)), bytes),
            _ => return Err(mismatch(token, &to)),
        };
        let mut items = Items { reader: self, left, bytes, count: 0 };
        let value = to.visit_seq(&mut items)?;
        items.left.finish(&mut self.input).map(|()| value)
    }

    #[inline]
    fn visit_map<V: Visitor<'de>>(
        &mut self,
        left: Length,
        key_place: Place,
        to: V,
    ) -> Result<V::Value, Error> {
        let mut entries = Entries { reader: self, left, key_place, key_position: 0 };
        let value = to.visit_map(&mut entries)?;
        entries.left.finish(&mut self.input).map(|()| value)
    }

    /// Adds the key or the variant at `position` to the path of an error.
    #[cold]
    fn locate(&self, error: Error, position: usize) -> Error {
        match Token::read(&mut Decoder::new(&self.input.input()[position..])) {
            Ok(Token::Text(name)) => error.within(name.escape_debug()),
            token => error.within(token.ok().and_then(Token::key_text).unwrap_or("?".into())),
        }
    }
}

#[cold]
fn mismatch(token: Token<'_>, expected: &dyn de::Expected) -> Error {
    Error::invalid_type(token.unexpected(), expected)
}

/// Returns the double with the same decimal digits, so that 0.1 stays 0.1.
fn widen(value: f32) -> f64 {
    let decimal = serde_json::to_string(&value).ok().and_then(|text| text.parse().ok());
    decimal.filter(|wide: &f64| *wide as f32 == value).unwrap_or(value.into())
}

macro_rules! integers {
    ($($method:ident)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            Reader::visit_number(self.next_scalar()?, visitor)
        }
    )*};
}

macro_rules! like {
    ($($method:ident($($type:ty),*) => $other:ident;)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $(_: $type,)* visitor: V) -> Result<V::Value, Error> {
            self.$other(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    integers! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
    }

    like! {
        deserialize_char() => deserialize_str;
        deserialize_string() => deserialize_str;
        deserialize_byte_buf() => deserialize_bytes;
        deserialize_unit_struct(Name) => deserialize_unit;
        deserialize_tuple(usize) => deserialize_seq;
        deserialize_tuple_struct(Name, usize) => deserialize_seq;
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let (token, place) = self.next()?;
        let key_text = (place == Place::BufferedKey).then(|| token.key_text()).flatten();
        match (key_text, token) {
            (Some(text), _) if self.keys != Keys::Typed => {
                self.keys = Keys::Text { has_converted: true };
                visitor.visit_string(text)
            }
            // Serde would take an unsigned key for the position of a field.
            (Some(_), Token::Unsigned(key)) if let Ok(key) = key.try_into() => {
                visitor.visit_i64(key)
            }
            // The map around the fields of a variant was no level when it was written.
            (_, Token::Map(Length(Some(1)))) if self.depth.uncounted < DEPTH_MAX => {
                self.depth.uncounted += 1;
                let value = self.visit(token, visitor);
                self.depth.uncounted -= 1;
                value
            }
            _ => self.visit(token, visitor),
        }
    }

    #[inline]
    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next_scalar()? {
            Token::Bool(value) => visitor.visit_bool(value),
            token => Err(mismatch(token, &visitor)),
        }
    }

    #[inline]
    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next_scalar()? {
            Token::F32(value) => visitor.visit_f32(value),
            Token::F64(value) if value.is_finite() && (value as f32).is_infinite() => {
                Err(Error::invalid_value(Unexpected::Float(value), &visitor))
            }
            token @ Token::LargeUnsigned(value) if (value as f32).is_infinite() => {
                Err(Error::invalid_value(token.unexpected(), &visitor))
            }
            Token::LargeUnsigned(value) => visitor.visit_f32(value as f32),
            Token::LargeSigned(value) => visitor.visit_f32(value as f32),
            token => Reader::visit_number(token, visitor),
        }
    }

    #[inline]
    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next_scalar()? {
            Token::LargeUnsigned(value) => visitor.visit_f64(value as f64),
            Token::LargeSigned(value) => visitor.visit_f64(value as f64),
            token => Reader::visit_number(token, visitor),
        }
    }

    #[inline]
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next()? {
            (Token::Text(text), _) => visitor.visit_borrowed_str(text),
            (token, place) => match token.key_text_in(place) {
                Some(text) => visitor.visit_string(text),
                None => Err(mismatch(token, &visitor)),
            },
        }
    }

    /// A number must not select a field or a variant by its position.
    #[inline]
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.place {
            // The struct has a flattened field, which may take any key.
            Place::MapKey => {
                self.place = Place::BufferedKey;
                self.deserialize_any(visitor)
            }
            _ => self.deserialize_str(visitor),
        }
    }

    #[inline]
    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next()? {
            (Token::Bytes(bytes), _) => visitor.visit_borrowed_bytes(bytes),
            (Token::Text(text), _) => visitor.visit_borrowed_bytes(text.as_bytes()),
            (token, place) => match token.key_text_in(place) {
                Some(text) => visitor.visit_bytes(text.as_bytes()),
                None => self.visit_list(token, visitor),
            },
        }
    }

    #[inline]
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if !matches!(self.place, Place::Byte(_)) && is_absent(rest(&self.input)) {
            match self.next()?.0 {
                Token::Null => return visitor.visit_none(),
                Token::Some => {}
                token => return Err(mismatch(token, &visitor)),
            }
        }
        self.part(|reader| visitor.visit_some(reader))
    }

    #[inline]
    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next()?.0 {
            Token::Null => visitor.visit_unit(),
            token => Err(mismatch(token, &visitor)),
        }
    }

    #[inline]
    fn deserialize_newtype_struct<V>(self, _: Name, visitor: V) -> Result<V::Value, Error>
    where
        V: Visitor<'de>,
    {
        self.part(|reader| visitor.visit_newtype_struct(reader))
    }

    #[inline]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let (token, _) = self.next()?;
        self.visit_list(token, visitor)
    }

    #[inline]
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next()?.0 {
            Token::Map(length) => self.visit_map(length, Place::MapKey, visitor),
            token => Err(mismatch(token, &visitor)),
        }
    }

    #[inline]
    fn deserialize_struct<V>(self, _: Name, _: &'static [Name], to: V) -> Result<V::Value, Error>
    where
        V: Visitor<'de>,
    {
        match self.next()?.0 {
            Token::Map(length) => self.visit_map(length, Place::FieldName, to),
            token => self.visit_list(token, to),
        }
    }

    #[inline]
    fn deserialize_enum<V>(self, _: Name, _: &'static [Name], to: V) -> Result<V::Value, Error>
    where
        V: Visitor<'de>,
    {
        match self.next()? {
            (Token::Text(name), _) => to.visit_enum(name.into_deserializer()),
            (Token::Map(mut left), _) => {
                if !left.advance(&mut self.input) {
                    return Err(Error::invalid_length(0, &to));
                }
                let name_position = self.input.position();
                let value = to.visit_enum(Variant { reader: self, name_position })?;
                left.finish(&mut self.input).map(|()| value)
            }
            (token, place) => match token.key_text_in(place) {
                Some(name) => to.visit_enum(name.into_deserializer()),
                None => Err(mismatch(token, &to)),
            },
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if !matches!(std::mem::replace(&mut self.place, Place::Value), Place::Byte(_)) {
            self.input.skip()?;
        }
        visitor.visit_unit()
    }
}
