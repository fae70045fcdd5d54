//! Wraps the deserializer of JSON, to accept integers in strings and to refuse unknown fields.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;

use serde::de::{
    Deserialize, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error,
    IntoDeserializer, MapAccess, SeqAccess, Unexpected, VariantAccess, Visitor,
};
use serde_json::value::RawValue;

use super::SAFE_INTEGER_MAX;

type Name = &'static str;

/// Serde reads a tagged, untagged or flattened part before it knows its type. So nothing here can
/// tell which fields that has, or where it has integers.
#[derive(Default)]
pub(super) struct Options {
    pub(super) has_untyped_part: Cell<bool>,
    /// The strings in such parts that have an integer which JavaScript would round, in the order of
    /// the last parse.
    pub(super) candidates: RefCell<Vec<i128>>,
    /// The positions of the candidates that count as integers.
    pub(super) unquoted: BTreeSet<usize>,
}

pub(super) fn parse<T: DeserializeOwned>(text: &[u8], options: &Options) -> serde_json::Result<T> {
    options.candidates.take();
    let mut json = serde_json::Deserializer::from_slice(text);
    let value = T::deserialize(Strict { inner: &mut json, options, fields: None })?;
    json.end().map(|()| value)
}

/// Wraps the seed, the deserializer or the visitor of a value, or the access to its parts.
struct Strict<'a, T> {
    inner: T,
    options: &'a Options,
    /// For a struct: its name, and those of its fields.
    fields: Option<(Name, &'static [Name])>,
}

impl<'a, T> Strict<'a, T> {
    fn wrap<U>(&self, inner: U) -> Strict<'a, U> {
        Strict { inner, options: self.options, fields: None }
    }

    fn with_fields(self, name: Name, fields: &'static [Name]) -> Self {
        Self { fields: Some((name, fields)), ..self }
    }
}

/// Passes on the integer in a number or a string, or else has the visitor refuse the value.
fn visit_integer<'de, V: Visitor<'de>, E: Error>(json: &str, visitor: V) -> Result<V::Value, E> {
    let digits = json.strip_prefix('"').and_then(|it| it.strip_suffix('"')).unwrap_or(json);
    if let Ok(value) = digits.parse() {
        visitor.visit_u64(value)
    } else if let Ok(value) = digits.parse() {
        visitor.visit_i64(value)
    } else if let Ok(value) = digits.parse() {
        visitor.visit_u128(value)
    } else if let Ok(value) = digits.parse() {
        visitor.visit_i128(value)
    } else if let Ok(value) = json.parse() {
        visitor.visit_f64(value)
    } else {
        let start = &json[..json.floor_char_boundary(100)];
        Err(E::invalid_type(Unexpected::Other(start), &visitor))
    }
}

macro_rules! integers {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            visit_integer(<&RawValue>::deserialize(self.inner)?.get(), visitor)
        }
    )*};
}

macro_rules! scalars {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.inner.$method(visitor)
        }
    )*};
}

