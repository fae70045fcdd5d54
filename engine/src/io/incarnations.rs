//! The `INCARNATIONS` file of a data directory, which stores its [`IncarnationHistory`].

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::state_file::StateFile;
use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::shard::bare::{IncarnationHistory, Incarnations};

pub(super) const FILE: &str = "INCARNATIONS";
/// An operator creates this file to make the node run on an old copy of its directory.
const ACCEPT: &str = "ACCEPT_ROLLBACK";

/// Returns the highest incarnation that the stored history accounts for; zero if it is unreadable.
pub(crate) fn latest(data: &Path) -> u64 {
    let bytes = fs::read(data.join(FILE)).unwrap_or_default();
    IncarnationHistory::decode(&bytes).map_or(0, |history| history.latest())
}

/// Checks that the stored history will not hide a loss that the run `incarnation` has found.
pub(crate) fn check_loss_is_stored(data: &Path, incarnation: u64) -> Result<(), StartError> {
    let path = data.join(FILE);
    let error = match fs::read(&path).map(|bytes| IncarnationHistory::decode(&bytes)) {
        Ok(Some(stored)) if stored.lacks_loss_in(incarnation) => {
            io::Error::other("failed to record the loss of a shard")
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => error,
        _ => return Ok(()),
    };
    Err(StartError::Folder { path, error })
}

/// Reads the history of the data directory, or starts one.
pub(crate) fn load(
    config: &EngineConfig,
    incarnation: u64,
    repairs: bool,
) -> Result<IncarnationHistory, StartError> {
    let failed = |error| StartError::Folder { path: config.data.clone(), error };
    let path = config.data.join(FILE);
    let history = match fs::read(&path) {
        Ok(bytes) => IncarnationHistory::decode(&bytes).unwrap_or_else(|| {
            tracing::warn!(
                file = %path.display(),
                "file is corrupt and is replaced; an earlier rollback of this node or of a peer \
                 may go undetected"
            );
            IncarnationHistory::since(incarnation)
        }),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        Err(_) if has_shards(&config.data).map_err(failed)? => IncarnationHistory::default(),
        Err(_) => IncarnationHistory::founding(),
    };
    // A joining node has no replica that could rely on an earlier run.
    let waits = repairs && !config.join;
    Ok(if history.is_founding() && !waits {
        IncarnationHistory::since(incarnation)
    } else {
        history
    })
}

/// Whether the operator has accepted a rollback. That holds for this start only.
pub(crate) fn take_acceptance(config: &EngineConfig) -> Result<bool, StartError> {
    let path = config.data.join(ACCEPT);
    if !path.exists() {
        return Ok(false);
    }
    let removed = fs::remove_file(&path).and_then(|()| File::open(&config.data)?.sync_all());
    removed.map_err(|error| StartError::Folder { path, error })?;
    tracing::warn!("{ACCEPT} found: all replicas run as they are; acknowledged writes may be lost");
    Ok(true)
}

/// Whether a shard has ever stored data in the directory.
fn has_shards(data: &Path) -> io::Result<bool> {
    let is_shard = |entry: fs::DirEntry| entry.file_name().as_encoded_bytes().starts_with(b"core");
    Ok(fs::read_dir(data)?.flatten().any(is_shard))
}

/// The stored history of a running node.
#[derive(Clone, Debug)]
pub(crate) struct HistoryFile(Arc<Mutex<StateFile>>);

impl HistoryFile {
    /// Waits for the writes that have begun.
    pub(crate) fn wait(&self) {
        self.lock().wait();
    }

    fn lock(&self) -> MutexGuard<'_, StateFile> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds this run to the history and stores it.
pub(crate) fn begin_run(
    config: &EngineConfig,
    incarnation: u64,
    mut history: IncarnationHistory,
) -> Result<(Incarnations, HistoryFile), StartError> {
    history.add(incarnation);
    let file = StateFile::new(&config.data, FILE, "a rollback of a peer may go undetected");
    let is_stored = match file.replace(history.encode().as_bytes()) {
        Ok(()) => true,
        // A node must start on a full disk.
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT)) => false,
        Err(error) => return Err(StartError::Folder { path: config.data.clone(), error }),
    };
    let file = HistoryFile(Arc::new(Mutex::new(file)));
    let shared = file.clone();
    let store = move |text: String| shared.lock().replace_in_background(text.into_bytes());
    Ok((Incarnations::new(incarnation, (history, is_stored), config.shards, store), file))
}
