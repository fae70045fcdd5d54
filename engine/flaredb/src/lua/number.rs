//! Formats and parses numbers as Redis and the C library do, without allocating.

use std::ffi::{CStr, c_int};
use std::fmt::{self, Write};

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
        let sign = if value.is_sign_negative() { "-" } else { "" };
        if !value.is_finite() {
            return Self::new(format_args!("{sign}{}", if value.is_nan() { "nan" } else { "inf" }));
        }
        if value.fract() == 0.0 && value.abs() <= (1u64 << 62) as f64 {
            return Self::integer(value as i64);
        }
        let scientific = Self::new(format_args!("{:e}", value.abs()));
        let scientific = std::str::from_utf8(scientific.as_bytes()).unwrap_or_default();
        let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
        let exponent: i32 = exponent.parse().unwrap_or_default();
        let decimals = mantissa.len().saturating_sub(2) as i32;
        // The power of ten of the last digit.
        let scale = exponent - decimals;
        if (0..8).contains(&scale) || scale < 0 && (scale > -7 || exponent.abs() < 4) {
            Self::new(format_args!("{value}"))
        } else {
            Self::new(format_args!("{sign}{mantissa}e{exponent:+}"))
        }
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
    let start = text.to_bytes_with_nul()[offset..=text.count_bytes()].as_ptr().cast();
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
