//! The shard directories of a node, and the file operations that change their number.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use raft_core::{Entry, GroupId, HardState, Index, LogId};
use wal::blocking::Driver;
use wal::record::BLOCK_BYTES;
use wal::segment::SEGMENT_BYTES_MAX;
use wal::{OpenError, WalConfig};

use super::identity::Record;
use super::sync;
use crate::api::config::EngineConfig;
use crate::api::error::{ShardChangeError, StartError};
use crate::shard::layout::{Layout, LayoutError, ShardFiles, StoredLog, change_shards};

/// The directory that holds the new shard directories during a change.
const STAGING: &str = "cores.new";
/// An empty file that exists once every shard has had a WAL.
const STARTED: &str = "STARTED";
const WAL: &str = "wal";
const SNAPSHOTS: &str = "snapshots";
/// The bytes of entries that are read at once, and that wait in a new WAL before it is synced.
const COPY_BYTES: usize = 4 << 20;

fn name(shard: usize) -> String {
    format!("core-{shard:03}")
}

/// Returns the directory with the data of a shard, also after a crash during a change.
pub(crate) fn shard_dir(data: &Path, layout: Layout, shard: usize) -> PathBuf {
    let staged = data.join(STAGING).join(name(shard));
    if layout.staged && staged.exists() { staged } else { data.join(name(shard)) }
}

/// Whether the directory of a shard contains a WAL. An unreadable one counts.
fn has_wal(dir: &Path) -> bool {
    !matches!(wal::require_existing(&dir.join(WAL)), Err(OpenError::MissingSegment { .. }))
}

/// Whether a data directory has a staged shard, or a WAL of any shard.
pub(super) fn has_any_wal(data: &Path) -> bool {
    data.join(STAGING).exists()
        || shards_in(data).into_iter().flatten().any(|shard| has_wal(&data.join(name(shard))))
}

/// Returns the shards that have a directory.
fn shards_in(data: &Path) -> io::Result<Vec<usize>> {
    let shard = |path: &PathBuf| path.file_name()?.to_str()?.strip_prefix("core-")?.parse().ok();
    Ok(list(data)?.iter().filter_map(shard).collect())
}

/// Records that every shard has opened its WAL.
pub(crate) fn mark_started(data: &Path) {
    let path = data.join(STARTED);
    if !path.exists() {
        // A node must start on a full disk. The next start retries.
        let created = sync(data).and_then(|()| wal::private::create_file(path));
        if let Err(error) = created.and_then(|_| sync(data)) {
            tracing::warn!(%error, "failed to write {STARTED}; a lost core may go undetected");
        }
    }
}

/// Undoes [`mark_started`], and returns the directories that hold the shards.
pub(super) fn unmark_started(data: &Path) -> io::Result<Vec<PathBuf>> {
    super::remove_durably(data, STARTED)?;
    let shards = shards_in(data)?.into_iter().map(|shard| data.join(name(shard)));
    Ok(shards.chain(Some(data.join(STAGING)).filter(|dir| dir.exists())).collect())
}

/// Fails if a shard that has started before has lost its whole directory.
pub(crate) fn check_shards_exist(config: &EngineConfig) -> Result<(), StartError> {
    let data = &config.data;
    let is_lost = |dir: &Path| !has_wal(dir) && !dir.join(SNAPSHOTS).exists();
    match (0..config.shards).map(name).find(|name| is_lost(&data.join(name))) {
        Some(name) if data.join(STARTED).exists() => {
            Err(StartError::incomplete_directory(data, format!("{name} is missing or empty")))
        }
        _ => Ok(()),
    }
}

/// Returns the reason that a change to `shards` would delete a WAL of which there is no copy.
fn find_missing_copy(data: &Path, found: Layout, shards: usize) -> Option<String> {
    if !found.staged {
        let extra = name(found.shards);
        return (found.shards != shards && has_wal(&data.join(&extra)))
            .then(|| format!("NODE is out of date, because it does not count {extra}"));
    }
    // The shards leave the staging directory in order, and that outlasts the change.
    let staged = (0..found.shards).map(|shard| data.join(STAGING).join(name(shard)));
    let mut waiting = staged.skip_while(|dir| !dir.exists());
    let is_complete = data.join(STAGING).exists()
        && waiting.all(|dir| has_wal(&dir) && dir.join(SNAPSHOTS).exists());
    (!is_complete).then(|| format!("{STAGING} of an interrupted change of cores is incomplete"))
}

