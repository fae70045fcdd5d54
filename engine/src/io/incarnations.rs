//! The `INCARNATIONS` file of a data directory, which stores its [`IncarnationHistory`].

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::shard::bare::{IncarnationHistory, Incarnations};

const FILE: &str = "INCARNATIONS";
/// The temporary file for replacing [`FILE`].
const SPARE: &str = "INCARNATIONS.new";
/// An operator creates this file to make the node run on an old copy of its directory.
const ACCEPT: &str = "ACCEPT_ROLLBACK";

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

/// Adds this run to the history and stores it.
pub(crate) fn begin_run(
    config: &EngineConfig,
    incarnation: u64,
    mut history: IncarnationHistory,
) -> Result<Incarnations, StartError> {
    history.add(incarnation);
    let is_stored = match replace(&config.data, &history.encode()) {
        Ok(()) => true,
        // A node must start on a full disk.
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT)) => false,
        Err(error) => return Err(StartError::Folder { path: config.data.clone(), error }),
    };
    let mut writer = Writer { data: config.data.clone(), last: None };
    let store = move |text| writer.store(text);
    Ok(Incarnations::new(incarnation, (history, is_stored), config.shards, store))
}

/// Replaces the file so that a crash leaves either the old or the new contents.
fn replace(data: &Path, text: &str) -> io::Result<()> {
    let mut file = File::create(data.join(SPARE))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(data.join(SPARE), data.join(FILE))?;
    File::open(data)?.sync_all()
}

/// Writes the file off the shards' threads. That happens about once per start of a peer, so each
/// write gets a thread, which first waits for the previous one.
struct Writer {
    data: PathBuf,
    last: Option<JoinHandle<()>>,
}

impl Writer {
    fn store(&mut self, text: String) {
        let (data, previous) = (self.data.clone(), self.last.take());
        let write = move || {
            wait_for(previous);
            replace(&data, &text).unwrap_or_else(|error| warn_not_stored(&error));
        };
        let spawned = thread::Builder::new().name("incarnations".into()).spawn(write);
        self.last = spawned.inspect_err(warn_not_stored).ok();
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        wait_for(self.last.take());
    }
}

fn wait_for(write: Option<JoinHandle<()>>) {
    if write.is_some_and(|write| write.join().is_err()) {
        warn_not_stored(&io::Error::other("the writing thread panicked"));
    }
}

fn warn_not_stored(error: &io::Error) {
    tracing::warn!(%error, "failed to write {FILE}; a rollback of a peer may go undetected");
}
