//! Writes replies and the service's errors, without losing a number.

use std::fmt::Display;
use std::io::{self, Write};

use serde::Serialize;
use serde::ser::Error as _;
use serde_json::ser::Formatter;

use super::SAFE_INTEGER_MAX;

/// The form of JSON that a caller has asked for.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::http) struct Style {
    /// An integer that JavaScript would round becomes a string.
    pub(in crate::http) quotes_large_integers: bool,
}

impl Style {
    /// Writes a value in one line. After an error, `out` may have a part of it.
    pub(in crate::http) fn write(
        self,
        out: impl Write,
        value: &impl Serialize,
    ) -> serde_json::Result<()> {
        let mut has_null = false;
        let formatter = Numbers { style: self, is_in_string: false, has_null: &mut has_null };
        value.serialize(&mut serde_json::Serializer::with_formatter(out, formatter))?;
        // `serde_json` writes those as null.
        if has_null && !ranges::bare::is_finite(value) {
            return Err(serde_json::Error::custom("it has an infinity or a NaN"));
        }
        Ok(())
    }

    pub(in crate::http) fn to_vec(self, value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
        let mut json = Vec::with_capacity(128);
        self.write(&mut json, value).map(|()| json)
    }
}

struct Numbers<'a> {
    style: Style,
    /// The key of a map has its quotes already.
    is_in_string: bool,
    has_null: &'a mut bool,
}

impl Numbers<'_> {
    fn write_integer<W>(&self, out: &mut W, value: impl Display, magnitude: u128) -> io::Result<()>
    where
        W: Write + ?Sized,
    {
        let is_quoted =
            self.style.quotes_large_integers && magnitude > SAFE_INTEGER_MAX && !self.is_in_string;
        if is_quoted { write!(out, "\"{value}\"") } else { write!(out, "{value}") }
    }
}

impl Formatter for Numbers<'_> {
    fn write_null<W: Write + ?Sized>(&mut self, out: &mut W) -> io::Result<()> {
        *self.has_null = true;
        out.write_all(b"null")
    }

    fn write_i64<W: Write + ?Sized>(&mut self, out: &mut W, value: i64) -> io::Result<()> {
        self.write_integer(out, value, value.unsigned_abs().into())
    }

    fn write_i128<W: Write + ?Sized>(&mut self, out: &mut W, value: i128) -> io::Result<()> {
        self.write_integer(out, value, value.unsigned_abs())
    }

    fn write_u64<W: Write + ?Sized>(&mut self, out: &mut W, value: u64) -> io::Result<()> {
        self.write_integer(out, value, value.into())
    }

    fn write_u128<W: Write + ?Sized>(&mut self, out: &mut W, value: u128) -> io::Result<()> {
        self.write_integer(out, value, value)
    }

    fn begin_string<W: Write + ?Sized>(&mut self, out: &mut W) -> io::Result<()> {
        self.is_in_string = true;
        out.write_all(b"\"")
    }

    fn end_string<W: Write + ?Sized>(&mut self, out: &mut W) -> io::Result<()> {
        self.is_in_string = false;
        out.write_all(b"\"")
    }
}
