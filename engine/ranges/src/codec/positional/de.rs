//! Counts the depth during deserialization, in the same way as `ser`.

use std::fmt;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::{Level, TOO_DEEP};

/// Wraps the seed, the deserializer or the visitor of a value, or the access to its parts.
pub(super) struct Decoding<'a, T> {
    inner: T,
    level: Level<'a>,
}

impl<'a, T> Decoding<'a, T> {
    pub(super) fn new(inner: T, level: Level<'a>) -> Self {
        Self { inner, level }
    }

    fn part<U>(&self, inner: U) -> Decoding<'a, U> {
        Decoding::new(inner, self.level.deeper())
    }

    #[inline]
    fn checked<E: Error>(self) -> Result<Self, E> {
        if self.level.is_allowed() { Ok(self) } else { Err(E::custom(TOO_DEEP)) }
    }
}

impl<'de, T: DeserializeSeed<'de>> DeserializeSeed<'de> for Decoding<'_, T> {
    type Value = T::Value;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T::Value, D::Error> {
        self.inner.deserialize(Decoding::new(deserializer, self.level).checked()?)
    }
}

/// Methods for values without parts, whose visitors need no wrapper.
macro_rules! forward {
    ($($method:ident($($name:ident: $type:ty),*);)*) => {$(
        #[inline]
        fn $method<V>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Self::Error>
        where
            V: Visitor<'de>,
        {
            self.inner.$method($($name,)* visitor)
        }
    )*};
}

/// Methods for values with parts.
macro_rules! forward_compound {
    ($($method:ident($($name:ident: $type:ty),*);)*) => {$(
        #[inline]
        fn $method<V>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Self::Error>
        where
            V: Visitor<'de>,
        {
            self.inner.$method($($name,)* Decoding::new(visitor, self.level))
        }
    )*};
}

type Name = &'static str;

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Decoding<'_, D> {
    type Error = D::Error;

    // Postcard refuses the first three.
    forward! {
        deserialize_any();
        deserialize_identifier();
        deserialize_ignored_any();
        deserialize_bool();
        deserialize_i8();
        deserialize_i16();
        deserialize_i32();
        deserialize_i64();
        deserialize_i128();
        deserialize_u8();
        deserialize_u16();
        deserialize_u32();
        deserialize_u64();
        deserialize_u128();
        deserialize_f32();
        deserialize_f64();
        deserialize_char();
        deserialize_str();
        deserialize_string();
        deserialize_bytes();
        deserialize_byte_buf();
        deserialize_unit();
        deserialize_unit_struct(name: Name);
    }

    forward_compound! {
        deserialize_option();
        deserialize_newtype_struct(name: Name);
        deserialize_seq();
        deserialize_tuple(len: usize);
        deserialize_tuple_struct(name: Name, len: usize);
        deserialize_map();
        deserialize_struct(name: Name, fields: &'static [Name]);
        deserialize_enum(name: Name, variants: &'static [Name]);
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

/// These are the methods that postcard calls for values with parts.
impl<'de, V: Visitor<'de>> Visitor<'de> for Decoding<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    #[inline]
    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    #[inline]
    fn visit_some<D: Deserializer<'de>>(self, part: D) -> Result<V::Value, D::Error> {
        let part = self.part(part).checked()?;
        self.inner.visit_some(part)
    }

    #[inline]
    fn visit_newtype_struct<D: Deserializer<'de>>(self, part: D) -> Result<V::Value, D::Error> {
        let part = self.part(part).checked()?;
        self.inner.visit_newtype_struct(part)
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, parts: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(Decoding::new(parts, self.level))
    }

    #[inline]
    fn visit_map<A: MapAccess<'de>>(self, parts: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(Decoding::new(parts, self.level))
    }

    #[inline]
    fn visit_enum<A: EnumAccess<'de>>(self, parts: A) -> Result<V::Value, A::Error> {
        self.inner.visit_enum(Decoding::new(parts, self.level))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Decoding<'_, A> {
    type Error = A::Error;

    #[inline]
    fn next_element_seed<T>(&mut self, seed: T) -> Result<Option<T::Value>, A::Error>
    where
        T: DeserializeSeed<'de>,
    {
        self.inner.next_element_seed(self.part(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Decoding<'_, A> {
    type Error = A::Error;

    #[inline]
    fn next_key_seed<T>(&mut self, seed: T) -> Result<Option<T::Value>, A::Error>
    where
        T: DeserializeSeed<'de>,
    {
        self.inner.next_key_seed(self.part(seed))
    }

    #[inline]
    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, A::Error> {
        self.inner.next_value_seed(self.part(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Decoding<'a, A> {
    type Error = A::Error;
    type Variant = Decoding<'a, A::Variant>;

    #[inline]
    fn variant_seed<T>(self, seed: T) -> Result<(T::Value, Self::Variant), A::Error>
    where
        T: DeserializeSeed<'de>,
    {
        let (index, variant) = self.inner.variant_seed(seed)?;
        Ok((index, Decoding::new(variant, self.level)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Decoding<'_, A> {
    type Error = A::Error;

    #[inline]
    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    #[inline]
    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, A::Error> {
        let part = self.part(seed);
        self.inner.newtype_variant_seed(part)
    }

    forward_compound! {
        tuple_variant(len: usize);
        struct_variant(fields: &'static [Name]);
    }
}
