//! Password files, and warnings about passwords.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// A longer file is not a password, and may be a device that never ends.
const FILE_BYTES_MAX: usize = 16 << 10;
const LINE_ENDS: [char; 2] = ['\r', '\n'];
/// Some editors put it at the start of a file.
const BYTE_ORDER_MARK: char = '\u{feff}';
/// The words that examples use for a password or a name.
const PLACEHOLDERS: [&str; 5] = ["changeme", "example", "foobared", "password", "secret"];

/// Reads a file of one line, without a byte order mark before it or the line endings after it.
/// Spaces are kept.
///
/// # Errors
/// The cause, without the path or the contents.
pub fn read(path: &Path) -> Result<String, String> {
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_string(&mut text))
        .map_err(|error| format!("the password file is unreadable: {error}"))?;
    let fault = match text.trim_start_matches(BYTE_ORDER_MARK).trim_end_matches(LINE_ENDS) {
        _ if text.len() > FILE_BYTES_MAX => "is larger than 16 KiB",
        "" => "is empty",
        lines if lines.contains(LINE_ENDS) => "has several lines",
        password => return Ok(password.to_owned()),
    };
    Err(format!("the password file {fault}; it must hold only the password"))
}

/// Returns a warning if the password in the setting `key` is probably not the intended one.
#[must_use]
pub fn warning(key: &str, password: &str) -> Option<String> {
    let placeholder = || format!("`{key}` is a placeholder; set a long random one");
    invisible_warning(key, password).or_else(|| is_placeholder(password).then(placeholder))
}

/// Returns a warning if the password in the setting `key` begins or ends with a character that an
/// editor does not show.
#[must_use]
pub fn invisible_warning(key: &str, password: &str) -> Option<String> {
    let (fault, remedy) = if password.ends_with(LINE_ENDS) {
        ("ends with a newline", "a password file drops it")
    } else if password.starts_with(BYTE_ORDER_MARK) {
        ("begins with a byte order mark", "a password file drops it")
    } else if password.ends_with(char::is_whitespace) {
        ("ends with a space", "remove it unless that is intended")
    } else if password.starts_with(char::is_whitespace) {
        ("begins with a space", "remove it unless that is intended")
    } else {
        return None;
    };
    Some(format!("the password in `{key}` {fault}, which counts as a part of it; {remedy}"))
}

pub(crate) fn is_placeholder(text: &str) -> bool {
    PLACEHOLDERS.contains(&text.to_ascii_lowercase().replace([' ', '-', '_'], "").as_str())
}
