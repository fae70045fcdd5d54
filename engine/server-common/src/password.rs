//! Password files, and warnings about passwords.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// A longer file is not a password, and may be a device that never ends.
const FILE_BYTES_MAX: usize = 16 << 10;
const LINE_ENDS: [char; 2] = ['\r', '\n'];
/// The words that examples use for a password or a name.
const PLACEHOLDERS: [&str; 5] = ["changeme", "example", "foobared", "password", "secret"];

/// Reads a file of one line, and drops the line endings after it. Spaces are kept.
///
/// # Errors
/// The cause, without the path or the contents.
pub fn read(path: &Path) -> Result<String, String> {
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_string(&mut text))
        .map_err(|error| format!("the password file is unreadable: {error}"))?;
    let fault = match text.trim_end_matches(LINE_ENDS) {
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
    if password.ends_with(LINE_ENDS) {
        return Some(format!(
            "`{key}` ends with a newline, which clients must send too; `{key}_file` drops it"
        ));
    }
    is_placeholder(password).then(|| format!("`{key}` is a placeholder; set a long random one"))
}

pub(crate) fn is_placeholder(text: &str) -> bool {
    PLACEHOLDERS.contains(&text.to_ascii_lowercase().replace([' ', '-', '_'], "").as_str())
}
