//! Saves all ranges as they were at one instant.

use std::io;
use std::path::Path;

use engine::internal::procedure::{Clock as _, CutReading, Files, Transport, take_cut};
use engine::{Cut, CutError, CutGroup, GroupId};
use futures_lite::future::block_on;
use serde::{Deserialize, Serialize};

use super::manifest::{Manifest, range_path};
use super::procedures::{AdminIo, AdminProcedures, RENEW_INTERVAL};
use super::range_file::{RangeWriter, covers_all_keys, inspect};
use super::record::{Await, check_not_paused};
use super::{Admin, AdminError, Result, unavailable};
use crate::bounds::HOME;

/// Exists while a backup is written, and keeps other callers out of its directory.
pub(super) const LOCK_FILE: &str = "INCOMPLETE";

/// The progress of a backup, restore or load, reported at its start and after each range.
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

/// Releases the pins of a cut if its backup panics or is dropped. They would delay compaction.
struct Pins<'a, T: Transport> {
    reading: CutReading<'a>,
    engine: &'a T,
}

impl<T: Transport> Drop for Pins<'_, T> {
    fn drop(&mut self) {
        self.reading.begin_release(self.engine);
    }
}

impl Admin {
    /// Saves all keys as they were at one instant to a new or empty directory on this machine, and
    /// returns the totals. It has every write that was acknowledged before the call.
    ///
    /// Requests continue, except that writes pause once for about a commit. Every range needs a
    /// leader. A failed call deletes its files.
    pub fn backup(&self, dir: impl AsRef<Path>, report: impl FnMut(Progress)) -> Result<Progress> {
        block_on(self.procedures().backup(dir.as_ref(), report))
    }
}

impl<I: AdminIo> AdminProcedures<'_, I> {
    /// Saves all keys to a new or empty directory. The manifest is written last, so a directory
    /// without one was left by an interrupted call.
    pub async fn backup(&self, dir: &Path, mut report: impl FnMut(Progress)) -> Result<Progress> {
        self.io.check_caller()?;
        let failed = |error| AdminError::backup(dir, error);
        lock_directory(self.files(), dir).map_err(failed)?;
        let attempts = self.retry(async || self.try_backup(dir, &mut report).await);
        let saved = self.holding(Await::SplitsAndMerges, attempts).await;
        let unlocked = self.files().remove(&dir.join(LOCK_FILE)).map_err(failed);
        saved.and_then(|totals| unlocked.map(|()| totals))
    }

    async fn try_backup(&self, dir: &Path, report: &mut dyn FnMut(Progress)) -> Result<Progress> {
        let (engine, (_, record)) = (self.io.engine(), self.read_record().await?);
        check_not_paused(&record, "back up")?;
        let keyless = self.keyless_groups().await?;
        let cut = take_cut(engine, self.timeout, false).await?;
        let numbers = || cut.groups().iter().map(|at| at.group.number());
        let last_number = numbers().fold(record.last_number, u64::max);
        let (service, version) = (self.io.service_name(), self.io.service_version());
        let manifest = Manifest::new(self.io.unix_ms(), service, version, last_number);
        let reading = CutReading::new(&cut, engine.now());
        let mut pins = Pins { reading, engine };
        let renew = async |io: &I| reading.renew_now(io.engine()).await;
        let save = self.save(&cut, &keyless, manifest, dir, report);
        let saved = self.io.repeat_during(RENEW_INTERVAL, renew, save).await;
        pins.reading.release(engine).await;
        for group in numbers().filter(|_| saved.is_err()) {
            // The attempt may not have reached this range.
            let _ = self.files().remove(&range_path(dir, group));
        }
        saved
    }

    /// Returns the numbers of the groups that will never have keys. Fails during a merge.
    async fn keyless_groups(&self) -> Result<Vec<u64>> {
        let mut keyless = vec![HOME.number()];
        for (group, info) in self.describe_ranges().await {
            match info {
                Some(info) if info.is_retired => keyless.push(group.number()),
                Some(info) if info.is_merging => return Err(merging(group)),
                _ => {}
            }
        }
        Ok(keyless)
    }

    async fn save(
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
        let engine = self.io.engine();
        let (mut reading, mut bounds) = (CutReading::new(cut, engine.now()), Vec::new());
        report(progress);
        for at in ranges {
            match reading.read(engine, at, || RangeWriter::create(self.io, at, dir)).await {
                Err(error @ CutError::Unavailable(_)) => return Err(unavailable(error)),
                written => drop(written?),
            }
            let group = at.group.number();
            let (saved, info, _) = inspect(self.io, dir, group)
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
        manifest.write(self.files(), dir).map_err(|error| AdminError::backup(dir, error))?;
        Ok(progress)
    }
}

fn merging(group: GroupId) -> AdminError {
    unavailable(format!("range {} is being merged", group.number()))
}

pub(super) fn lock_directory(files: &dyn Files, dir: &Path) -> io::Result<()> {
    if !files.create_dir(dir)? {
        return Err(io::Error::other("the directory is not empty; name a new one"));
    }
    files.create_new(&dir.join(LOCK_FILE), 0o600).map(drop)
}
