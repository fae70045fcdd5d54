//! The free space of an embedder's database, and the errors of a *shortage*: a lack of space or
//! of file descriptors, which may end without a restart.

use std::error::Error;
use std::io;
use std::path::Path;

/// The default reserve is a file system's size divided by this number, up to the limit below.
const RESERVE_PARTS: u64 = 8;
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// With less free space, any failed write counts as a lack of space.
const EXHAUSTED_BYTES: u64 = 1 << 20;

/// The texts of `ENOSPC`, `EDQUOT` and `SQLITE_FULL`, in lower case. Many databases keep only the
/// text of an I/O error.
const NO_SPACE_TEXTS: [&str; 3] =
    ["no space left on device", "disk quota exceeded", "database or disk is full"];

/// The text of `EMFILE` and `ENFILE` in glibc, and that of `EMFILE` in musl.
const NO_DESCRIPTOR_TEXTS: [&str; 2] = ["too many open files", "no file descriptors available"];

/// The room that a database has left. Returned by [`DiskStore::space`](crate::DiskStore::space).
///
/// While less than the *reserve* is free, the disk counts as full. The reserve takes the writes in
/// flight, and [deletions](crate::DiskStateMachine::reserve_filter).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    free_bytes: u64,
    reserve_bytes: u64,
}

impl DiskSpace {
    /// Creates a value from the store's own figures. The free bytes include the reserve.
    #[must_use]
    pub fn new(free_bytes: u64, reserve_bytes: u64) -> Self {
        Self { free_bytes, reserve_bytes }
    }

    /// Measures the file system of a file or directory. The reserve is an eighth of its size, and
    /// at most 1 GiB.
    ///
    /// # Errors
    /// The OS error from `statvfs`.
    pub fn of(path: &Path) -> io::Result<Self> {
        let found = rustix::fs::statvfs(path)?;
        let [free, size] =
            [found.f_bavail, found.f_blocks].map(|blocks| blocks.saturating_mul(found.f_frsize));
        Ok(Self::new(free, RESERVE_BYTES_MAX.min(size / RESERVE_PARTS)))
    }

    /// Returns the bytes that the database can still write.
    #[must_use]
    pub fn free_bytes(self) -> u64 {
        self.free_bytes
    }

    /// Whether the disk counts as full. One that did so before needs an eighth more than the
    /// reserve, so that the result does not change with every write.
    pub(crate) fn is_low(self, was_low: bool) -> bool {
        let margin = if was_low { self.reserve_bytes / 8 } else { 0 };
        self.free_bytes < self.reserve_bytes.saturating_add(margin)
    }

    /// Whether the reserve is used up too.
    pub(crate) fn is_exhausted(self) -> bool {
        self.free_bytes < EXHAUSTED_BYTES.min(self.reserve_bytes)
    }
}

/// Whether the text of an error or a panic reports a shortage.
pub(crate) fn is_shortage(cause: &str) -> bool {
    let cause = cause.to_ascii_lowercase();
    NO_SPACE_TEXTS.iter().chain(&NO_DESCRIPTOR_TEXTS).any(|text| cause.contains(text))
}

/// Returns the text of an error. If any of its sources is a shortage, the text says so.
#[cold]
pub(crate) fn describe_error(error: &(dyn Error + 'static)) -> String {
    let text = error.to_string();
    if is_shortage(&text) {
        return text;
    }
    let mut sources = std::iter::successors(Some(error), |error| (*error).source());
    match sources.find(|source| has_full_disk_kind(*source) || is_shortage(&source.to_string())) {
        Some(source) if has_full_disk_kind(source) => as_shortage(text),
        Some(source) => format!("{text}: {source}"),
        None => text,
    }
}

/// Makes the text of an error report a shortage, by default a full disk.
pub(crate) fn as_shortage(cause: String) -> String {
    if is_shortage(&cause) { cause } else { format!("{cause}: {}", NO_SPACE_TEXTS[0]) }
}

fn has_full_disk_kind(error: &(dyn Error + 'static)) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    matches!(kind, Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("commit failed")]
    struct Wrapper(#[source] io::Error);

    #[test]
    fn a_shortage_is_recognized_by_kind_source_or_text() {
        for (code, is_temporary) in
            [libc::ENOSPC, libc::EDQUOT, libc::EMFILE, libc::ENFILE, libc::EIO]
                .map(|code| (code, code != libc::EIO))
        {
            let error = || io::Error::from_raw_os_error(code);
            assert_eq!(is_shortage(&describe_error(&error())), is_temporary);
            assert_eq!(is_shortage(&describe_error(&Wrapper(error()))), is_temporary);
        }
        assert!(is_shortage(&describe_error(&io::Error::from(io::ErrorKind::StorageFull))));
        assert!(is_shortage("I/O error: No space left on device (os error 28)"));
    }

    #[test]
    fn a_full_disk_needs_more_than_the_reserve_to_recover() {
        let is_low = |was_low| [79, 80, 90].map(|free| DiskSpace::new(free, 80).is_low(was_low));
        assert_eq!([false, true].map(is_low), [[true, false, false], [true, true, false]]);
        // A ramfs reports no size.
        assert!(!DiskSpace::new(0, 0).is_low(true) && !DiskSpace::new(0, 0).is_exhausted());
    }
}