/// Brings the data directory to the configured shard count. `record` is its `NODE` file.
pub(super) fn change(config: &EngineConfig, record: Record) -> Result<(), StartError> {
    let (found, expected, started) = (record.layout, config.shards, Instant::now());
    let (from, path) = (found.shards, config.data.clone());
    if let Some(cause) = find_missing_copy(&path, found, expected) {
        return Err(StartError::incomplete_directory(&path, cause));
    }
    if from != expected {
        tracing::info!(from, to = expected, "changing the number of cores: rewriting the WALs");
    }
    let segment_bytes = config.segment_bytes;
    let mut files =
        Directories { config, record, segment_bytes, former: Vec::new(), staged: Vec::new() };
    match change_shards(&mut files, found, expected) {
        Ok(()) if from == expected => Ok(()),
        Ok(()) => {
            let millis = started.elapsed().as_millis() as u64;
            tracing::info!(from, to = expected, millis, "number of cores changed");
            Ok(())
        }
        Err(LayoutError::Empty(_)) => Err(StartError::Shards { path, found: from, expected }),
        Err(LayoutError::Files(error)) if files.record.layout.shards == expected => {
            Err(StartError::Folder { path, error })
        }
        Err(cause) => {
            let kind = match &cause {
                LayoutError::Files(error) => error.kind(),
                _ => io::ErrorKind::InvalidData,
            };
            let error = ShardChangeError { from, to: expected, cause: cause.to_string() };
            Err(StartError::Folder { path, error: io::Error::new(kind, error) })
        }
    }
}

struct Directories<'a> {
    config: &'a EngineConfig,
    record: Record,
    /// The segment size of the staged WALs: the largest in use, so that every entry fits.
    segment_bytes: u64,
    /// Open until the change commits, so that their locks keep out other processes.
    former: Vec<Driver>,
    staged: Vec<Driver>,
}

impl Directories<'_> {
    fn current(&self, shard: usize) -> PathBuf {
        self.config.data.join(name(shard))
    }

    fn staging(&self) -> PathBuf {
        self.config.data.join(STAGING)
    }

    fn open_wal(
        &self,
        dir: &Path,
        shard: usize,
        segment_bytes: u64,
    ) -> io::Result<(Driver, wal::Recovered)> {
        // The default `on_corruption` fails on corruption, which a copy would hide.
        let config = WalConfig {
            core: shard as u32,
            store: self.record.store,
            segment_bytes,
            tail_cache_bytes_max: 0,
            ..WalConfig::new(dir.join(WAL))
        };
        Driver::open(config).map_err(|error| io::Error::other(format!("core {shard}: {error}")))
    }

    /// Deletes the WAL and snapshots of a former shard. Anything else, such as quarantined
    /// segments, stays under a new name.
    fn remove(&self, shard: usize) -> io::Result<()> {
        let dir = self.current(shard);
        for part in [WAL, SNAPSHOTS].map(|part| dir.join(part)) {
            for path in list(&part)?.iter().filter(|path| !path.is_dir()) {
                fs::remove_file(path)?;
            }
            remove_if_empty(&part)?;
        }
        remove_if_empty(&dir)?;
        if dir.exists() {
            let millis = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
            let kept = self.config.data.join(format!("former-{}-{millis}", name(shard)));
            tracing::warn!(dir = %kept.display(), "kept the other files of a former core");
            fs::rename(dir, kept)?;
        }
        Ok(())
    }
}

