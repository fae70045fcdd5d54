//! Atomic replacement of files.

use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::Errno;

const IN_USE: &str = "another process is writing this file; wait for it, or choose another name";

/// Replaces the file at `path` atomically and durably. The new file has the permissions `mode`.
///
/// # Errors
/// An I/O error, or that `path` is not a regular file, or that another process is replacing it.
pub fn replace(path: &Path, mode: u32, contents: &[u8]) -> io::Result<()> {
    replace_with(path, mode, |_, error| error, |file| file.write_all(contents))
}

/// Like [`replace`], for contents that `write` produces. `at_path` converts the other errors.
///
/// # Errors
/// Those of `write` and of [`replace`].
pub fn replace_with<T, E>(
    path: &Path,
    mode: u32,
    at_path: impl Fn(&Path, io::Error) -> E,
    write: impl FnOnce(&mut File) -> Result<T, E>,
) -> Result<T, E> {
    // The rename would replace a device or a pipe.
    if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        return Err(at_path(path, io::Error::other("it is not a regular file")));
    }
    let mut partial = path.as_os_str().to_owned();
    partial.push(".partial");
    let partial = Path::new(&partial);
    let mut file = create(partial, mode).map_err(|error| at_path(partial, error))?;
    let result = write(&mut file).and_then(|written| {
        let renamed = file.sync_all().and_then(|()| check_name(&file, partial));
        let renamed = renamed.and_then(|()| fs::rename(partial, path));
        renamed
            .and_then(|()| sync(&path.with_file_name(".")))
            .map_err(|error| at_path(path, error))?;
        Ok(written)
    });
    if result.is_err() && check_name(&file, partial).is_ok() {
        let _ = fs::remove_file(partial);
    }
    result
}

/// Creates and locks a temporary file. A leftover one is deleted, because it would keep its mode.
fn create(path: &Path, mode: u32) -> io::Result<File> {
    let lock = |file: File| match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => Err(io::Error::other(IN_USE)),
        // Some file systems have no locks.
        _ => check_name(&file, path).map(|()| file),
    };
    let mut options = OpenOptions::new();
    options.read(true).write(true).custom_flags(OFlags::NOFOLLOW.bits() as i32);
    let _leftover = options.open(path).ok().map(lock).transpose()?;
    let _ = fs::remove_file(path);
    lock(options.create_new(true).mode(mode).open(path)?)
}

/// Fails unless `path` still names `file`.
fn check_name(file: &File, path: &Path) -> io::Result<()> {
    let is_same = file.metadata()?.ino() == fs::metadata(path)?.ino();
    is_same.then_some(()).ok_or_else(|| io::Error::other(IN_USE))
}

/// Makes a file or a directory durable.
///
/// # Errors
/// An I/O error, unless a directory is unreadable or its network file system cannot sync it.
pub fn sync(path: &Path) -> io::Result<()> {
    let synced = File::open(path).and_then(|file| file.sync_all());
    match synced.as_ref().map_err(io::Error::kind) {
        Err(PermissionDenied | InvalidInput | Unsupported) if path.is_dir() => Ok(()),
        _ => synced,
    }
}
