//! Writes serde's data model as CBOR.

use std::any::type_name;
use std::convert::Infallible;

use minicbor::Encoder;
use serde::ser::{self, Serialize, Serializer};

use super::tokens::is_absent;
use super::{Depth, Error, SOME};

type Name = &'static str;

pub(super) struct Writer<'a> {
    out: Encoder<&'a mut Vec<u8>>,
    pub(super) depth: Depth,
    pub(super) has_non_finite: bool,
    /// The current items are the content of a byte string.
    is_in_bytes: bool,
}

/// Writing to memory cannot fail.
#[inline(always)]
fn written<T>(_: Result<T, minicbor::encode::Error<Infallible>>) -> Result<(), Error> {
    Ok(())
}

impl<'a> Writer<'a> {
    #[inline]
    pub(super) fn new(out: &'a mut Vec<u8>) -> Self {
        let (out, depth) = (Encoder::new(out), Depth::default());
        Self { out, depth, has_non_finite: false, is_in_bytes: false }
    }

    #[inline]
    fn bytes(&mut self) -> &mut Vec<u8> {
        self.out.writer_mut()
    }

    #[inline]
    fn part<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.depth.enter()?;
        let result = value.serialize(&mut *self);
        self.depth.leave();
        result
    }

    /// Begins a map from the name of a variant to its content.
    #[inline]
    fn variant(&mut self, name: Name) -> Result<(), Error> {
        written(self.out.map(1))?;
        written(self.out.str(name))
    }

    /// Writes each item. Those of a hash table `C` are then sorted, so that equal values have equal
    /// bytes in all processes.
    #[inline]
    fn items<C, T>(
        &mut self,
        mut items: impl Iterator<Item = T>,
        write: impl Fn(&mut Self, T) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let name = type_name::<C>();
        if !name.starts_with("&std::collections::hash::") && !name.starts_with("&hashbrown::") {
            return items.try_for_each(|item| write(self, item));
        }
        let mut bounds = vec![self.bytes().len()];
        for item in items {
            write(self, item)?;
            bounds.push(self.bytes().len());
        }
        sort(self.bytes(), &bounds);
        Ok(())
    }
}

/// Sorts the pieces between `bounds`, which reach the end of `out`.
fn sort(out: &mut [u8], bounds: &[usize]) {
    let mut pieces = Vec::from_iter(bounds.array_windows().map(|&[start, end]| &out[start..end]));
    pieces.sort_unstable();
    let sorted = pieces.concat();
    out[bounds[0]..].copy_from_slice(&sorted);
}

fn exact_length(items: &impl Iterator) -> Option<usize> {
    let (least, most) = items.size_hint();
    most.filter(|most| *most == least)
}

macro_rules! scalars {
    ($($method:ident($type:ty) => $write:ident;)*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<(), Error> {
            written(self.out.$write(value))
        }
    )*};
}

