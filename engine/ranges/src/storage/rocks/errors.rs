//! Gives RocksDB's errors the kinds that those of the default database have.
//!
//! RocksDB's C interface reports only a text, which includes the system's text of any `errno`.

use std::io::{self, ErrorKind};

use crate::storage::disk::errors::corruption;

/// The errors of the system that are no sign of corruption, and whose kind is kept.
const ENVIRONMENT_CODES: [i32; 7] = [
    libc::ENOSPC,
    libc::EDQUOT,
    libc::EMFILE,
    libc::ENFILE,
    libc::EACCES,
    libc::EPERM,
    libc::EROFS,
];

pub(super) fn is_full_disk(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Converts the error of a write or a sync.
pub(super) fn of_write(error: rocksdb::Error) -> io::Error {
    // These come first, because RocksDB calls it corruption if it cannot open a table at its start.
    match ENVIRONMENT_CODES.into_iter().find(|code| mentions(&error, *code)) {
        Some(code) => io::Error::new(io::Error::from_raw_os_error(code).kind(), error),
        None if error.kind() == rocksdb::ErrorKind::Corruption => corruption(error),
        None => io::Error::other(error),
    }
}

/// Converts the error of reading or opening. A missing file counts as corrupt.
pub(super) fn of_read(error: rocksdb::Error) -> io::Error {
    match mentions(&error, libc::ENOENT) {
        true => corruption(error),
        false => of_write(error),
    }
}

fn mentions(error: &rocksdb::Error, code: i32) -> bool {
    let text = io::Error::from_raw_os_error(code).to_string();
    let text = text.split_once(" (os error").map_or(&*text, |(text, _)| text);
    error.as_ref().contains(&format!(": {text}"))
}
