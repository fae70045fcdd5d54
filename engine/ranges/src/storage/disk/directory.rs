//! The directory of a database: its lock, its files and its free space.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, FlockOperation, fadvise, flock};

const TABLE_EXTENSION: &str = "table";

/// A directory that is locked until this is dropped.
pub(in crate::storage) struct Directory {
    path: PathBuf,
    handle: File,
}

/// The size of a file system and its free part, in bytes.
#[derive(Clone, Copy)]
pub(super) struct DiskSpace {
    pub(super) total: u64,
    pub(super) free: u64,
}

impl Directory {
    pub(in crate::storage) fn lock(path: &Path) -> io::Result<Self> {
        wal::private::create_dir(path)?;
        let handle = File::open(path)?;
        match flock(&handle, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Self { path: path.to_owned(), handle }),
            Err(rustix::io::Errno::WOULDBLOCK) => Err(io::Error::new(
                io::ErrorKind::ResourceBusy,
                "it is already open; stop its other user, or choose another directory",
            )),
            Err(error) => Err(error.into()),
        }
    }

    pub(in crate::storage) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn table_path(&self, id: u64) -> PathBuf {
        self.path.join(format!("{id}.{TABLE_EXTENSION}"))
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.handle.sync_all()
    }

    pub(super) fn space(&self) -> io::Result<DiskSpace> {
        let disk = rustix::fs::fstatvfs(&self.handle)?;
        // A file system without a size, such as ramfs, reports zeros.
        let bytes = |blocks: u64| match disk.f_blocks {
            0 => u64::MAX,
            _ => blocks.saturating_mul(disk.f_frsize),
        };
        Ok(DiskSpace { total: bytes(disk.f_blocks), free: bytes(disk.f_bavail) })
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Closing is not enough while a child process, between fork and exec, shares the handle.
        let _ = flock(&self.handle, FlockOperation::Unlock);
    }
}

/// Lists all table files with their IDs, including unfinished and obsolete ones.
pub(super) fn table_files(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    numbered_files(dir, TABLE_EXTENSION)
}

/// Lists the files whose name is exactly a number with this extension.
pub(super) fn numbered_files(dir: &Path, extension: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let id = name.split_once('.').and_then(|(id, _)| id.parse::<u64>().ok());
        if let Some(id) = id.filter(|id| name == format!("{id}.{extension}")) {
            files.push((id, entry.path()));
        }
    }
    Ok(files)
}

/// Opens a file whose next reads come from the device, as far as the kernel can drop its pages.
pub(super) fn open_uncached(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    fadvise(&file, 0, None, Advice::DontNeed)?;
    Ok(file)
}

pub(super) fn table_bytes(dir: &Path) -> io::Result<u64> {
    let size = |(_, path): (u64, PathBuf)| match path.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        metadata => Ok(metadata?.len()),
    };
    table_files(dir)?.into_iter().map(size).sum()
}
