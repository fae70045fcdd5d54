//! The service's types as JSON, so that a request means what its Rust type means.

mod ignored;
mod quoted;
mod strict;
#[cfg(test)]
mod tests;
mod write;

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::strict::Options;
pub(super) use self::write::Style;
use super::error::HttpError;

/// JavaScript rounds the integers beyond this.
const SAFE_INTEGER_MAX: u128 = (1 << 53) - 1;
/// A search that parses a text again and again ends after this many bytes.
const PARSED_BYTES_MAX: usize = 16 << 20;

/// Returns a body without its byte order mark. No text counts as `null`, the form of a unit type.
pub(super) fn text_of(body: &[u8]) -> &[u8] {
    let text = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    if text.trim_ascii().is_empty() { b"null" } else { text }
}

/// Parses a command or a query. An integer may be a string, and a field that the type lacks is an
/// error. Nesting is limited to 128 levels.
pub(super) fn parse<T>(subject: &str, body: &[u8]) -> Result<T, HttpError>
where
    T: Serialize + DeserializeOwned,
{
    let (text, mut options) = (text_of(body), Options::default());
    let parsed = strict::parse(text, &options).or_else(|error| {
        let message = error.to_string();
        quoted::parse(text, error, &mut options).ok_or(message)
    });
    let value = parsed.map_err(|error| match text {
        b"null" => HttpError::malformed(format!("the {subject} is missing; send it as JSON")),
        _ => HttpError::malformed(format!("invalid {subject}: {error}")),
    })?;
    match options.has_untyped_part.get().then(|| ignored::find(text, &value, &options)).flatten() {
        Some(name) => {
            Err(HttpError::malformed(format!("invalid {subject}: unknown field `{name}`")))
        }
        None => Ok(value),
    }
}
