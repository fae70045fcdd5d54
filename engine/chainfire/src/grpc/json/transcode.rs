//! Table-driven transcoding between JSON and protobuf. Both directions stream, because an
//! intermediate value tree could take a hundred times the memory of the text.

use std::borrow::Cow;
use std::fmt::{self, Write};

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// Older versions of etcd require full padding; later ones are as lenient as this decoder.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Decodes Base64. Some clients insert line breaks, and some use the URL-safe alphabet.
fn bytes_of(text: &str) -> Option<Vec<u8>> {
    let plain = |letter| match letter {
        b'-' => b'+',
        b'_' => b'/',
        letter => letter,
    };
    let letters = text.bytes().filter(|letter| !b"\r\n".contains(letter)).map(plain);
    BASE64.decode(letters.collect::<Vec<_>>()).ok()
}

/// The type of a field.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Signed,
    Unsigned,
    /// An unsigned 32-bit integer.
    Small,
    Flag,
    Text,
    Bytes,
    /// An enum, whose value is an index into these names.
    Name(&'static [&'static str]),
    Inner(&'static [Field]),
}

/// A field of a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) tag: u32,
    pub(super) kind: Kind,
    pub(super) many: bool,
}

/// Names are written in two ways: `range_end` and `rangeEnd`.
fn is_same(name: &str, other: &str) -> bool {
    let mut begins = false;
    let letters = name.chars().filter_map(|letter| {
        let begun = std::mem::replace(&mut begins, letter == '_');
        (letter != '_').then_some(if begun { letter.to_ascii_uppercase() } else { letter })
    });
    name == other || letters.eq(other.chars())
}

/// Reads a message with these fields from JSON, and appends its wire encoding to the buffer.
pub(super) struct ToWire<'a>(pub(super) &'static [Field], pub(super) &'a mut BytesMut);

impl<'de> DeserializeSeed<'de> for ToWire<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, text: D) -> Result<(), D::Error> {
        text.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ToWire<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut message: A) -> Result<(), A::Error> {
        while let Some(name) = message.next_key::<Cow<'de, str>>()? {
            match self.0.iter().find(|field| is_same(field.name, &name)) {
                Some(field) => message.next_value_seed(Put { field, out: self.1, among: false })?,
                // Skip unknown fields, which later versions may have added.
                None => drop(message.next_value::<IgnoredAny>()?),
            }
        }
        Ok(())
    }
}

/// Deserializes the value of a field.
struct Put<'a> {
    field: &'static Field,
    out: &'a mut BytesMut,
    /// Whether the value is an element of a repeated field.
    among: bool,
}

impl Put<'_> {
    fn number<E: Error>(self, number: Option<u64>) -> Result<(), E> {
        let number = number.ok_or_else(|| self.wrong())?;
        encode_key(self.field.tag, WireType::Varint, self.out);
        encode_varint(number, self.out);
        Ok(())
    }

    fn bytes<E: Error>(self, bytes: &[u8]) -> Result<(), E> {
        encode_key(self.field.tag, WireType::LengthDelimited, self.out);
        encode_varint(bytes.len() as u64, self.out);
        self.out.put_slice(bytes);
        Ok(())
    }

    fn wrong<E: Error>(&self) -> E {
        E::custom(format_args!("invalid value for field `{}`", self.field.name))
    }
}

