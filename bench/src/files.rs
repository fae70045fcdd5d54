//! Test files for direct I/O.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::error::{BenchError, Context};

/// Creates and flushes a file of `bytes` bytes that repeats `chunk`.
pub(crate) fn fill(path: &Path, bytes: u64, chunk: &[u8]) -> Result<(), BenchError> {
    let mut file = File::create(path).context(format!("creating {}", path.display()))?;
    let written = (0..bytes / chunk.len() as u64).try_for_each(|_| file.write_all(chunk));
    written.and_then(|()| file.sync_all()).context(format!("filling {}", path.display()))
}

/// Opens a file for durable writes that bypass the page cache.
pub(crate) fn open_direct(path: &Path) -> Result<File, BenchError> {
    let file = File::options().write(true).custom_flags(libc::O_DIRECT | libc::O_DSYNC).open(path);
    file.context(format!("opening {} with O_DIRECT", path.display()))
}

pub(crate) fn flush(path: &Path) -> Result<File, BenchError> {
    let file = File::open(path).and_then(|file| file.sync_all().map(|()| file));
    file.context(format!("flushing {}", path.display()))
}

/// Flushes a file and evicts it from the page cache. A direct write to a cached page is slower,
/// because it must invalidate the page first.
pub(crate) fn evict(path: &Path) -> Result<(), BenchError> {
    let file = flush(path)?;
    // SAFETY: the descriptor is open for the whole call; the advice touches no memory.
    let errno = unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
    let result = if errno == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(errno)) };
    result.context(format!("evicting {} from the page cache", path.display()))
}

pub(crate) fn list(dir: &Path) -> Result<Vec<PathBuf>, BenchError> {
    let paths = fs::read_dir(dir).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    paths.context(format!("listing {}", dir.display()))
}
