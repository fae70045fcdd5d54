//! The files of one node's scheduled backups, named `CLUSTER-nodeID-TIME.rdb`.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use server_common::backup_names::BackupNames;

use crate::rdb::Reader;

/// What the newest backup is missing.
#[derive(Clone, Copy, Default)]
pub(super) struct Lacks {
    /// As after the loss of a data directory.
    pub(super) keys: bool,
    /// They could not be read.
    pub(super) users: bool,
}

/// A directory that other nodes, other clusters and other files may share.
pub(super) struct Directory(BackupNames);

impl Directory {
    pub(super) fn new(path: PathBuf, cluster: &str, node: u64) -> Self {
        Self(BackupNames::new(path, cluster, node))
    }

    /// Returns the path of a backup taken at `time`, in Unix seconds.
    pub(super) fn file(&self, time: u64) -> PathBuf {
        self.0.path(time, ".rdb")
    }

    /// Creates the directory if necessary, and deletes the files of interrupted backups.
    pub(super) fn prepare(&self) -> io::Result<()> {
        self.0.create_directory()?;
        let mut partial = self.0.times(u64::MAX, ".rdb.partial")?.into_iter();
        partial.try_for_each(|time| fs::remove_file(self.0.path(time, ".rdb.partial")))
    }

    fn backups(&self, now: u64) -> io::Result<Vec<u64>> {
        self.0.times(now, ".rdb")
    }

    /// Returns the time of the newest backup up to `now`, or `None` if the directory is unreadable.
    pub(super) fn newest(&self, now: u64) -> Option<u64> {
        self.backups(now).ok()?.pop()
    }

    /// Deletes all but the newest `keep` of the backups up to `now`. If the newest `lacks` keys or
    /// users, the last one that has them stays too.
    pub(super) fn prune(&self, now: u64, keep: usize, lacks: Lacks) -> io::Result<()> {
        let times = self.backups(now)?;
        let spared = [
            times.iter().rfind(|time| lacks.keys && self.has_keys(**time)),
            times.iter().rfind(|time| lacks.users && self.has_users(**time)),
        ];
        let mut old = times.iter().rev().skip(keep).filter(|time| !spared.contains(&Some(*time)));
        old.try_for_each(|time| fs::remove_file(self.file(*time)))
    }

    /// A file that cannot be read may have keys.
    fn has_keys(&self, time: u64) -> bool {
        let reader = File::open(self.file(time)).ok().and_then(|file| Reader::new(file).ok());
        reader.is_none_or(|mut reader| reader.objects().next().is_some())
    }

    /// The users follow the keys. A file that cannot be read may have some.
    fn has_users(&self, time: u64) -> bool {
        let reader = File::open(self.file(time)).ok().and_then(|file| Reader::new(file).ok());
        reader.is_none_or(|mut reader| {
            reader.objects().any(|key| key.is_err()) || !reader.users().is_empty()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_and_interrupted_backups_of_this_node_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let [own, other] = [1, 11].map(|node| Directory::new(dir.path().into(), "a/b", node));
        assert!(own.file(61).ends_with("a_b-node1-1970-01-01T00-01-01Z.rdb"));
        let kept = [own.file(20), own.file(30), own.file(99), other.file(5), dir.path().join("x")];
        let deleted = [own.file(10), own.file(40).with_extension("rdb.partial")];
        kept.iter().chain(&deleted).for_each(|path| fs::write(path, "").unwrap());
        own.prepare().unwrap();
        own.prune(50, 2, Lacks::default()).unwrap();
        assert_eq!(own.backups(50).unwrap(), [20, 30]);
        assert!(kept.iter().all(|path| path.exists()) && !deleted.iter().any(|path| path.exists()));
    }
}
