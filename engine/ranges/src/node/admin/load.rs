//! Loads sorted rows into a new cluster: writes them as a backup, and restores that.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read as _, Seek as _, Write as _};
use std::iter;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use engine::internal::procedure::{LocalFiles, write_snapshot};
use engine::{GroupId, Index, LogId, MachineResult, Term};

use super::backup::{LOCK_FILE, lock_directory};
use super::manifest::{Manifest, SavedRange, is_backup_file, range_path};
use super::{Admin, AdminError, AdminIo as _, Progress, Result};
use crate::bounds::{Bounds, FIRST_RANGE, copy};
use crate::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX, check_size};
use crate::machine::loaded;
use crate::registry::RangeInfo;

/// The rows of the current range. Its file starts with its bounds, which are known last.
const SPOOL_FILE: &str = "rows.partial";
/// The size of a range if the cluster splits none by size.
const RANGE_BYTES_MAX: u64 = 128 << 20;
/// The size of the first ranges doubles this many times. The very first is restored alone, and a
/// small load needs several to use several cores.
const DOUBLINGS: usize = 3;

impl Admin {
    /// Fills a new cluster with keys, each with the names and values of its rows, and returns the
    /// totals. This is faster than commands, and does not call the service.
    ///
    /// **The keys must ascend, and so must the names of each key's rows.** They are first written
    /// as a backup to `dir`, a new or empty directory on this machine. An error of `keys` or an
    /// invalid row ends the call there, and changes nothing. The backup is then
    /// [restored](Self::restore), under the same rules. If that is interrupted, call `restore` with
    /// `dir`. Delete `dir` afterwards, or keep it as the first backup.
    ///
    /// While the files are written, [`Progress::ranges`] rises, and no range is done.
    pub fn load<K, R, N, V>(
        &self,
        dir: impl AsRef<Path>,
        keys: impl IntoIterator<Item = io::Result<(K, R)>>,
        mut report: impl FnMut(Progress),
    ) -> Result<Progress>
    where
        K: AsRef<[u8]>,
        R: IntoIterator<Item = (N, V)>,
        N: AsRef<[u8]>,
        V: AsRef<[u8]>,
    {
        self.check_caller()?;
        // The restore checks this again, but only after the source has been read.
        let ranges = self.describe_ranges();
        let is_used = |(group, info): (&GroupId, &Option<RangeInfo>)| {
            *group != FIRST_RANGE || info.as_ref().is_some_and(|info| info.bytes > 0)
        };
        if ranges.iter().any(is_used) {
            return Err(AdminError::NotEmpty);
        }
        let mut writer = BackupWriter::create(self, dir.as_ref())?;
        for item in keys {
            let (key, rows) =
                item.map_err(|error| refusal(format!("its source failed: {error}")))?;
            if writer.begin_key(key.as_ref())? {
                self.check_caller()?;
                report(Progress { ranges: writer.manifest.ranges.len(), ..Progress::default() });
            }
            for (name, value) in rows {
                writer.add_row(name.as_ref(), value.as_ref())?;
            }
        }
        writer.finish()?;
        self.restore(dir, report)
    }
}

fn refusal(cause: String) -> AdminError {
    AdminError::Refused(format!("cannot load: {cause}; nothing was loaded"))
}

/// A directory that was empty. Dropping it deletes the temporary files, and unless the backup is
/// finished, all others.
struct LockedDir {
    path: PathBuf,
    is_finished: bool,
}

impl LockedDir {
    fn clean_up(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.path)? {
            let name = entry?.file_name();
            if name == SPOOL_FILE || !self.is_finished && is_backup_file(&name.to_string_lossy()) {
                fs::remove_file(self.path.join(name))?;
            }
        }
        fs::remove_file(self.path.join(LOCK_FILE))
    }
}

impl Drop for LockedDir {
    fn drop(&mut self) {
        if let Err(error) = self.clean_up() {
            tracing::warn!(dir = ?self.path, %error, "failed to delete the files of a load");
        }
    }
}

/// Writes a backup from rows.
struct BackupWriter {
    dir: LockedDir,
    manifest: Manifest,
    /// Half of the size at which a range splits.
    range_bytes: u64,
    /// The keys that no file has yet.
    rest: Bounds,
    spool: BufWriter<File>,
    /// The lengths of the chunks in the spool, and their sum.
    spooled: (Vec<usize>, u64),
    chunk: Vec<u8>,
    last_key: Option<Vec<u8>>,
    /// `None` before the first row of a key.
    last_name: Option<Vec<u8>>,
}

