//! The access to the parts of a list, a map or a variant.

use serde::de::{
    self, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::{Error, Length, Name, Place, Reader};

/// The items of an array, or of a byte string.
pub(super) struct Items<'r, 'de> {
    pub(super) reader: &'r mut Reader<'de>,
    pub(super) left: Length,
    /// Empty for an array.
    pub(super) bytes: &'de [u8],
    pub(super) count: usize,
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        let (reader, index) = (&mut *self.reader, self.count);
        if !self.left.advance(&mut reader.input) {
            return Ok(None);
        }
        self.count += 1;
        let item = match self.bytes.get(index) {
            Some(byte) => {
                reader.place = Place::Byte(*byte);
                seed.deserialize(reader)
            }
            None => reader.part(|reader| seed.deserialize(reader)),
        };
        item.map(Some).map_err(|error| error.within(index))
    }

    fn size_hint(&self) -> Option<usize> {
        self.left.0.map(|left| left as usize)
    }
}

pub(super) struct Entries<'r, 'de> {
    pub(super) reader: &'r mut Reader<'de>,
    pub(super) left: Length,
    pub(super) key_place: Place,
    pub(super) key_position: usize,
}

impl<'de> MapAccess<'de> for Entries<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_key_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        if !self.left.advance(&mut self.reader.input) {
            return Ok(None);
        }
        (self.key_position, self.reader.place) = (self.reader.input.position(), self.key_place);
        self.reader.part(|reader| seed.deserialize(reader)).map(Some)
    }

    #[inline]
    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Error> {
        let value = self.reader.part(|reader| seed.deserialize(reader));
        value.map_err(|error| self.reader.locate(error, self.key_position))
    }

    fn size_hint(&self) -> Option<usize> {
        self.left.0.map(|left| left as usize)
    }
}

/// A map from the name of a variant to its content.
pub(super) struct Variant<'r, 'de> {
    pub(super) reader: &'r mut Reader<'de>,
    pub(super) name_position: usize,
}

impl<'de> Variant<'_, 'de> {
    #[inline]
    fn content<T>(
        self,
        read: impl FnOnce(&mut Reader<'de>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        read(self.reader).map_err(|error| self.reader.locate(error, self.name_position))
    }
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    #[inline]
    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<(T::Value, Self), Error> {
        self.reader.place = Place::FieldName;
        Ok((seed.deserialize(&mut *self.reader)?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    #[inline]
    fn unit_variant(self) -> Result<(), Error> {
        self.content(|reader| de::Deserialize::deserialize(reader))
    }

    #[inline]
    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        self.content(|reader| reader.part(|reader| seed.deserialize(reader)))
    }

    #[inline]
    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.content(|reader| reader.deserialize_seq(visitor))
    }

    #[inline]
    fn struct_variant<V>(self, fields: &'static [Name], visitor: V) -> Result<V::Value, Error>
    where
        V: Visitor<'de>,
    {
        self.content(|reader| reader.deserialize_struct("", fields, visitor))
    }
}
