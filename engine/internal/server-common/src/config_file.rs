//! Names the mistakes in a configuration file of which the TOML parser reports only a symptom.

use std::io;
use std::path::Path;

/// Where a setting belongs, with its correct spelling.
#[derive(Debug)]
#[non_exhaustive]
pub enum Place {
    /// Before the first table.
    TopLevel(String),
    /// Below this header, such as `[limits]`.
    Table(&'static str, String),
}

/// Reads the file.
///
/// # Errors
/// The OS error, or one that names the first line that is not UTF-8.
pub fn read(path: &Path) -> io::Result<String> {
    String::from_utf8(std::fs::read(path)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        let why = format!("line {line} is not UTF-8; save the file in that encoding");
        io::Error::new(io::ErrorKind::InvalidData, why)
    })
}

/// Returns the line and the cause of the error `message` at byte `offset` of `text`, if that is a
/// misplaced key or a character that looks like another.
///
/// `find` looks up a setting by its name in lower case and with underscores.
pub fn explain(
    text: &str,
    offset: usize,
    message: &str,
    find: fn(&str) -> Option<Place>,
) -> Option<String> {
    let index = text.get(..offset)?.matches('\n').count();
    // TOML allows a byte order mark.
    let mut lines = (1_usize..).zip(text.trim_start_matches('\u{feff}').lines()).skip(index);
    let unknown = message.strip_prefix("unknown field `").and_then(|rest| rest.split_once('`'));
    if let Some((key, _)) = unknown {
        // The error may point at the header of the key's table.
        let own = lines.find(|(_, line)| line.split('=').next().map(str::trim) == Some(key));
        let number = own.map_or(index + 1, |(number, _)| number);
        return Some(format!("line {number}: {}", misplaced(key, find)?));
    }
    let (number, line) = lines.next()?;
    if line.trim_start().starts_with("```") {
        return Some(format!("line {number}: this is a code fence of Markdown; delete the line"));
    }
    Some(format!("line {number}: {}", lookalike(line, message)?))
}

fn misplaced(key: &str, find: fn(&str) -> Option<Place>) -> Option<String> {
    let name = key.to_ascii_lowercase().replace('-', "_");
    let place = match name.as_str() {
        "cert" | "key" | "ca" | "domain" => Place::Table("a header such as [tls]", name),
        _ => find(&name)?,
    };
    let (name, place) = match place {
        Place::TopLevel(name) => (name, "above the first [[nodes]] or other header".to_owned()),
        Place::Table(header, name) => (name, format!("below {header}")),
    };
    Some(match name == key {
        true => {
            format!("`{key}` is misplaced: a key belongs to the header above it; put it {place}")
        }
        false => format!("`{key}` must be written `{name}`, {place}"),
    })
}

/// Describes the first character before any comment that only looks like TOML syntax. It names no
/// other character, because the line may hold a password.
fn lookalike(line: &str, message: &str) -> Option<String> {
    let (mut quote, mut characters) = (None, (1_usize..).zip(line.chars()));
    while let Some((column, character)) = characters.next() {
        match (quote, character) {
            (None, '#') => break,
            (None, '"' | '\'') => quote = Some(character),
            (Some('"'), '\\') => _ = characters.next(),
            (Some(open), _) if open == character => quote = None,
            _ => {}
        }
        let name = match character {
            '\u{a0}' | '\u{202f}' => "a no-break space",
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
                "an invisible character"
            }
            '\u{2018}'..='\u{201f}' => "a typographic quote",
            '\u{2010}'..='\u{2015}' | '\u{2212}' => "a typographic dash",
            _ if character.is_whitespace() && !character.is_ascii() => "a Unicode space",
            _ => continue,
        };
        let code = u32::from(character);
        let cause = format!("column {column} has {name} (U+{code:04X}); retype it in ASCII");
        // A string may hold any character, so the error may have another cause.
        return Some(if quote.is_some() { format!("{message}; {cause}") } else { cause });
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookalike_is_named_unless_it_is_in_a_comment() {
        let explained = |line: &str| {
            let text = format!("# \u{a0}\n{line}\nb = 1\n");
            let error = toml::from_str::<toml::Table>(&text).unwrap_err();
            explain(&text, error.span().unwrap().start, error.message(), |_| None)
        };
        for (line, cause) in [
            ("a\u{a0}= 1", "2 has a no-break space (U+00A0)"),
            ("a = \"\\\"#\"\u{a0}", "10 has a no-break space"),
            ("\u{200b}a = 1", "1 has an invisible character"),
            ("a = \u{201c}b\u{201d}", "5 has a typographic quote"),
        ] {
            let text = explained(line).unwrap();
            assert!(text.starts_with(&format!("line 2: column {cause}")), "{text}");
        }
        assert_eq!(explained("a = b # \u{a0}"), None);
    }
}
