//! Formats floating-point numbers as Redis does, for scores and for scripts.

use std::fmt::{self, Display};
use std::io::Write;

/// Whole numbers up to this magnitude are written as integers.
const INTEGER_MAX: f64 = (1u64 << 62) as f64;

/// Displays a number with the fewest digits that parse back to it, without allocating.
#[derive(Clone, Copy, Debug)]
pub struct Shortest(pub f64);

impl Display for Shortest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_nan() {
            return out.write_str("nan");
        }
        if self.0.is_sign_negative() {
            out.write_str("-")?;
        }
        match self.0.abs() {
            f64::INFINITY => out.write_str("inf"),
            whole if whole <= INTEGER_MAX && whole.fract() == 0.0 => (whole as u64).fmt(out),
            other => write_digits(other, out),
        }
    }
}

/// Writes a positive, finite number in plain or scientific notation.
fn write_digits(value: f64, out: &mut fmt::Formatter<'_>) -> fmt::Result {
    let mut bytes = [0; 32];
    let mut rest = &mut bytes[..];
    write!(rest, "{value:e}").map_err(|_| fmt::Error)?;
    let unused = rest.len();
    let scientific = std::str::from_utf8(&bytes[..bytes.len() - unused]).unwrap_or_default();
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let exponent: i32 = exponent.parse().unwrap_or_default();
    // The power of ten of the last digit.
    let scale = exponent - mantissa.len().saturating_sub(2) as i32;
    let is_plain = if scale >= 0 { scale < 8 } else { scale > -7 || exponent.abs() < 4 };
    if is_plain { value.fmt(out) } else { write!(out, "{mantissa}e{exponent:+}") }
}
