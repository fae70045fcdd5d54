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

/// Converts the error of reading a file that the database needs.
pub(super) fn of_read(path: &Path, error: io::Error) -> io::Error {
    let name = path.file_name().unwrap_or_default().display();
    match error.kind() {
        // A wrong length or offset in a file causes the last two.
        ErrorKind::NotFound
        | ErrorKind::InvalidData
        | ErrorKind::UnexpectedEof
        | ErrorKind::InvalidInput => corruption(format!("{name}: {error}")),
        _ if error.raw_os_error() == Some(libc::EIO) => corruption(format!("{name}: {error}")),
        _ => error,
    }
}

/// Keeps the kind of an I/O error, by which the engine recognises a full disk.
pub(super) fn to_io(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => error,
        other => io::Error::new(ErrorKind::InvalidData, format!("{other:?}")),
    }
}
