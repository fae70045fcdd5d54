//! Parses sizes, durations, numbers and booleans in the same way for files, variables and flags.
//!
//! The `parse_` functions take text. The others are for serde's `deserialize_with`, and accept a
//! value with or without quotes, as configuration templates produce both.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer};

const EXPECTED_SIZE: &str = "expected a whole number of bytes, or of a unit such as 64MB or 2GiB";

/// Parses a size in bytes. As in Redis, `KB`, `MB`, `GB` and `TB` are powers of 1024, like `KiB`
/// and `Ki`, and `K`, `M`, `G` and `T` are powers of 1000. Case is ignored.
///
/// # Errors
/// The expected format, or that the size is too large.
pub fn parse_size<T: TryFrom<u64>>(text: &str) -> Result<T, &'static str> {
    let text = text.trim().to_ascii_lowercase();
    let (digits, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let number: u64 = digits.trim_end().parse().map_err(|_| EXPECTED_SIZE)?;
    let factor = match unit.as_bytes() {
        [] | [b'b'] => 1,
        [prefix, suffix @ ..] => {
            let power = b"kmgt".iter().position(|known| known == prefix).ok_or(EXPECTED_SIZE)?;
            let base: u64 = match suffix {
                b"" => 1000,
                b"b" | b"i" | b"ib" => 1024,
                _ => return Err(EXPECTED_SIZE),
            };
            base.pow(power as u32 + 1)
        }
    };
    let bytes = number.checked_mul(factor).and_then(|bytes| T::try_from(bytes).ok());
    bytes.ok_or("the size is too large")
}

/// Parses a time with a unit, such as `5s` or `1h 30m`, for a setting whose name has no unit.
///
/// # Errors
/// The expected format.
pub fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    // `humantime` reads `30M` as 30 months.
    let time = humantime::parse_duration(text.trim()).ok().filter(|_| !text.contains('M'));
    time.ok_or("expected a time with a unit, such as 500ms, 30s, 10m, 6h or 1day")
}

/// Parses a number of milliseconds or a time with a unit, for a setting whose name ends in `_ms`.
fn parse_millis(text: &str) -> Result<u64, &'static str> {
    let with_unit = || {
        let time = parse_duration(text).ok()?;
        (time.subsec_nanos() % 1_000_000 == 0).then(|| time.as_millis().try_into().ok())?
    };
    let expected = "expected whole milliseconds, or a time with a unit such as 500ms, 5s or 6h";
    text.trim().parse().ok().or_else(with_unit).ok_or(expected)
}

/// Parses an integer.
///
/// # Errors
/// The expected format.
pub fn parse_number<T: FromStr>(text: &str) -> Result<T, &'static str> {
    text.trim().parse().map_err(|_| match "-1".parse::<T>() {
        Ok(_) => "expected an integer without a unit",
        Err(_) => "expected a non-negative integer without a unit",
    })
}

/// Parses `true`, `yes`, `on` or `1`, or their opposites. Case is ignored.
///
/// # Errors
/// The expected format.
pub fn parse_bool(text: &str) -> Result<bool, &'static str> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("expected true or false"),
    }
}

/// A string, integer or boolean, as text.
struct Scalar(String);

impl Scalar {
    fn parse<T, E: Error>(self, parse: fn(&str) -> Result<T, &'static str>) -> Result<T, E> {
        parse(&self.0).map_err(|why| E::custom(format!("invalid value `{}`: {why}", self.0)))
    }
}

impl<'de> Deserialize<'de> for Scalar {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(ScalarVisitor).map(Self)
    }
}

struct ScalarVisitor;

impl Visitor<'_> for ScalarVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an integer, a boolean or a string")
    }

    fn visit_str<E>(self, value: &str) -> Result<String, E> {
        Ok(value.to_owned())
    }

    fn visit_i64<E>(self, value: i64) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_u64<E>(self, value: u64) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_bool<E>(self, value: bool) -> Result<String, E> {
        Ok(value.to_string())
    }
}

