//! Checks the permissions of files.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

/// Returns the number of files below `dir` with at least `bytes_min` bytes.
///
/// # Errors
/// If one of them has another mode than 600, or `dir` cannot be read.
pub fn count_private_files(dir: &Path, bytes_min: u64) -> io::Result<usize> {
    let mut count = 0;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let metadata = path.metadata()?;
        match metadata.mode() & 0o777 {
            _ if metadata.is_dir() => count += count_private_files(&path, bytes_min)?,
            _ if metadata.len() < bytes_min => {}
            0o600 => count += 1,
            mode => return Err(io::Error::other(format!("{} has mode {mode:o}", path.display()))),
        }
    }
    Ok(count)
}
