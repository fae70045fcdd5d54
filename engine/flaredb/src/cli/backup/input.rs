//! The input of a restore, which is read to validate it, and again to write its keys.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use super::{BackupError, at_path};
use crate::cli::dev::temporary_root;

/// A regular file, or a stream that is copied to a temporary file while it is read.
pub(super) enum Input {
    File(File),
    Stream { source: Box<dyn Read>, copy: Option<(File, PathBuf)> },
}

impl Input {
    /// Opens `path`, or standard input for `-`. A stream is copied only if it `is_read_twice`.
    pub(super) fn open(path: &Path, is_read_twice: bool) -> Result<Self, BackupError> {
        let source: Box<dyn Read> = if path.as_os_str() == "-" {
            Box::new(io::stdin().lock())
        } else {
            let file = File::open(path).map_err(at_path(path))?;
            if file.metadata().map_err(at_path(path))?.is_file() {
                return Ok(Self::File(file));
            }
            Box::new(file)
        };
        let dir = temporary_root();
        let copy = is_read_twice.then(|| unlinked_file(&dir)).transpose();
        let copy = copy.map_err(|error| at_path(path)(copy_failed(&dir, &error)))?;
        Ok(Self::Stream { source, copy: copy.map(|file| (file, dir)) })
    }

    /// Returns the bytes read so far, from the start.
    pub(super) fn rewind(&mut self) -> io::Result<&mut File> {
        let (Self::File(file) | Self::Stream { copy: Some((file, _)), .. }) = self else {
            return Err(io::ErrorKind::NotSeekable.into());
        };
        file.rewind()?;
        Ok(file)
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::File(file) => file.read(buffer),
            Self::Stream { source, copy } => {
                let length = source.read(buffer)?;
                if let Some((file, dir)) = copy {
                    file.write_all(&buffer[..length]).map_err(|error| copy_failed(dir, &error))?;
                }
                Ok(length)
            }
        }
    }
}

/// Creates a private file that disappears when it is closed.
fn unlinked_file(dir: &Path) -> io::Result<File> {
    let nanos = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    let path = dir.join(format!("flaredb-restore-{}-{nanos}", std::process::id()));
    let file =
        OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path)?;
    Ok(file)
}

fn copy_failed(dir: &Path, error: &io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot copy the input to a temporary file in {}: {error}; set TMPDIR to a writable \
         directory with enough space, or restore from a regular file",
        dir.display()
    ))
}
