//! Keeps the files of databases out of the kernel's page cache, so that their reads reach the disk.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use rustix::fs::{Advice, fadvise};

const INTERVAL: Duration = Duration::from_millis(20);

/// Calls `measure`, and meanwhile keeps evicting the files in `dirs`.
pub(super) fn during<T>(dirs: &[PathBuf], measure: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let (_measuring, finished) = mpsc::channel::<()>();
        scope.spawn(move || {
            while finished.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                dirs.iter().for_each(|dir| evict(dir));
            }
        });
        measure()
    })
}

/// Compaction may delete any file meanwhile.
fn evict(dir: &Path) {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    for file in entries.filter_map(|entry| File::open(entry.path()).ok()) {
        let _ = fadvise(&file, 0, None, Advice::DontNeed);
    }
}
