//! Checks of the `data` setting.

use std::path::Path;

/// Checks that `data` can name a data directory.
///
/// # Errors
/// The cause and the remedy.
pub fn check(data: &Path) -> Result<(), &'static str> {
    if data.as_os_str().as_encoded_bytes().trim_ascii().is_empty() {
        return Err("`data` is empty; set it to the absolute path of a directory");
    }
    Ok(())
}

/// Returns whether a node has run in `data`.
pub(crate) fn has_store(data: &Path) -> bool {
    // Both servers keep the node's identity in this file.
    data.join("NODE").exists()
}

/// Returns a warning if `data` is relative: a start from another directory finds another store.
#[must_use]
pub fn warning(data: &Path) -> Option<String> {
    if data.is_absolute() {
        return None;
    }
    let absolute = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
    let contents = match has_store(data) {
        true => "which holds an existing store",
        false => "which holds no store, so the node starts with a new, empty one",
    };
    Some(format!(
        "data directory `{}` is relative to the working directory and resolves to {}, {contents}; \
         set `data` to an absolute path",
        data.display(),
        absolute.display()
    ))
}