impl<'w, 'a> Serializer for &'w mut Writer<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Parts<'w, 'a>;
    type SerializeTuple = Parts<'w, 'a>;
    type SerializeTupleStruct = Parts<'w, 'a>;
    type SerializeTupleVariant = Parts<'w, 'a>;
    type SerializeMap = Parts<'w, 'a>;
    type SerializeStruct = Parts<'w, 'a>;
    type SerializeStructVariant = Parts<'w, 'a>;

    scalars! {
        serialize_bool(bool) => bool;
        serialize_i8(i8) => i8;
        serialize_i16(i16) => i16;
        serialize_i32(i32) => i32;
        serialize_i64(i64) => i64;
        serialize_i128(i128) => i128;
        serialize_u16(u16) => u16;
        serialize_u32(u32) => u32;
        serialize_u64(u64) => u64;
        serialize_u128(u128) => u128;
        serialize_str(&str) => str;
        serialize_bytes(&[u8]) => bytes;
    }

    #[inline]
    fn serialize_u8(self, value: u8) -> Result<(), Error> {
        if !self.is_in_bytes {
            return written(self.out.u8(value));
        }
        self.bytes().push(value);
        Ok(())
    }

    #[inline]
    fn serialize_f32(self, value: f32) -> Result<(), Error> {
        self.has_non_finite |= !value.is_finite();
        written(self.out.f32(value))
    }

    #[inline]
    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        self.has_non_finite |= !value.is_finite();
        written(self.out.f64(value))
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.serialize_str(value.encode_utf8(&mut [0; char::MAX_LEN_UTF8]))
    }

    #[inline]
    fn serialize_none(self) -> Result<(), Error> {
        written(self.out.null())
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        let start = self.bytes().len();
        self.part(value)?;
        if is_absent(&self.bytes()[start..]) {
            let content = self.bytes().split_off(start);
            written(self.out.tag(SOME))?;
            self.bytes().extend(content);
        }
        Ok(())
    }

    #[inline]
    fn serialize_unit(self) -> Result<(), Error> {
        self.serialize_none()
    }

    #[inline]
    fn serialize_unit_struct(self, _: Name) -> Result<(), Error> {
        self.serialize_none()
    }

    #[inline]
    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Result<(), Error> {
        self.serialize_str(variant)
    }

    #[inline]
    fn serialize_newtype_struct<T>(self, _: Name, value: &T) -> Result<(), Error>
    where
        T: Serialize + ?Sized,
    {
        self.part(value)
    }

    #[inline]
    fn serialize_newtype_variant<T>(self, _: Name, _: u32, name: Name, it: &T) -> Result<(), Error>
    where
        T: Serialize + ?Sized,
    {
        self.variant(name)?;
        self.part(it)
    }

    #[inline]
    fn serialize_seq(self, length: Option<usize>) -> Result<Parts<'w, 'a>, Error> {
        match length {
            Some(length) => written(self.out.array(length as u64))?,
            None => written(self.out.begin_array())?,
        }
        Ok(Parts { writer: self, length, count: 0 })
    }

    #[inline]
    fn serialize_tuple(self, length: usize) -> Result<Parts<'w, 'a>, Error> {
        self.serialize_seq(Some(length))
    }

    #[inline]
    fn serialize_tuple_struct(self, _: Name, length: usize) -> Result<Parts<'w, 'a>, Error> {
        self.serialize_seq(Some(length))
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        length: usize,
    ) -> Result<Parts<'w, 'a>, Error> {
        self.variant(variant)?;
        self.serialize_seq(Some(length))
    }

    #[inline]
    fn serialize_map(self, length: Option<usize>) -> Result<Parts<'w, 'a>, Error> {
        match length {
            Some(length) => written(self.out.map(length as u64))?,
            None => written(self.out.begin_map())?,
        }
        Ok(Parts { writer: self, length, count: 0 })
    }

    /// Other formats ignore the number of fields, so a type may give a wrong one.
    #[inline]
    fn serialize_struct(self, _: Name, _: usize) -> Result<Parts<'w, 'a>, Error> {
        self.serialize_map(None)
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Parts<'w, 'a>, Error> {
        self.variant(variant)?;
        self.serialize_map(None)
    }

    /// A `Vec<u8>` becomes a byte string, because an array would take twice the space.
    #[inline]
    fn collect_seq<C: IntoIterator<Item: Serialize>>(self, items: C) -> Result<(), Error> {
        let mut items = items.into_iter();
        let Some(length) = exact_length(&items) else {
            let mut parts = self.serialize_seq(None)?;
            items.try_for_each(|item| parts.add(&item))?;
            return parts.finish();
        };
        if type_name::<C::Item>() != "&u8" {
            written(self.out.array(length as u64))?;
            return self.items::<C, _>(items, |writer, item| writer.part(&item));
        }
        written(self.out.bytes_len(length as u64))?;
        self.bytes().reserve(length);
        self.is_in_bytes = true;
        let result = self.items::<C, _>(items, |writer, byte| byte.serialize(writer));
        self.is_in_bytes = false;
        result
    }

    #[inline]
    fn collect_map<K, V, C>(self, entries: C) -> Result<(), Error>
    where
        K: Serialize,
        V: Serialize,
        C: IntoIterator<Item = (K, V)>,
    {
        let entries = entries.into_iter();
        let length = exact_length(&entries);
        let parts = self.serialize_map(length)?;
        parts.writer.items::<C, _>(entries, |writer, (key, value)| {
            writer.part(&key)?;
            writer.part(&value)
        })?;
        Parts { count: length.unwrap_or(0), ..parts }.finish()
    }
}

/// Writes the parts of an array or a map.
pub(super) struct Parts<'w, 'a> {
    writer: &'w mut Writer<'a>,
    /// The number that its header announces, if any.
    length: Option<usize>,
    count: usize,
}

impl Parts<'_, '_> {
    #[inline]
    fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.count += 1;
        self.writer.part(value)
    }

    #[inline]
    fn finish(self) -> Result<(), Error> {
        match (self.length, self.count) {
            (None, _) => written(self.writer.out.end()),
            (Some(length), count) if length == count => Ok(()),
            (Some(length), count) => {
                Err(Error::new(format_args!("it announces {length} items, and has {count}")))
            }
        }
    }
}

macro_rules! compounds {
    ($($compound:ident::$method:ident($($name:ident)?);)*) => {$(
        impl ser::$compound for Parts<'_, '_> {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn $method<T>(&mut self, $($name: Name,)? value: &T) -> Result<(), Error>
            where
                T: Serialize + ?Sized,
            {
                $(written(self.writer.out.str($name))?;)?
                self.add(value)$(.map_err(|error| error.within($name)))?
            }

            #[inline]
            fn end(self) -> Result<(), Error> {
                self.finish()
            }
        }
    )*};
}

compounds! {
    SerializeSeq::serialize_element();
    SerializeTuple::serialize_element();
    SerializeTupleStruct::serialize_field();
    SerializeTupleVariant::serialize_field();
    SerializeStruct::serialize_field(name);
    SerializeStructVariant::serialize_field(name);
}

impl ser::SerializeMap for Parts<'_, '_> {
    type Ok = ();
    type Error = Error;

    #[inline]
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.writer.part(key)
    }

    #[inline]
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(value)
    }

    #[inline]
    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}