impl ShardFiles for Directories<'_> {
    type Error = io::Error;

    fn open(&mut self, shard: usize) -> io::Result<Vec<StoredLog>> {
        let dir = self.current(shard);
        if !dir.join(WAL).exists() {
            return Ok(Vec::new());
        }
        let device = fs::metadata(&self.config.data)?.dev();
        for path in [dir.clone(), dir.join(WAL), dir.join(SNAPSHOTS)] {
            if fs::symlink_metadata(&path).is_ok_and(|is| is.is_symlink() || is.dev() != device) {
                let path = path.display();
                return Err(io::Error::other(format!("{path} is a link or a mount point")));
            }
        }
        for file in list(&dir.join(WAL))?.iter().filter_map(|path| path.metadata().ok()) {
            let bytes = file.len().next_multiple_of(BLOCK_BYTES as u64).min(SEGMENT_BYTES_MAX);
            self.segment_bytes = self.segment_bytes.max(bytes);
        }
        let (driver, recovered) = self.open_wal(&dir, shard, self.config.segment_bytes)?;
        let reader = driver.wal().reader();
        self.former.push(driver);
        let logs = recovered.groups.into_iter().map(|(group, log)| {
            let base_term = reader.term_at(group, log.first_index.prev()).ok();
            StoredLog::new(group, log.hard_state, base_term, log.first_index, log.last.index)
        });
        Ok(logs.collect())
    }

    fn read(&mut self, shard: usize, group: GroupId, from: Index) -> io::Result<Vec<Entry>> {
        let (reader, mut entries) = (self.former[shard].wal().reader(), Vec::new());
        let end = reader.last_index(group).next();
        reader.entries(group, from, end, COPY_BYTES, &mut entries).map_err(|error| {
            io::Error::other(format!("core {shard}: failed to read group {group}: {error}"))
        })?;
        Ok(entries)
    }

    fn create_staged(&mut self, shards: usize) -> io::Result<()> {
        for shard in 0..shards {
            let dir = self.staging().join(name(shard));
            wal::private::create_dir(&dir.join(SNAPSHOTS))?;
            self.staged.push(self.open_wal(&dir, shard, self.segment_bytes)?.0);
        }
        Ok(())
    }

    fn append(
        &mut self,
        shard: usize,
        group: GroupId,
        restart: Option<LogId>,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> io::Result<()> {
        let driver = &mut self.staged[shard];
        check_space(driver)?;
        let appended = match restart {
            Some(base) => driver.wal_mut().restart(group, base, hard_state, entries),
            None => driver.wal_mut().append(group, hard_state, entries),
        };
        appended.map_err(|error| io::Error::other(format!("group {group}: {error}")))?;
        if driver.wal().pending_bytes() > COPY_BYTES { drain(driver) } else { Ok(()) }
    }

    fn link_snapshots(
        &mut self,
        shard: usize,
        target: impl Fn(GroupId) -> usize,
    ) -> io::Result<()> {
        for path in list(&self.current(shard).join(SNAPSHOTS))? {
            let file = path.file_name().unwrap_or_default();
            let group = file.to_str().and_then(|file| file.split('-').next());
            let group = group.and_then(|digits| u64::from_str_radix(digits, 16).ok());
            let shard = group.map_or(0, |group| target(GroupId(group)));
            if path.is_file() {
                fs::hard_link(&path, self.staging().join(name(shard)).join(SNAPSHOTS).join(file))?;
            }
        }
        Ok(())
    }

    fn sync_staged(&mut self) -> io::Result<()> {
        for (shard, mut driver) in std::mem::take(&mut self.staged).into_iter().enumerate() {
            drain(&mut driver)?;
            driver.wal_mut().close();
            drain(&mut driver)?;
            drop(driver);
            let dir = self.staging().join(name(shard));
            [dir.join(WAL), dir.join(SNAPSHOTS), dir].iter().try_for_each(|dir| sync(dir))?;
        }
        sync(&self.staging())?;
        sync(&self.config.data)
    }

    fn write_layout(&mut self, layout: Layout) -> io::Result<()> {
        self.record.layout = layout;
        let written = self.record.write(&self.config.data);
        self.former.clear();
        written
    }

    fn install(&mut self, shard: usize) -> io::Result<()> {
        let staged = self.staging().join(name(shard));
        if staged.try_exists()? {
            self.remove(shard)?;
            fs::rename(staged, self.current(shard))?;
            sync(&self.config.data)?;
            sync(&self.staging())?;
        }
        Ok(())
    }

    fn remove_from(&mut self, first: usize) -> io::Result<()> {
        let shards = shards_in(&self.config.data)?.into_iter();
        shards.filter(|shard| *shard >= first).try_for_each(|shard| self.remove(shard))?;
        sync(&self.config.data)
    }

    fn discard_staged(&mut self) -> io::Result<()> {
        self.staged.clear();
        if self.staging().try_exists()? { fs::remove_dir_all(self.staging()) } else { Ok(()) }
    }
}

/// Makes all appends durable. Unlike a running node, it does not wait for a full disk.
fn drain(driver: &mut Driver) -> io::Result<()> {
    while driver.wal().has_work() {
        check_space(driver)?;
        if driver.turn().map_err(io::Error::other)? == 0 {
            // The next segment is being created.
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    }
    Ok(())
}

fn check_space(driver: &Driver) -> io::Result<()> {
    let cause = "the disk has no space for a second copy of the WALs";
    let is_full = driver.wal().stats().full > 0;
    if is_full { Err(io::Error::new(io::ErrorKind::StorageFull, cause)) } else { Ok(()) }
}

/// Returns the entries of a directory; none if it does not exist.
fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

fn remove_if_empty(dir: &Path) -> io::Result<()> {
    if dir.try_exists()? && list(dir)?.is_empty() { fs::remove_dir(dir) } else { Ok(()) }
}
