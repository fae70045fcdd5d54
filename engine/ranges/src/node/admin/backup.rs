//! Saves all ranges as they were at one instant.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use engine::{Cut, CutError, CutGroup, CutReader, GroupId};
use serde::{Deserialize, Serialize};

use super::manifest::{Manifest, range_path};
use super::range_file::{RangeWriter, covers_all_keys, inspect};
use super::record::{Await, check_not_paused};
use super::{Admin, AdminError, Result, unavailable};
use crate::bounds::HOME;
use crate::request_id::unix_ms;

/// Exists while a backup is written, and keeps other callers out of its directory.
const LOCK_FILE: &str = "INCOMPLETE";

/// The progress of a backup or restore, reported at its start and after each range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// The number of finished ranges.
    pub ranges_done: usize,
    /// The number of all ranges.
    pub ranges: usize,
    /// The size of the finished ranges.
    pub bytes: u64,
}

impl Progress {
    pub(super) fn add_range(&mut self, bytes: u64) {
        self.ranges_done += 1;
        self.bytes += bytes;
    }
}

impl std::fmt::Display for Progress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} ranges, {} bytes", self.ranges_done, self.ranges, self.bytes)
    }
}

impl Admin {
    /// Saves all keys as they were at one instant to a new or empty directory on this machine, and
    /// returns the totals. It has every write that was acknowledged before the call.
    ///
    /// Requests continue, except that writes pause once for about a commit. Every range needs a
    /// leader. A failed call deletes its files.
    pub fn backup(
        &self,
        dir: impl AsRef<Path>,
        mut report: impl FnMut(Progress),
    ) -> Result<Progress> {
        self.check_caller()?;
        let dir = dir.as_ref();
        let failed = |error| AdminError::backup(dir, error);
        lock_directory(dir).map_err(failed)?;
        let saved = self
            .holding(Await::SplitsAndMerges, || self.retry(|| self.try_backup(dir, &mut report)));
        let unlocked = fs::remove_file(dir.join(LOCK_FILE)).map_err(failed);
        saved.and_then(|totals| unlocked.map(|()| totals))
    }

    fn try_backup(&self, dir: &Path, report: &mut dyn FnMut(Progress)) -> Result<Progress> {
        let (_, record) = self.read_record()?;
        check_not_paused(&record, "back up")?;
        let keyless = self.keyless_groups()?;
        let cut = Cut::take(&mut self.client.clone(), self.timeout)?;
        let numbers = || cut.groups().iter().map(|at| at.group.number());
        let last_number = numbers().fold(record.last_number, u64::max);
        let manifest = Manifest::new(unix_ms(), self.service_version, last_number);
        let saved = self.save(&cut, &keyless, manifest, dir, report);
        for group in numbers().filter(|_| saved.is_err()) {
            // The attempt may not have reached this range.
            let _ = fs::remove_file(range_path(dir, group));
        }
        saved
    }

    /// Returns the numbers of the groups that will never have keys. Fails during a merge.
    fn keyless_groups(&self) -> Result<Vec<u64>> {
        let mut keyless = vec![HOME.number()];
        for (group, info) in self.describe_ranges() {
            match info {
                Some(info) if info.is_retired => keyless.push(group.number()),
                Some(info) if info.is_merging => return Err(merging(group)),
                _ => {}
            }
        }
        Ok(keyless)
    }

    fn save(
        &self,
        cut: &Cut,
        keyless: &[u64],
        mut manifest: Manifest,
        dir: &Path,
        report: &mut dyn FnMut(Progress),
    ) -> Result<Progress> {
        let has_keys = |at: &&CutGroup| !keyless.contains(&at.group.number());
        let ranges = cut.groups().iter().filter(has_keys);
        let mut progress = Progress { ranges: ranges.clone().count(), ..Progress::default() };
        let (mut transport, mut bounds) = (self.client.clone(), Vec::new());
        let mut reader = CutReader::new(cut, &mut transport);
        report(progress);
        for at in ranges {
            match reader.read_on_disk(at, || RangeWriter::create(self, at, dir)) {
                Err(error @ CutError::Unavailable(_)) => return Err(unavailable(error)),
                written => drop(written?),
            }
            let group = at.group.number();
            let (saved, info) = inspect(self, dir, group)
                .map_err(|error| AdminError::backup(&range_path(dir, group), error))?;
            // A merge can have begun if the hold has lapsed.
            let owned =
                info.bounds.filter(|_| !info.is_merging).ok_or_else(|| merging(at.group))?;
            bounds.push((group, owned));
            manifest.ranges.push(saved);
            progress.add_range(saved.bytes);
            report(progress);
        }
        if !covers_all_keys(bounds) {
            return Err(unavailable("the ranges do not cover all keys"));
        }
        manifest.write(dir).map_err(|error| AdminError::backup(dir, error))?;
        Ok(progress)
    }
}

fn merging(group: GroupId) -> AdminError {
    unavailable(format!("range {} is being merged", group.number()))
}

fn lock_directory(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    if dir.read_dir()?.next().is_some() {
        return Err(io::Error::other("the directory is not empty; name a new one"));
    }
    File::create_new(dir.join(LOCK_FILE)).map(drop)
}
