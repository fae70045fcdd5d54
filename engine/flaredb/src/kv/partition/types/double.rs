//! Parses and formats scores as Redis does.

use std::io::Write;

use flaredb_lua::Shortest;

/// Parses a decimal number, a hexadecimal integer or an infinity. Returns `None` for NaN and for a
/// number that overflows, or underflows to zero.
pub(crate) fn parse(bytes: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(bytes).ok()?;
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if let Some(hex) = unsigned.strip_prefix("0x").or(unsigned.strip_prefix("0X")) {
        let value = u128::from_str_radix(hex, 16).ok().filter(|_| !hex.starts_with('+'))? as f64;
        return Some(if text.starts_with('-') { -value } else { value });
    }
    let value: f64 = text.parse().ok()?;
    let mut mantissa = unsigned.bytes().take_while(|byte| !matches!(byte, b'e' | b'E'));
    let is_out_of_range =
        (value.is_infinite() || value == 0.0) && mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
    (!value.is_nan() && !is_out_of_range).then_some(value)
}

/// Appends the shortest decimal form that parses back to `value`.
pub(crate) fn format(value: f64, out: &mut Vec<u8>) {
    // Writing to memory does not fail.
    let _ = write!(out, "{}", Shortest(value));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_as_redis_8() {
        for text in [
            "0",
            "-0",
            "inf",
            "-inf",
            "3",
            "1.5",
            "0.1",
            "0.000001",
            "1e-7",
            "1.2345e-5",
            "1e+20",
            "-1.5e+300",
            "4611686018427387904",
            "9223372036854776000",
            "0.0012345678901234567",
        ] {
            let mut out = Vec::new();
            format(parse(text.as_bytes()).unwrap(), &mut out);
            assert_eq!(String::from_utf8(out).unwrap(), text);
        }
    }

    #[test]
    fn refuses_what_is_not_a_finite_number_or_an_explicit_infinity() {
        for text in ["", " 1", "1 ", "nan", "1e999", "1e-999", "--1", "0x", "0x+1", "one"] {
            assert_eq!(parse(text.as_bytes()), None, "{text:?}");
        }
        for (text, value) in [("+inf", f64::INFINITY), ("0e5", 0.0), (".5", 0.5), ("-0x10", -16.0)]
        {
            assert_eq!(parse(text.as_bytes()), Some(value), "{text:?}");
        }
    }
}