impl<'de> DeserializeSeed<'de> for Put<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, text: D) -> Result<(), D::Error> {
        text.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Put<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a valid value for field `{}`", self.field.name)
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        if self.among { Err(self.wrong()) } else { Ok(()) }
    }

    fn visit_bool<E: Error>(self, flag: bool) -> Result<(), E> {
        let is_flag = matches!(self.field.kind, Kind::Flag);
        self.number(is_flag.then_some(flag.into()))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<(), E> {
        let fits = match self.field.kind {
            Kind::Signed => i64::try_from(number).is_ok(),
            Kind::Unsigned | Kind::Name(_) => true,
            Kind::Small => u32::try_from(number).is_ok(),
            _ => false,
        };
        self.number(fits.then_some(number))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<(), E> {
        let is_signed = matches!(self.field.kind, Kind::Signed | Kind::Name(_));
        self.number(is_signed.then_some(number as u64))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<(), E> {
        match number as i64 {
            // Larger numbers may have been rounded.
            whole if whole as f64 != number || whole.unsigned_abs() > 1 << 53 => Err(self.wrong()),
            whole @ 0.. => self.visit_u64(whole as u64),
            whole => self.visit_i64(whole),
        }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        match self.field.kind {
            Kind::Text => self.bytes(text.as_bytes()),
            Kind::Bytes => {
                let bytes = bytes_of(text).ok_or_else(|| self.wrong())?;
                self.bytes(&bytes)
            }
            Kind::Signed => {
                self.number(text.trim().parse::<i64>().ok().map(|number| number as u64))
            }
            Kind::Unsigned => self.number(text.trim().parse().ok()),
            Kind::Small => self.number(text.trim().parse::<u32>().ok().map(u64::from)),
            Kind::Name(names) => {
                let named = names.iter().position(|name| *name == text).map(|place| place as u64);
                self.number(named.or_else(|| text.parse().ok()))
            }
            Kind::Flag | Kind::Inner(_) => Err(self.wrong()),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, message: A) -> Result<(), A::Error> {
        let Kind::Inner(fields) = self.field.kind else { return Err(self.wrong()) };
        let mut inner = BytesMut::new();
        ToWire(fields, &mut inner).visit_map(message)?;
        self.bytes(&inner)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<(), A::Error> {
        if self.among || !self.field.many {
            return Err(self.wrong());
        }
        let Self { field, out, .. } = self;
        while values.next_element_seed(Put { field, out, among: true })?.is_some() {}
        Ok(())
    }
}

/// Appends the message in `bytes` to `out` as JSON. Returns `None` if it does not match `fields`.
/// The values of a repeated field must be consecutive.
pub(super) fn from_wire(fields: &[Field], mut bytes: Bytes, out: &mut String) -> Option<()> {
    let mut row = None;
    out.push('{');
    let start = out.len();
    while bytes.has_remaining() {
        let (tag, kind) = decode_key(&mut bytes).ok()?;
        let number = decode_varint(&mut bytes).ok()?;
        let inner = match kind {
            WireType::Varint => Bytes::new(),
            WireType::LengthDelimited if number <= bytes.len() as u64 => {
                bytes.split_to(number as usize)
            }
            _ => return None,
        };
        let Some(field) = fields.iter().find(|field| field.tag == tag) else { continue };
        let goes_on = row == Some(tag);
        if row.is_some() && !goes_on {
            out.push(']');
        }
        if out.len() > start {
            out.push(',');
        }
        if !goes_on {
            write!(out, "\"{}\":{}", field.name, if field.many { "[" } else { "" }).ok()?;
        }
        row = field.many.then_some(tag);
        match field.kind {
            // Written as a string, because a JSON number may have only 53 bits of precision.
            Kind::Signed => write!(out, "\"{}\"", number as i64).ok()?,
            Kind::Unsigned => write!(out, "\"{number}\"").ok()?,
            Kind::Small => write!(out, "{number}").ok()?,
            Kind::Flag => out.push_str(if number == 0 { "false" } else { "true" }),
            Kind::Name(names) => write!(out, "\"{}\"", names.get(number as usize)?).ok()?,
            Kind::Text => {
                let text = std::str::from_utf8(&inner).ok()?;
                out.push_str(&serde_json::to_string(text).ok()?);
            }
            Kind::Bytes => {
                out.push('"');
                BASE64.encode_string(&inner, out);
                out.push('"');
            }
            Kind::Inner(fields) => from_wire(fields, inner, out)?,
        }
    }
    out.push_str(if row.is_some() { "]}" } else { "}" });
    Some(())
}
