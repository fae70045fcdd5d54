//! The files of a database: their lock, their creation and their size.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_tree::descriptor_table::FileDescriptorTable;
use lsm_tree::file::{MANIFEST_FILE, SEGMENTS_FOLDER};
use lsm_tree::{Cache, Config, SegmentId, Tree};
use rustix::fs::{FlockOperation, flock};

use super::to_io;

const TREE: &str = "tree";
const NEW_TREE: &str = "tree.new";

/// More than any disk fills. It is stored when a database is created.
const LEVELS: u8 = 16;

/// A directory that is locked until this is dropped.
pub(super) struct Directory {
    path: PathBuf,
    handle: File,
}

impl Directory {
    pub(super) fn lock(path: &Path) -> io::Result<Self> {
        create_durably(path)?;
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

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn open_tree(
        &self,
        block_cache_bytes: u64,
        descriptors: FileDescriptorTable,
    ) -> io::Result<Tree> {
        let (path, new) = (self.path.join(TREE), self.path.join(NEW_TREE));
        if !path.try_exists()? {
            // The library cannot open a tree whose creation was interrupted.
            if new.try_exists()? {
                fs::remove_dir_all(&new)?;
            }
            Config::new(&new).level_count(LEVELS).open().map_err(to_io)?;
            fs::rename(&new, &path)?;
        } else if !path.join(MANIFEST_FILE).try_exists()? {
            // The library would replace the tree with an empty one.
            return Err(to_io(lsm_tree::Error::Unrecoverable));
        }
        // A killed process may not have synced its last rename.
        self.handle.sync_all()?;
        File::open(&path)?.sync_all()?;
        Config::new(path)
            .use_cache(Arc::new(Cache::with_capacity_bytes(block_cache_bytes)))
            .descriptor_table(Arc::new(descriptors))
            .open()
            .map_err(to_io)
    }

    /// Returns whether the process could open this many files now.
    pub(super) fn can_open(&self, files: usize) -> bool {
        (0..files).map(|_| self.handle.try_clone()).collect::<io::Result<Vec<_>>>().is_ok()
    }

    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        let disk = rustix::fs::fstatvfs(&self.handle)?;
        // A file system without a size, such as ramfs, reports zeros.
        Ok(if disk.f_blocks == 0 { u64::MAX } else { disk.f_bavail.saturating_mul(disk.f_frsize) })
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Closing is not enough while a child process, between fork and exec, shares the handle.
        let _ = flock(&self.handle, FlockOperation::Unlock);
    }
}

fn create_durably(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else { return Ok(()) };
    create_durably(parent)?;
    fs::create_dir_all(path)?;
    File::open(parent)?.sync_all()
}

/// Lists all segment files, including unfinished and obsolete ones.
pub(super) fn segment_files(dir: &Path) -> io::Result<Vec<(SegmentId, PathBuf)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir.join(TREE).join(SEGMENTS_FOLDER))? {
        let entry = entry?;
        if let Ok(id) = entry.file_name().to_string_lossy().parse() {
            files.push((id, entry.path()));
        }
    }
    Ok(files)
}

pub(super) fn segment_bytes(dir: &Path) -> io::Result<u64> {
    let size = |(_, path): (SegmentId, PathBuf)| match path.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        metadata => Ok(metadata?.len()),
    };
    segment_files(dir)?.into_iter().map(size).sum()
}
