//! The caller's file system, which the simulator replaces with one that loses unsynced writes.

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt as _, FileExt, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// A file system. Its methods block.
pub trait Files {
    /// Opens a file for reading.
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>>;

    /// Creates a file with these permissions, or empties an existing one.
    fn create(&self, path: &Path, mode: u32) -> io::Result<Box<dyn File>>;

    /// Like [`Files::create`], but fails if the file exists.
    fn create_new(&self, path: &Path, mode: u32) -> io::Result<Box<dyn File>>;

    /// Creates a private directory and its parents, unless they exist. Returns whether it is empty.
    fn create_dir(&self, path: &Path) -> io::Result<bool>;

    /// Returns an unused path beside `target`, also if concurrent callers have the same target.
    fn partial_path(&self, target: &Path) -> PathBuf;

    /// Renames a file, and replaces any at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Deletes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the contents of a file, or the names in a directory, durable.
    fn sync(&self, path: &Path) -> io::Result<()> {
        self.open(path)?.sync()
    }
}

/// An open file.
pub trait File: Read + Write {
    /// Fills `buffer` from `offset`, without moving the position of [`Read`].
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Returns the length in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Makes the contents durable.
    fn sync(&self) -> io::Result<()>;
}

/// The file system of this machine.
#[derive(Clone, Copy, Debug)]
pub struct LocalFiles;

impl Files for LocalFiles {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        Ok(Box::new(fs::File::open(path)?))
    }

    fn create(&self, path: &Path, mode: u32) -> io::Result<Box<dyn File>> {
        let mut options = fs::File::options();
        Ok(Box::new(options.write(true).create(true).truncate(true).mode(mode).open(path)?))
    }

    fn create_new(&self, path: &Path, mode: u32) -> io::Result<Box<dyn File>> {
        Ok(Box::new(fs::File::options().write(true).create_new(true).mode(mode).open(path)?))
    }

    fn create_dir(&self, path: &Path) -> io::Result<bool> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        Ok(path.read_dir()?.next().is_none())
    }

    fn partial_path(&self, target: &Path) -> PathBuf {
        let mut name = target.as_os_str().to_owned();
        name.push(format!(".{}.partial", UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos()));
        name.into()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }
}

impl File for fs::File {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        FileExt::read_exact_at(self, buffer, offset)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_all()
    }
}
