//! Lists a directory tree, to show that a command leaves it unchanged.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Larger files are compared by length and modification time only.
const CONTENT_BYTES_MAX: u64 = 2 << 20;

/// The length, modification time and content of every file and directory in a tree.
#[derive(PartialEq)]
pub struct Listing(BTreeMap<PathBuf, (u64, SystemTime, Vec<u8>)>);

impl Listing {
    /// Reads the tree below `root`.
    pub fn of(root: &Path) -> Self {
        let (mut found, mut pending) = (BTreeMap::new(), vec![root.to_owned()]);
        while let Some(path) = pending.pop() {
            let (metadata, mut content) = (path.metadata().unwrap(), Vec::new());
            if metadata.is_dir() {
                pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            } else if metadata.len() <= CONTENT_BYTES_MAX {
                content = fs::read(&path).unwrap();
            }
            found.insert(path, (metadata.len(), metadata.modified().unwrap(), content));
        }
        Self(found)
    }
}
