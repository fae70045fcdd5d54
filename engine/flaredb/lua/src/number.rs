//! Formats and parses numbers as Redis and the C library do, without allocating.

use std::ffi::{CStr, c_int};
use std::fmt::{self, Write};

use crate::float::Shortest;

/// The text of a number.
pub(super) struct Text {
    bytes: [u8; 48],
    len: usize,
}

impl Text {
    fn new(text: fmt::Arguments<'_>) -> Self {
        let mut this = Self { bytes: [0; 48], len: 0 };
        // Every number fits.
        let _ = this.write_fmt(text);
        this
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    pub(super) fn integer(value: i64) -> Self {
        Self::new(format_args!("{value}"))
    }

    /// Formats as `%.{precision}g`, for a precision from 1 to 14.
    pub(super) fn general(value: f64, precision: u32) -> Self {
        let integer = value as i64;
        if integer != 0 && integer as f64 == value && integer.unsigned_abs() < 10u64.pow(precision)
        {
            return Self::integer(integer);
        }
        let mut bytes = [0u8; 48];
        let (start, format) = (bytes.as_mut_ptr().cast(), c"%.*g".as_ptr());
        // SAFETY: the arguments match the format, and the size is that of the buffer.
        let len = unsafe { libc::snprintf(start, bytes.len(), format, precision as c_int, value) };
        Self { bytes, len: (len as usize).min(bytes.len() - 1) }
    }

    /// Formats with the fewest digits that parse back to `value`, in Redis's notation.
    pub(super) fn shortest(value: f64) -> Self {
        Self::new(format_args!("{}", Shortest(value)))
    }

    /// Formats the argument of a command. Unlike in a reply, zero has no sign and NaN has one.
    pub(super) fn argument(value: f64) -> Self {
        if value.is_nan() && value.is_sign_negative() {
            return Self::new(format_args!("-nan"));
        }
        Self::shortest(if value == 0.0 { 0.0 } else { value })
    }
}

impl Write for Text {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = self.len + text.len();
        self.bytes.get_mut(self.len..end).ok_or(fmt::Error)?.copy_from_slice(text.as_bytes());
        self.len = end;
        Ok(())
    }
}

/// Parses a number at `offset` with `strtod`. Returns it and its length, which is 0 for no number.
pub(super) fn parse_prefix(text: &CStr, offset: usize) -> (f64, usize) {
    let start = text[offset..].as_ptr();
    let mut end = std::ptr::null_mut();
    // SAFETY: `start` points into a C string, at or before its terminator.
    let value = unsafe { libc::strtod(start, &mut end) };
    (value, (end as usize).saturating_sub(start as usize))
}

/// Converts as a C cast does on x86-64, where a value out of range becomes `i64::MIN`.
pub(super) fn truncate(value: f64) -> i64 {
    if value < -(i64::MIN as f64) { value as i64 } else { i64::MIN }
}

/// Converts to 64 bits, in two's complement if `value` is negative.
pub(super) fn to_bits(value: f64) -> u64 {
    if value < 0.0 { truncate(value) as u64 } else { value as u64 }
}