macro_rules! containers {
    ($($method:ident($($name:ident: $type:ty),*) $(has $fields:tt)?;)*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* to: V) -> Result<V::Value, D::Error> {
            let visitor = self.wrap(to)$(.with_fields$fields)?;
            self.inner.$method($($name,)* visitor)
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Strict<'_, D> {
    type Error = D::Error;

    integers! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
    }

    scalars! {
        deserialize_bool deserialize_f32 deserialize_f64 deserialize_char deserialize_str
        deserialize_string deserialize_bytes deserialize_byte_buf deserialize_unit
        deserialize_identifier deserialize_ignored_any
    }

    containers! {
        deserialize_option();
        deserialize_unit_struct(name: Name);
        deserialize_newtype_struct(name: Name);
        deserialize_seq();
        deserialize_tuple(length: usize);
        deserialize_tuple_struct(name: Name, length: usize);
        deserialize_map();
        deserialize_struct(name: Name, fields: &'static [Name]) has (name, fields);
        deserialize_enum(name: Name, variants: &'static [Name]);
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.options.has_untyped_part.set(true);
        let visitor = self.wrap(visitor);
        self.inner.deserialize_any(visitor)
    }
}

macro_rules! visits {
    ($($method:ident($($name:ident: $type:ty)?);)*) => {$(
        fn $method<E: Error>(self, $($name: $type)?) -> Result<V::Value, E> {
            self.inner.$method($($name)?)
        }
    )*};
}

macro_rules! visits_of_parts {
    ($($method:ident($access:ident);)*) => {$(
        fn $method<A: $access<'de>>(self, inner: A) -> Result<V::Value, A::Error> {
            self.inner.$method(Strict { inner, options: self.options, fields: self.fields })
        }
    )*};
}

/// These are the methods that `serde_json` calls.
impl<'de, V: Visitor<'de>> Visitor<'de> for Strict<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    visits! {
        visit_none();
        visit_unit();
        visit_bool(value: bool);
        visit_i64(value: i64);
        visit_u64(value: u64);
        visit_f64(value: f64);
    }

    visits_of_parts! {
        visit_some(Deserializer);
        visit_newtype_struct(Deserializer);
        visit_seq(SeqAccess);
        visit_map(MapAccess);
        visit_enum(EnumAccess);
    }

    /// Only an untyped part has its strings visited here.
    fn visit_str<E: Error>(self, text: &str) -> Result<V::Value, E> {
        if let Some(integer) =
            text.parse::<i128>().ok().filter(|it| it.unsigned_abs() > SAFE_INTEGER_MAX)
        {
            let mut candidates = self.options.candidates.borrow_mut();
            candidates.push(integer);
            if self.options.unquoted.contains(&(candidates.len() - 1)) {
                return visit_integer(text, self.inner);
            }
        }
        self.inner.visit_str(text)
    }
}

impl<'de, T: DeserializeSeed<'de>> DeserializeSeed<'de> for Strict<'_, T> {
    type Value = T::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T::Value, D::Error> {
        let deserializer = self.wrap(deserializer);
        self.inner.deserialize(deserializer)
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Strict<'_, A> {
    type Error = A::Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        item: T,
    ) -> Result<Option<T::Value>, A::Error> {
        let item = self.wrap(item);
        self.inner.next_element_seed(item)
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Strict<'_, A> {
    type Error = A::Error;

    fn next_key_seed<T: DeserializeSeed<'de>>(
        &mut self,
        key: T,
    ) -> Result<Option<T::Value>, A::Error> {
        let Some((tag, fields)) = self.fields else { return self.inner.next_key_seed(key) };
        while let Some(name) = self.inner.next_key::<String>()? {
            if fields.contains(&&*name) {
                return key.deserialize(name.into_deserializer()).map(Some);
            }
            // A struct with serde's `tag` writes its own name, which is no field.
            if tag.is_empty() || self.inner.next_value::<&RawValue>()?.get() != format!("{tag:?}") {
                return Err(A::Error::unknown_field(&name, fields));
            }
        }
        Ok(None)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, value: T) -> Result<T::Value, A::Error> {
        let value = self.wrap(value);
        self.inner.next_value_seed(value)
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Strict<'a, A> {
    type Error = A::Error;
    type Variant = Strict<'a, A::Variant>;

    fn variant_seed<T: DeserializeSeed<'de>>(
        self,
        name: T,
    ) -> Result<(T::Value, Self::Variant), A::Error> {
        let (name, inner) = self.inner.variant_seed(name)?;
        Ok((name, Strict { inner, options: self.options, fields: None }))
    }
}

impl<'de, D: VariantAccess<'de>> VariantAccess<'de> for Strict<'_, D> {
    type Error = D::Error;

    fn unit_variant(self) -> Result<(), D::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, it: T) -> Result<T::Value, D::Error> {
        let content = self.wrap(it);
        self.inner.newtype_variant_seed(content)
    }

    containers! {
        tuple_variant(length: usize);
        struct_variant(fields: &'static [Name]) has ("", fields);
    }
}