impl BackupWriter {
    fn create(admin: &Admin, dir: &Path) -> Result<Self> {
        let range_bytes = match admin.placement()?.split_bytes / 2 {
            0 => RANGE_BYTES_MAX,
            bytes => bytes,
        };
        let mut options = File::options();
        options.read(true).write(true).create_new(true).mode(0o600);
        let failed = |error| AdminError::backup(dir, error);
        lock_directory(&LocalFiles, dir).map_err(failed)?;
        let directory = LockedDir { path: dir.to_owned(), is_finished: false };
        let spool = options.open(dir.join(SPOOL_FILE)).map_err(failed)?;
        Ok(Self {
            dir: directory,
            manifest: Manifest::new(
                admin.unix_ms(),
                admin.service_name,
                admin.service_version,
                FIRST_RANGE.number(),
            ),
            range_bytes,
            rest: Bounds::default(),
            spool: BufWriter::new(spool),
            spooled: Default::default(),
            chunk: Vec::new(),
            last_key: None,
            last_name: None,
        })
    }

    /// Returns whether a range has ended before this key.
    fn begin_key(&mut self, key: &[u8]) -> Result<bool> {
        check_size("a key", key.len(), KEY_BYTES_MAX).map_err(refusal)?;
        advance(&mut self.last_key, key, "key").map_err(refusal)?;
        self.last_name = None;
        let range_bytes = self.range_bytes >> DOUBLINGS.saturating_sub(self.manifest.ranges.len());
        if self.spooled.1 + (self.chunk.len() as u64) < range_bytes.max(1) {
            return Ok(false);
        }
        let next = GroupId(self.manifest.last_number + 1);
        let rest = self.rest.split_off(copy(key), next);
        self.write_range().map_err(|error| AdminError::backup(&self.dir.path, error))?;
        (self.rest, self.manifest.last_number) = (rest, next.number());
        Ok(true)
    }

    fn add_row(&mut self, name: &[u8], value: &[u8]) -> Result {
        let key = self.last_key.as_deref().unwrap_or_default();
        check_size("a row name", name.len(), KEY_BYTES_MAX)
            .and_then(|()| check_size("a value", value.len(), VALUE_BYTES_MAX))
            .and_then(|()| advance(&mut self.last_name, name, "row"))
            .map_err(|cause| refusal(format!("{cause} (key \"{}\")", key.escape_ascii())))?;
        if loaded::append_row(&mut self.chunk, key, name, value) {
            self.spool_chunk().map_err(|error| AdminError::backup(&self.dir.path, error))?;
        }
        Ok(())
    }

    fn spool_chunk(&mut self) -> io::Result<()> {
        if !self.chunk.is_empty() {
            self.spool.write_all(&self.chunk)?;
            self.spooled.0.push(self.chunk.len());
            self.spooled.1 += self.chunk.len() as u64;
            self.chunk.clear();
        }
        Ok(())
    }

    /// Writes the file of the last group, which owns `rest`.
    fn write_range(&mut self) -> MachineResult {
        self.spool_chunk()?;
        self.spool.rewind()?;
        let ((lengths, _), mut spool) = (std::mem::take(&mut self.spooled), self.spool.get_ref());
        let read = |length: usize| {
            let mut chunk = vec![0; length];
            spool.read_exact(&mut chunk).map(|()| chunk)
        };
        let header = loaded::header(self.rest.clone(), self.manifest.service_version);
        let mut saved = SavedRange { group: self.manifest.last_number, bytes: 0, crc32c: 0 };
        let (group, path) = (GroupId(saved.group), range_path(&self.dir.path, saved.group));
        let chunks = iter::once(Ok(header)).chain(lengths.into_iter().map(read));
        let chunks = chunks.map(|chunk| Ok(chunk.inspect(|chunk| saved.add_chunk(chunk))?));
        write_snapshot(
            &LocalFiles,
            &path,
            group,
            LogId::new(Term(1), Index(loaded::INDEX)),
            chunks,
        )?;
        self.manifest.ranges.push(saved);
        Ok(self.spool.rewind()?)
    }

    fn finish(mut self) -> Result {
        if self.manifest.ranges.is_empty() && self.spooled.1 == 0 && self.chunk.is_empty() {
            return Err(refusal("its source has no rows".to_owned()));
        }
        self.write_range()
            .and_then(|()| Ok(self.manifest.write(&LocalFiles, &self.dir.path)?))
            .map_err(|error| AdminError::backup(&self.dir.path, error))?;
        self.dir.is_finished = true;
        Ok(())
    }
}

/// Replaces `last` with `next`, which must be above it.
fn advance(last: &mut Option<Vec<u8>>, next: &[u8], subject: &str) -> Result<(), String> {
    match last {
        Some(last) if last[..] >= *next => {
            let (next, last) = (next.escape_ascii(), last.escape_ascii());
            return Err(format!(
                "{subject} \"{next}\" follows \"{last}\"; sort them as bytes, without duplicates"
            ));
        }
        Some(last) => next.clone_into(last),
        None => *last = Some(next.to_vec()),
    }
    Ok(())
}
