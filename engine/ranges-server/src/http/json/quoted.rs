//! Finds the strings that a tagged, untagged or flattened type needs as integers.

use serde::de::DeserializeOwned;

use super::PARSED_BYTES_MAX;
use super::strict::{self, Options};

/// Parses a text that has failed with `error` again. A string becomes an integer only if the type
/// does not take it as a string.
pub(super) fn parse<T: DeserializeOwned>(
    text: &[u8],
    mut error: serde_json::Error,
    options: &mut Options,
) -> Option<T> {
    let mut attempts = 0..PARSED_BYTES_MAX.div_ceil(text.len()).max(2);
    let mut value = loop {
        let (candidates, message) = (options.candidates.take(), error.to_string());
        let quoted = (0..candidates.len()).filter(|place| !options.unquoted.contains(place));
        // The error of an untagged type names no string.
        let named = message.split('"').nth(1).and_then(|digits| digits.parse().ok());
        let next = Vec::from_iter(
            quoted.filter(|it| named.is_none_or(|named: i128| named == candidates[*it])),
        );
        attempts.next().filter(|_| !next.is_empty())?;
        options.unquoted.extend(next);
        match strict::parse(text, options) {
            Ok(value) => break value,
            Err(later) => error = later,
        }
    };
    for place in options.unquoted.clone() {
        attempts.next()?;
        options.unquoted.remove(&place);
        match strict::parse(text, options) {
            Ok(with_string) => value = with_string,
            Err(_) => _ = options.unquoted.insert(place),
        }
    }
    Some(value)
}
