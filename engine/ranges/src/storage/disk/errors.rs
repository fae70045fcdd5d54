//! The errors of the default database.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::Path;

pub(in crate::storage) fn corruption(cause: impl Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("a file is corrupt or missing ({cause})"))
}

pub(super) fn is_corruption(error: &io::Error) -> bool {
    error.kind() == ErrorKind::InvalidData
}

/// Returns whether the process or the system was out of descriptors.
pub(super) fn lacks_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

pub(in crate::storage) fn copy(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

pub(in crate::storage) fn describe(operation: &str, dir: &Path, error: &io::Error) -> io::Error {
    let message = format!("cannot {operation} the database in {}: {error}", dir.display());
    io::Error::new(error.kind(), message)
}

/// A file could not be read. Unlike corruption, that may pass, as after an outage of the storage.
#[derive(Debug, thiserror::Error)]
#[error("a file is unreadable ({0})")]
struct Unreadable(String);

/// The error must not have been [copied](copy) or [described](describe).
pub(super) fn is_unreadable(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Unreadable>())
}

/// Returns whether an error is the fault of a file or of its device.
pub(super) fn is_bad_read(error: &io::Error) -> bool {
    is_corruption(error) || is_unreadable(error)
}

/// Converts the error of reading a file that the database needs.
pub(super) fn of_read(path: &Path, error: io::Error) -> io::Error {
    let cause = format!("{}: {error}", path.file_name().unwrap_or_default().display());
    match error.kind() {
        // A wrong length or offset in a file causes the last two.
        ErrorKind::NotFound
        | ErrorKind::InvalidData
        | ErrorKind::UnexpectedEof
        | ErrorKind::InvalidInput => corruption(cause),
        ErrorKind::PermissionDenied | ErrorKind::OutOfMemory => error,
        _ if lacks_descriptors(&error) => error,
        kind => io::Error::new(kind, Unreadable(cause)),
    }
}

/// Keeps the kind of an I/O error, by which the engine recognises a full disk.
pub(super) fn to_io(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => error,
        other => io::Error::new(ErrorKind::InvalidData, format!("{other:?}")),
    }
}
