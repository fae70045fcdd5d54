//! Keeps a restarted node away from the state machines that its shutdown left in a blocked call.
//!
//! Such a call may still write. The file `state/<time>-<group>.lock` lists the groups, one decimal
//! ID per line, and is locked with `flock` until their state machines are dropped or their process
//! exits. A file that is not locked has no meaning.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::UNIX_EPOCH;

use raft_core::GroupId;
use rustix::fs::{FlockOperation, flock};

use super::if_found;

const EXTENSION: &str = "lock";

/// Locks at least one group until the result is dropped.
pub(super) fn lock_groups(dir: &Path, groups: &[u64]) -> io::Result<File> {
    let time = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    let mut file = File::create_new(dir.join(format!("{time}-{}.{EXTENSION}", groups[0])))?;
    flock(&file, FlockOperation::LockExclusive)?;
    file.write_all(String::from_iter(groups.iter().map(|id| format!("{id}\n"))).as_bytes())?;
    Ok(file)
}

/// The locks of earlier runs.
#[derive(Debug)]
pub(super) struct EarlierLocks(Vec<(File, BTreeSet<GroupId>)>);

impl EarlierLocks {
    /// Reads the lock files in a directory, and deletes those that were released.
    pub(super) fn read(dir: &Path) -> io::Result<Self> {
        let mut locks = Vec::new();
        let paths = fs::read_dir(dir)?.flatten().map(|entry| entry.path());
        for path in paths.filter(|path| path.extension().is_some_and(|it| it == EXTENSION)) {
            // The other shards do the same.
            let Some(file) = if_found(File::open(&path))? else { continue };
            if is_locked(&file) {
                let groups = io::read_to_string(&file)?;
                locks.push((file, groups.lines().flat_map(str::parse).map(GroupId).collect()));
            } else {
                if_found(fs::remove_file(&path))?;
            }
        }
        Ok(Self(locks))
    }

    pub(super) fn lists(&self, group: GroupId) -> bool {
        self.0.iter().any(|(_, groups)| groups.contains(&group))
    }

    pub(super) fn is_held(&self, group: GroupId) -> bool {
        self.0.iter().any(|(file, groups)| groups.contains(&group) && is_locked(file))
    }
}

fn is_locked(file: &File) -> bool {
    flock(file, FlockOperation::NonBlockingLockShared).is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_file_lists_its_groups_and_is_deleted_once_released() {
        let dir = tempfile::tempdir().unwrap();
        let lock = lock_groups(dir.path(), &[7, 12]).unwrap();
        let path = dir.path().read_dir().unwrap().next().unwrap().unwrap().path();
        assert_eq!(fs::read(&path).unwrap(), b"7\n12\n");
        let locks = EarlierLocks::read(dir.path()).unwrap();
        assert_eq!([7, 8, 12].map(|id| locks.is_held(GroupId(id))), [true, false, true]);
        flock(&lock, FlockOperation::Unlock).unwrap();
        assert!(!locks.is_held(GroupId(7)));
        EarlierLocks::read(dir.path()).unwrap();
        assert!(!path.exists());
    }
}
