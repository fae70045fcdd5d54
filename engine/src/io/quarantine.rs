//! Preserves corrupt data under `quarantine/` in the data directory. The node never deletes it.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use wal::OpenError;
use wal::isolate::LostEntry;

use crate::io::sync;

const DIR: &str = "quarantine";
/// Exists once a shard's directory was moved away, and holds the store ID. A shard without a
/// catalogue then has lost it, and must not create the configured groups again.
const MARKER: &str = "QUARANTINED";

/// Whether the WAL's own contents are at fault, rather than the disk, the configuration or the
/// choice of directory.
pub(crate) fn is_corruption(error: &OpenError) -> bool {
    matches!(
        error,
        OpenError::MissingSegment { .. }
            | OpenError::StraySegment { .. }
            | OpenError::DamagedHeader { .. }
            | OpenError::Truncated { .. }
            | OpenError::Corrupt(_)
            | OpenError::Hole { .. }
            | OpenError::LostEntry { .. }
            | OpenError::Checkpoint { .. }
    )
}

/// Whether a shard of this store has ever been quarantined.
pub(crate) fn has_moved_shard(data: &Path, store: u128) -> io::Result<bool> {
    match fs::read(data.join(MARKER)) {
        // Only a whole ID of another store clears the suspicion.
        Ok(bytes) => {
            let text = String::from_utf8_lossy(&bytes);
            let found = u128::from_str_radix(&text, 16).ok().filter(|_| text.len() == 32);
            Ok(found.is_none_or(|found| found == store))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Moves the directory of a shard into the quarantine with one rename. Returns its new path.
pub(crate) fn move_shard(
    data: &Path,
    shard: &Path,
    store: u128,
    incarnation: u64,
) -> io::Result<PathBuf> {
    wal::private::create_file(data.join(MARKER))?.write_all(format!("{store:032x}").as_bytes())?;
    sync(&data.join(MARKER))?;
    move_dir(data, shard, incarnation)
}

/// Moves a directory into the quarantine, without marking the store as having lost a shard.
pub(super) fn move_dir(data: &Path, dir: &Path, incarnation: u64) -> io::Result<PathBuf> {
    let target = create(data)?.join(format!("{}-{incarnation}", name_of(dir)));
    fs::rename(dir, &target)?;
    [&data.join(DIR), dir.parent().unwrap_or(data)].into_iter().try_for_each(sync)?;
    Ok(target)
}

/// Copies the WAL segment of a corrupt entry into the quarantine, unless an earlier start has. The
/// other groups still use the segment. Returns the path of the copy.
pub(crate) fn copy_segment(
    data: &Path,
    shard: &Path,
    lost: &LostEntry,
    incarnation: u64,
) -> io::Result<PathBuf> {
    let source = shard.join("wal").join(lost.segment.to_string());
    let (dir, prefix) = (create(data)?, format!("{}-{}", name_of(shard), lost.segment));
    let mut copies = fs::read_dir(&dir)?.flatten().map(|entry| entry.path());
    // A rebuilt WAL reuses segment numbers, so the contents decide.
    let is_same =
        |copy: &PathBuf| matches!((fs::read(copy), fs::read(&source)), (Ok(a), Ok(b)) if a == b);
    if let Some(copy) = copies.find(|copy| name_of(copy).starts_with(&prefix) && is_same(copy)) {
        return Ok(copy);
    }
    let partial = dir.join(format!("{}.partial", name_of(shard)));
    if let Err(error) = fs::copy(&source, &partial).and_then(|_| sync(&partial)) {
        // The original is intact, and the WAL needs the space.
        let _ = fs::remove_file(&partial);
        return Err(error);
    }
    let target = dir.join(format!("{prefix}-{incarnation}"));
    fs::rename(&partial, &target)?;
    sync(&dir)?;
    Ok(target)
}

fn create(data: &Path) -> io::Result<PathBuf> {
    wal::private::create_dir(&data.join(DIR))?;
    sync(data)?;
    Ok(data.join(DIR))
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
