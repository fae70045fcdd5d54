//! Evicts a file from the page cache.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// Flushes a file and makes the page cache forget it. Direct writes to pages that are there are
/// slower: they must first be thrown away.
pub(crate) fn forget(file: &File) -> io::Result<()> {
    file.sync_all()?;
    // SAFETY: the descriptor is open for the whole call; the advice touches no memory.
    let failed = unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
    if failed == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(failed)) }
}
