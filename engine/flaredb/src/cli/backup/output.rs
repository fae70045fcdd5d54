//! The file that a backup or a salvage writes, and the earlier file that it must not destroy.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use server_common::atomic_file;

use super::format::Saved;
use super::{BackupError, at_path};
use crate::rdb::Reader;

/// A backup has all data and the password hashes.
const FILE_MODE: u32 = 0o600;

/// Where `backup` and `salvage` write.
#[derive(Clone, Debug, Args)]
pub(super) struct Output {
    /// RDB file to write, or - for standard output
    pub(super) file: PathBuf,
    /// Replace an existing file even if it is no RDB file, or has over twice as many keys
    #[arg(long)]
    replace: bool,
}

impl Output {
    /// For a file whose name this program has chosen.
    pub(super) fn replacing(file: PathBuf) -> Self {
        Self { file, replace: true }
    }

    pub(super) fn is_stdout(&self) -> bool {
        self.file.as_os_str() == "-"
    }

    /// Runs `write` on standard output, or on a temporary file that gets its name on success.
    pub(super) fn write(
        &self,
        write: impl FnOnce(&mut dyn Write) -> Result<Saved, BackupError>,
    ) -> Result<Saved, BackupError> {
        if self.is_stdout() {
            return write_to_stdout(write);
        }
        let write_and_check = |file: &mut File| {
            let saved = write(file)?;
            // No other backup can change the earlier file while the temporary one is open.
            let earlier = if self.replace { 0 } else { count_keys(&self.file)? };
            if earlier > saved.keys.saturating_mul(2) {
                let path = self.file.clone();
                return Err(BackupError::FewerKeys { path, earlier, keys: saved.keys });
            }
            Ok(saved)
        };
        let failed = |path: &Path, error| at_path(path)(error);
        atomic_file::replace_with(&self.file, FILE_MODE, failed, write_and_check)
    }
}

fn write_to_stdout(
    write: impl FnOnce(&mut dyn Write) -> Result<Saved, BackupError>,
) -> Result<Saved, BackupError> {
    let mut out = io::stdout().lock();
    let redirected = File::from(out.as_fd().try_clone_to_owned()?);
    if redirected.metadata()?.is_file() {
        // The shell of another user may have created it.
        let _ = redirected.set_permissions(Permissions::from_mode(FILE_MODE));
    }
    let saved = write(&mut out)?;
    out.flush()?;
    Ok(saved)
}

/// Counts the keys of an RDB file, up to any corruption. A missing or empty file has none.
fn count_keys(path: &Path) -> Result<u64, BackupError> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        result => result.map_err(at_path(path))?,
    };
    if file.metadata().map_err(at_path(path))?.len() == 0 {
        return Ok(0);
    }
    let mut reader = Reader::new(file).map_err(|_| BackupError::NotABackup(path.to_owned()))?;
    Ok(reader.objects().take_while(Result::is_ok).count() as u64)
}
