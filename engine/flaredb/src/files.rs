//! Atomic replacement of files.

use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Replaces the file at `path` atomically and durably. The new file has the permissions `mode`.
pub(crate) fn replace(path: &Path, mode: u32, contents: &[u8]) -> io::Result<()> {
    replace_with(path, mode, |_, error| error, |file| file.write_all(contents))
}

/// Like [`replace`], for contents that `write` produces. `at_path` converts the other errors.
pub(crate) fn replace_with<T, E>(
    path: &Path,
    mode: u32,
    at_path: impl Fn(&Path, io::Error) -> E,
    write: impl FnOnce(&mut File) -> Result<T, E>,
) -> Result<T, E> {
    let mut partial = path.as_os_str().to_owned();
    partial.push(".partial");
    let partial = Path::new(&partial);
    // A leftover file would keep its mode.
    let _ = fs::remove_file(partial);
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(partial);
    let mut file = file.map_err(|error| at_path(partial, error))?;
    let result = write(&mut file).and_then(|written| {
        let renamed = file.sync_all().and_then(|()| fs::rename(partial, path));
        renamed.and_then(|()| sync_parent(path)).map_err(|error| at_path(path, error))?;
        Ok(written)
    });
    if result.is_err() {
        let _ = fs::remove_file(partial);
    }
    result
}

/// A directory may be unreadable, and some network file systems cannot sync one.
fn sync_parent(path: &Path) -> io::Result<()> {
    match File::open(path.with_file_name(".")).and_then(|directory| directory.sync_all()) {
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => {
            Ok(())
        }
        result => result,
    }
}
