//! Text for operators.

use std::fmt::Display;

/// Maximum items named in a message.
pub const NAMED_MAX: usize = 10;

/// Formats `group 4`, `groups 4, 5`, or the first few and `and 90 more`.
pub fn named<T: Display>(noun: &str, items: impl IntoIterator<Item = T>) -> String {
    let mut items = items.into_iter();
    let first: Vec<_> = items.by_ref().take(NAMED_MAX).map(|item| item.to_string()).collect();
    let text = format!("{noun}{} {}", if first.len() == 1 { "" } else { "s" }, first.join(", "));
    match items.count() {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

/// Escapes the characters that would start a line, command a terminal or reorder its text.
#[must_use]
pub fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        let changes_layout = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match character.is_control() || changes_layout {
            true => escaped.extend(character.escape_default()),
            false => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_abbreviated() {
        assert_eq!(named("node", [3]), "node 3");
        assert_eq!(named("group", 1..=12), "groups 1, 2, 3, 4, 5, 6, 7, 8, 9, 10 and 2 more");
    }

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(printable("Zürich \"a\"\n\x1b[2J"), r#"Zürich "a"\n\u{1b}[2J"#);
    }
}
