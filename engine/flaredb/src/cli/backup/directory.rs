//! The files of one node's scheduled backups, named `CLUSTER-nodeID-TIME.rdb`.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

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
pub(super) struct Directory {
    path: PathBuf,
    prefix: String,
}

impl Directory {
    pub(super) fn new(path: PathBuf, cluster: &str, node: u64) -> Self {
        let cluster = cluster.replace(|c: char| c == '/' || c.is_control(), "_");
        Self { path, prefix: format!("{cluster}-node{node}-") }
    }

    /// Returns the path of a backup taken at `time`, in Unix seconds.
    pub(super) fn file(&self, time: u64) -> PathBuf {
        let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time));
        // Some tools and file systems reject colons.
        self.path.join(format!("{}{}.rdb", self.prefix, time.to_string().replace(':', "-")))
    }

    /// Creates the directory if necessary, and deletes the files of interrupted backups.
    pub(super) fn prepare(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o750).create(&self.path)?;
        let mut partial = self.times(".rdb.partial")?.into_iter();
        partial.try_for_each(|time| fs::remove_file(self.file(time).with_extension("rdb.partial")))
    }

    /// Returns the times of the backups up to `now`, oldest first. Later ones were taken while the
    /// clock was ahead, and must neither delay nor displace new ones.
    fn backups(&self, now: u64) -> io::Result<Vec<u64>> {
        let mut times = self.times(".rdb")?;
        times.retain(|time| *time <= now);
        times.sort_unstable();
        Ok(times)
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
        reader.is_none_or(|mut reader| reader.next().is_some())
    }

    /// The users follow the keys. A file that cannot be read may have some.
    fn has_users(&self, time: u64) -> bool {
        let reader = File::open(self.file(time)).ok().and_then(|file| Reader::new(file).ok());
        reader.is_none_or(|mut reader| reader.any(|key| key.is_err()) || !reader.users().is_empty())
    }

    fn times(&self, suffix: &str) -> io::Result<Vec<u64>> {
        let parse = |name: &str| {
            let text = name.strip_prefix(&self.prefix)?.strip_suffix(suffix)?;
            let (day, time) = text.split_once('T')?;
            let time = humantime::parse_rfc3339(&format!("{day}T{}", time.replace('-', ":")));
            Some(time.ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
        };
        let mut times = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            times.extend(entry?.file_name().to_str().and_then(parse));
        }
        Ok(times)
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
