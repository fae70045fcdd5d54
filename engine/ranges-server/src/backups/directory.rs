//! The scheduled backups of one node, and their rotation. Other nodes may share the directory.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use ranges::Admin;
use server_common::atomic_file;
use server_common::backup_names::BackupNames;

use crate::Result;

/// The suffix of a directory that is being written or deleted.
const PARTIAL: &str = ".partial";
/// Data that has shrunk by this factor may have been lost.
const SHRINK_FACTOR: u64 = 4;

/// Times are Unix seconds.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    names: BackupNames,
    keep: usize,
}

impl Directory {
    pub(super) fn new(path: PathBuf, (cluster, node): (&str, u64), keep: usize) -> Self {
        Self { names: BackupNames::new(path.clone(), cluster, node), path, keep }
    }

    /// Returns the age and the path of the newest backup. [`Self::save`] reports an unreadable
    /// directory.
    pub(super) fn newest(&self, now: u64) -> Option<(Duration, String)> {
        let time = self.names.times(now, "").ok()?.pop()?;
        Some((Duration::from_secs(now - time), self.names.path(time, "").display().to_string()))
    }

    pub(super) fn save(&self, admin: &Admin, time: u64) -> Result {
        let failed = |error| format!("cannot write to {}: {error}", self.path.display());
        self.names.create_directory().and_then(|()| self.delete_partial()).map_err(failed)?;
        let (partial, path) = (self.names.path(time, PARTIAL), self.names.path(time, ""));
        let saved = admin.backup(&partial, drop)?;
        // This never replaces an earlier backup, because its directory is not empty.
        fs::rename(partial, &path).and_then(|()| atomic_file::sync(&self.path)).map_err(failed)?;
        tracing::info!(bytes = saved.bytes, path = %path.display(), "scheduled backup finished");
        if let Err(error) = self.prune(time) {
            tracing::warn!(%error, "failed to delete an old backup");
        }
        Ok(())
    }

    fn delete_partial(&self) -> io::Result<()> {
        let mut times = self.names.times(u64::MAX, PARTIAL)?.into_iter();
        times.try_for_each(|time| fs::remove_dir_all(self.names.path(time, PARTIAL)))
    }

    /// A cluster that has lost its data must not delete the backup that it needs. So the last one
    /// that is much larger than the newest stays too.
    fn prune(&self, now: u64) -> io::Result<()> {
        let mut times = self.names.times(now, "")?;
        times.reverse();
        let sizes = times.iter().map(|time| self.size(*time)).collect::<io::Result<Vec<_>>>()?;
        let spared = sizes.iter().position(|size| *size / SHRINK_FACTOR > sizes[0]);
        for (index, time) in times.into_iter().enumerate().skip(self.keep) {
            if Some(index) != spared {
                let path = self.names.path(time, "");
                tracing::info!(path = %path.display(), "deleting an old backup");
                // An interrupted deletion must not look like a backup.
                fs::rename(path, self.names.path(time, PARTIAL))?;
            }
        }
        self.delete_partial()
    }

    fn size(&self, time: u64) -> io::Result<u64> {
        fs::read_dir(self.names.path(time, ""))?.map(|file| Ok(file?.metadata()?.len())).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_large_backup_outlasts_those_of_an_emptied_cluster() {
        let dir = test_support::temp_dir();
        let directory = Directory::new(dir.path().to_owned(), ("shop", 1), 2);
        let save = |time, bytes| {
            fs::create_dir(directory.names.path(time, "")).unwrap();
            fs::write(directory.names.path(time, "").join("range"), vec![0; bytes]).unwrap();
            directory.prune(time).unwrap();
            directory.names.times(time, "").unwrap()
        };
        assert_eq!([save(1, 900), save(2, 1000), save(3, 800)][2], [2, 3]);
        assert_eq!([save(4, 50), save(5, 50), save(6, 70)][2], [3, 5, 6]);
        assert_eq!(save(7, 800), [6, 7]);
    }
}