/// Defines the deserializers of a field and of an optional field.
macro_rules! deserializers {
    ($required:ident, $optional:ident, $bound:path, $parse:expr) => {
        #[doc = concat!("Deserializes a ", stringify!($required), ".")]
        ///
        /// # Errors
        /// The value and the expected format.
        pub fn $required<'de, D: Deserializer<'de>, T: $bound>(from: D) -> Result<T, D::Error> {
            Scalar::deserialize(from)?.parse($parse)
        }

        #[doc = concat!("Deserializes an optional ", stringify!($required), ".")]
        ///
        /// # Errors
        /// The value and the expected format.
        pub fn $optional<'de, D: Deserializer<'de>, T: $bound>(
            from: D,
        ) -> Result<Option<T>, D::Error> {
            Option::<Scalar>::deserialize(from)?.map(|scalar| scalar.parse($parse)).transpose()
        }
    };
}

/// Like the other deserializers, for the types of libraries. Those may be stored in a binary format
/// too, which has no text.
pub mod any_format {
    use super::{Deserialize, Deserializer, FromStr, Scalar};

    /// Deserializes a size.
    ///
    /// # Errors
    /// The value and the expected format.
    pub fn size<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        text_or_binary(from, super::parse_size)
    }

    /// Deserializes a time to milliseconds, for a setting whose name ends in `_ms`.
    ///
    /// # Errors
    /// The value and the expected format.
    pub fn millis<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        text_or_binary(from, super::parse_millis)
    }

    /// Deserializes an integer.
    ///
    /// # Errors
    /// The value and the expected format.
    pub fn number<'de, D: Deserializer<'de>, T>(from: D) -> Result<T, D::Error>
    where
        T: FromStr + Deserialize<'de>,
    {
        text_or_binary(from, super::parse_number)
    }

    /// Deserializes a boolean.
    ///
    /// # Errors
    /// The value and the expected format.
    pub fn boolean<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
        text_or_binary(from, super::parse_bool)
    }

    fn text_or_binary<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
        from: D,
        parse: fn(&str) -> Result<T, &'static str>,
    ) -> Result<T, D::Error> {
        match from.is_human_readable() {
            true => Scalar::deserialize(from)?.parse(parse),
            false => T::deserialize(from),
        }
    }
}

deserializers!(size, optional_size, TryFrom<u64>, parse_size);
deserializers!(number, optional_number, FromStr, parse_number);
deserializers!(boolean, optional_boolean, From<bool>, |text| parse_bool(text).map(T::from));
deserializers!(duration, optional_duration, From<Duration>, |it| parse_duration(it).map(T::from));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_mean_what_they_mean_to_redis_and_kubernetes() {
        for (text, bytes) in [
            ("4096", 4096),
            ("7 b", 7),
            ("64MB", 64 << 20),
            ("64 MiB\n", 64 << 20),
            ("2Gi", 2 << 30),
            ("1tb", 1 << 40),
            ("5k", 5000),
            ("3G", 3_000_000_000),
        ] {
            assert_eq!(parse_size::<u64>(text), Ok(bytes), "{text}");
        }
        for text in ["", "MB", "-1", "1.5GB", "1 2", "1MBs", "1é", "1x", "99999999999TB"] {
            assert!(parse_size::<u64>(text).is_err(), "{text}");
        }
        assert!(parse_size::<u32>("4GB").is_err());
    }

    #[test]
    fn a_time_needs_a_unit_in_its_name_or_in_its_value() {
        assert_eq!(parse_duration(" 1h 30m"), Ok(Duration::from_mins(90)));
        for text in ["", "3600", "1h 30", "-1s", "30M"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
        assert_eq!([parse_millis("3600"), parse_millis("3.6s")], [Ok(3600); 2]);
        assert!(parse_millis("30M").is_err() && parse_millis("1us").is_err());
    }

    #[test]
    fn quotes_are_optional() {
        #[derive(Debug, Deserialize, PartialEq)]
        struct Settings {
            #[serde(deserialize_with = "size")]
            size: u64,
            #[serde(default, deserialize_with = "optional_number")]
            count: Option<usize>,
            #[serde(default, deserialize_with = "boolean")]
            flag: bool,
        }
        let parse = toml::from_str::<Settings>;
        let expected = Ok(Settings { size: 1024, count: Some(16), flag: true });
        assert_eq!(parse("size = 1_024\ncount = 0x10\nflag = true"), expected);
        assert_eq!(parse("size = '1KB'\ncount = '16'\nflag = 'Yes'"), expected);
        let error = parse("size = 1\ncount = '1KB'").unwrap_err().to_string();
        assert!(error.contains("line 2") && error.contains("without a unit"), "{error}");
    }
}
