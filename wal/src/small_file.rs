//! Writes the small files beside a WAL that a node must update in order to start, also on a full
//! disk. Shared by the hosts in this workspace; not a part of the stable API.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{CWD, FallocateFlags, RenameFlags, fallocate, renameat_with};

use crate::disk::sync_dir;
use crate::file_system::{BTRFS_MAGIC, XFS_MAGIC, disable_copy_on_write, is_copy_on_write, magic};
use crate::record::BLOCK_BYTES;
use crate::uring::is_full;

/// The space that a file holds beyond its end on XFS. A write needs some for metadata too.
const RESERVE_BYTES: u64 = 256 << 10;

/// Replaces the file `name` in `dir` so that a crash leaves either the old or the new contents.
///
/// The file is exchanged with a spare that has the extension `new`. The spare keeps its space, so
/// the next replacement needs none.
///
/// # Errors
/// The OS error. The file then has the old or the new contents.
pub fn replace(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let path = dir.join(name);
    let spare = path.with_extension("new");
    // After a crash in the last exchange, the disk may still name the spare as the file.
    sync_dir(dir)?;
    write_spare(&spare, bytes)?;
    if renameat_with(CWD, &spare, CWD, &path, RenameFlags::EXCHANGE).is_err() {
        // The file does not exist yet, or the file system lacks `RENAME_EXCHANGE`.
        fs::rename(&spare, &path)?;
    }
    sync_dir(dir)?;
    if !File::open(&spare).is_ok_and(|spare| !is_copy_on_write(&spare)) {
        // The replacement has succeeded. The next one retries this, and reports an error.
        let _ = write_spare(&spare, bytes).and_then(|()| sync_dir(dir));
    }
    [path, spare].iter().for_each(|path| drop(reserve(path)));
    Ok(())
}

/// Allocates space beyond the end of a file on XFS. A reflink copy shares only written blocks, so
/// truncating the file always frees that space.
fn reserve(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    if magic(&file) == Some(XFS_MAGIC) {
        fallocate(&file, FallocateFlags::KEEP_SIZE, 0, RESERVE_BYTES)?;
    }
    Ok(())
}

/// Creates or overwrites a file and flushes it, without releasing its space. Not atomic.
///
/// # Errors
/// The OS error.
pub fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_all(&open(path)?, bytes)
}

/// Like [`overwrite`], and makes sure that the next write needs no space either.
fn write_spare(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = open(path)?;
    if magic(&file) != Some(BTRFS_MAGIC) {
        return match write_all(&file, bytes) {
            // Its block is shared, so it needs the space that `reserve` has allocated.
            Err(error) if is_full(&error) && magic(&file) == Some(XFS_MAGIC) => {
                file.set_len(0).and_then(|()| write_all(&file, bytes))
            }
            written => written,
        };
    }
    // btrfs may store less than a block in its metadata, even in a preallocated file, and never
    // overwrites that in place. A whole block stays allocated after the truncation.
    let mut padded = bytes.to_vec();
    padded.resize(bytes.len().max(BLOCK_BYTES), 0);
    write_all(&file, &padded)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()
}

fn write_all(file: &File, bytes: &[u8]) -> io::Result<()> {
    file.write_all_at(bytes, 0)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()
}

fn open(path: &Path) -> io::Result<File> {
    let file = crate::private::file_options().open(path)?;
    disable_copy_on_write(&file)?;
    Ok(file)
}
