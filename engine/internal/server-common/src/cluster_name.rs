//! Checks of the `cluster` setting.

use std::path::Path;

use crate::data_dir;
use crate::password::is_placeholder;

/// Checks that a new cluster has a name. Until it has a UUID, the name keeps other clusters
/// away, and an empty one is usually an unset variable.
///
/// A cluster cannot be renamed and earlier releases accepted an empty name, so a node that has
/// data or joins may keep it.
///
/// # Errors
/// The cause and the remedy.
pub fn check(name: &str, data: &Path, joins: bool) -> Result<(), &'static str> {
    if name.trim().is_empty() && !joins && !data_dir::has_store(data) {
        return Err("`cluster` is empty; set it to a name that no other cluster has");
    }
    Ok(())
}

/// Returns a warning if the name was copied from an example, and the node has not run with it yet.
#[must_use]
pub fn warning(name: &str, data: &Path) -> Option<String> {
    (is_placeholder(name) && !data_dir::has_store(data)).then(|| {
        format!(
            "cluster name `{name}` is a placeholder; give a new cluster a name of its own, because \
             it cannot be renamed"
        )
    })
}
