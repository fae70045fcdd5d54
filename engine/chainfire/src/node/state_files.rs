//! Replaces the small files of the data directory on other threads, in order, so that a hanging
//! disk need not stop the event loop.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::identity::write_atomically;

/// How long to wait for a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    UntilDurable,
    /// For up to [`BRIEF_WAIT`], unless an earlier file is late. The write then continues unseen.
    Briefly,
}

const BRIEF_WAIT: Duration = Duration::from_millis(500);

/// Dropping it waits for the writes.
pub(super) struct StateFiles {
    data: PathBuf,
    /// The thread of the last write, if that was late.
    late: Option<JoinHandle<()>>,
}

impl StateFiles {
    pub(super) fn new(data: &Path) -> Self {
        Self { data: data.to_owned(), late: None }
    }

    pub(super) fn replace(
        &mut self,
        name: &'static str,
        bytes: Vec<u8>,
        wait: Wait,
    ) -> io::Result<()> {
        let earlier = Self { data: self.data.clone(), late: self.late.take() };
        let timeout = match wait {
            Wait::UntilDurable => Duration::MAX,
            Wait::Briefly if earlier.late.as_ref().is_none_or(JoinHandle::is_finished) => {
                BRIEF_WAIT
            }
            Wait::Briefly => Duration::ZERO,
        };
        let ((done, result), data) = (mpsc::channel(), self.data.clone());
        let thread = thread::Builder::new().name("state-file".into()).spawn(move || {
            drop(earlier);
            if let Err(mpsc::SendError(Err(error))) =
                done.send(write_atomically(&data, name, bytes))
            {
                tracing::warn!(%error, "failed to update the {name} file");
            }
        })?;
        match result.recv_timeout(timeout) {
            Err(RecvTimeoutError::Timeout) => self.late = Some(thread),
            result => result.map_err(io::Error::other)??,
        }
        Ok(())
    }
}

impl Drop for StateFiles {
    fn drop(&mut self) {
        // A panic has already been reported on standard error.
        let _ = self.late.take().map(JoinHandle::join);
    }
}
