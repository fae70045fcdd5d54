//! A small file beside the WALs that is replaced as a whole.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

/// Replaces a file so that a crash leaves either the old or the new contents.
pub(super) fn replace(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let path = dir.join(name);
    let spare = path.with_extension("new");
    let mut file = wal::private::create_file(&spare)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(spare, path)?;
    super::sync(dir)
}

/// Dropping it waits for the last write.
#[derive(Debug)]
pub(super) struct StateFile {
    data: PathBuf,
    name: &'static str,
    /// What a failed write means, for the log.
    consequence: &'static str,
    last: Option<JoinHandle<()>>,
}

impl StateFile {
    pub(super) fn new(data: &Path, name: &'static str, consequence: &'static str) -> Self {
        Self { data: data.to_owned(), name, consequence, last: None }
    }

    pub(super) fn replace(&self, bytes: &[u8]) -> io::Result<()> {
        replace(&self.data, self.name, bytes)
    }

    /// Replaces the file off the shards' threads. That happens about once per start of a peer, so
    /// each write gets a thread, which first waits for the previous one.
    pub(super) fn replace_in_background(&mut self, bytes: Vec<u8>) {
        let mut file = Self::new(&self.data, self.name, self.consequence);
        file.last = self.last.take();
        let write = move || {
            file.wait();
            file.replace(&bytes).unwrap_or_else(|error| file.warn(&error));
        };
        let spawned = thread::Builder::new().name(self.name.to_lowercase()).spawn(write);
        self.last = spawned.inspect_err(|error| self.warn(error)).ok();
    }

    pub(super) fn warn(&self, error: &io::Error) {
        tracing::warn!(%error, "failed to write {}; {}", self.name, self.consequence);
    }

    pub(super) fn wait(&mut self) {
        if self.last.take().is_some_and(|write| write.join().is_err()) {
            self.warn(&io::Error::other("the writing thread panicked"));
        }
    }
}

impl Drop for StateFile {
    fn drop(&mut self) {
        self.wait();
    }
}
