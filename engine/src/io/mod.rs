//! Disk and kernel access: the ring, the WAL, snapshot files, identity files and threads.

pub(crate) mod catchup;
pub(crate) mod cluster;
pub(crate) mod disk;
pub(crate) mod foreground;
pub(crate) mod identity;
pub(crate) mod incarnations;
pub(crate) mod layout;
pub(crate) mod log;
pub(crate) mod promises;
pub(crate) mod quarantine;
pub(crate) mod ring;
pub(crate) mod runtime;
pub(crate) mod snapshot;
mod state_file;
pub(crate) mod versions;

/// Flushes a file or a directory to disk.
fn sync(path: &std::path::Path) -> std::io::Result<()> {
    std::fs::File::open(path)?.sync_all()
}

/// Removes a file of `dir` if it exists, and flushes the directory.
fn remove_durably(dir: &std::path::Path, name: &str) -> std::io::Result<()> {
    match std::fs::remove_file(dir.join(name)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => sync(dir),
    }
}
