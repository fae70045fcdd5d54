//! The 80-bit floats that Redis uses on x86: a 64-bit significand, printed with up to 17 decimals.
//!
//! Arithmetic is done in software, so all replicas get the same result on any CPU.

use rustc_apfloat::ieee::X87DoubleExtended;
use rustc_apfloat::{Float as _, Round, Status};

/// The maximum number of decimal places that are printed.
const DECIMALS: usize = 17;
const SCALE: u128 = 10u128.pow(DECIMALS as u32);
/// The width of the significand.
const SIGNIFICAND_BITS: i32 = 64;
const EXPONENT_BIAS: i32 = 16_383;
/// An upper bound of the digits before the decimal point, and the length limit for parsing.
pub(in crate::kv) const DIGITS_MAX: usize = 5000;

/// An x87 extended-precision number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::kv) struct Float(X87DoubleExtended);

impl Float {
    pub(in crate::kv) const ZERO: Self = Self(X87DoubleExtended::ZERO);

    /// Parses a decimal number as strictly as Redis does. Accepts infinity, but not NaN.
    pub(in crate::kv) fn parse(bytes: &[u8]) -> Option<Self> {
        // One byte may be the sign.
        let bytes = Some(bytes).filter(|bytes| bytes.len() <= DIGITS_MAX + 1)?;
        let text = std::str::from_utf8(bytes).ok()?;
        let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
        if ["inf", "infinity"].iter().any(|word| digits.eq_ignore_ascii_case(word)) {
            let infinity = X87DoubleExtended::INFINITY;
            return Some(Self(if text.starts_with('-') { -infinity } else { infinity }));
        }
        let plain = digits.bytes().all(|b| b.is_ascii_digit() || b".eE+-".contains(&b));
        if !plain || digits.len() > DIGITS_MAX || digits.ends_with(['e', 'E', '+', '-']) {
            return None;
        }
        let read = X87DoubleExtended::from_str_r(text, Round::NearestTiesToEven).ok()?;
        let underflows = read.status.contains(Status::UNDERFLOW) && read.value.is_zero();
        let fits = !underflows && !read.status.contains(Status::OVERFLOW);
        fits.then_some(Self(read.value))
    }

    /// Returns the sum, or `None` if it is not finite.
    pub(in crate::kv) fn plus(self, other: Self) -> Option<Self> {
        let sum = (self.0 + other.0).value;
        sum.is_finite().then_some(Self(sum))
    }

    /// Formats the number with up to 17 decimal places, without trailing zeros or an exponent.
    pub(in crate::kv) fn text(self) -> String {
        let bits = self.0.to_bits();
        let (digits, exponent) =
            (u128::from(bits as u64), (bits >> SIGNIFICAND_BITS & 0x7fff) as i32);
        let shift = exponent - EXPONENT_BIAS - (SIGNIFICAND_BITS - 1);
        if shift >= 0 {
            return format!("{:1$.1$}", self.0, DIGITS_MAX);
        }
        let scaled = rounded_shift(digits * SCALE, shift.unsigned_abs());
        let text = format!("{}.{:02$}", scaled / SCALE, scaled % SCALE, DECIMALS);
        let text = text.trim_end_matches('0').trim_end_matches('.');
        let sign = if self.0.is_negative() && text != "0" { "-" } else { "" };
        format!("{sign}{text}")
    }
}

/// Divides by `2^shift`, rounding to the nearest integer with ties to even.
fn rounded_shift(n: u128, shift: u32) -> u128 {
    if shift >= u128::BITS {
        return 0;
    }
    let (whole, rest, half) = (n >> shift, n & ((1 << shift) - 1), 1 << (shift - 1));
    whole + u128::from(rest > half || rest == half && whole % 2 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(a: &str, b: &str) -> Option<String> {
        Some(Float::parse(a.as_bytes())?.plus(Float::parse(b.as_bytes())?)?.text())
    }

    /// The expected values are the replies of Redis 7 on x86 to `INCRBYFLOAT`.
    #[test]
    fn adds_as_redis_does() {
        for (a, b, both) in [
            ("0", "0.1", "0.1"),
            ("0.1", "0.2", "0.3"),
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("-0.5", ".5", "0"),
            ("-0", "-0", "0"),
            ("1", "-1.25", "-0.25"),
            ("17179869184", "1.5", "17179869185.5"),
            ("10000000000", "0.1", "10000000000.09999999962747097"),
            ("1e20", "0.1", "100000000000000000000"),
            ("0", "6e-18", "0.00000000000000001"),
            ("0", "5e-18", "0"),
            ("1e30", "1", "1000000000000000000024696061952"),
        ] {
            assert_eq!(sum(a, b).as_deref(), Some(both), "{a} + {b}");
        }
        assert_eq!(sum("1e4000", "0").map(|text| text.len()), Some(4000));
    }

    #[test]
    fn takes_nothing_else_for_a_number() {
        for bad in ["", " 1", "1 ", "e5", "1e", "1e+", "--1", "1.1.1", "nan", "1_0", "0x1", "1\0"] {
            assert_eq!(Float::parse(bad.as_bytes()), None, "{bad:?}");
        }
        for bad in ["1e5000", "1e-5000"] {
            assert_eq!(Float::parse(bad.as_bytes()), None, "{bad}");
        }
        for infinite in ["inf", "-Infinity", "+inf"] {
            assert_eq!(sum("1", infinite), None, "{infinite}");
        }
        assert_eq!(sum("1e4932", "1e4932"), None);
    }
}
