//! Applies a shard's spooled snapshot and stream to the target.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Mutex;
use std::time::UNIX_EPOCH;

use super::batch::{self, Step};
use super::checkpoint::{Checkpoint, KEY, Position, Stage};
use super::commands::{BATCH_BYTES, Commands, create, describe};
use super::commit::{Committer, Outcome, Store};
use super::error::{ImportError, Result, at_path};
use super::expiry::postpone_entry;
use super::rewrite::{Action, Rewriter};
use super::spool::{Snapshot, Spool};
use super::writer::Writer;
use crate::cli::backup::{Contents, Filter, Progress};
use crate::database::Database;
use crate::rdb::Reader;
use crate::slots::slot_of;
use crate::sync::lock;

/// Skipped commands beyond this many in a run are printed only now and then.
const WARNINGS_MAX: usize = 20;

pub(super) struct Applier<S> {
    committer: Committer<S>,
    filter: Filter,
    skip_unsupported: bool,
    /// The commands of the stream that this run has applied.
    commands: usize,
    /// The commands that clients of the source have caused, plus snapshots, which may hide some.
    client_writes: usize,
    warnings: (usize, Progress),
}

impl<S: Store> Applier<S> {
    /// The committer must have claimed the checkpoint.
    pub(super) fn new(committer: Committer<S>, filter: Filter, skip_unsupported: bool) -> Self {
        let warnings = (0, Progress::new());
        Self { committer, filter, skip_unsupported, commands: 0, client_writes: 0, warnings }
    }

    pub(super) fn checkpoint(&self) -> &Checkpoint {
        self.committer.checkpoint()
    }

    pub(super) fn committer(&mut self) -> &mut Committer<S> {
        &mut self.committer
    }

    pub(super) fn filter(&self) -> Filter {
        self.filter
    }

    pub(super) fn commands(&self) -> usize {
        self.commands
    }

    pub(super) fn client_writes(&self) -> usize {
        self.client_writes
    }

    /// Loads the spool's snapshot if the shard needs it, or else applies one batch that ends at or
    /// before the offset `until`. Returns whether there was anything to do.
    pub(super) fn step(&mut self, shard: usize, spool: &Mutex<Spool>, until: u64) -> Result<bool> {
        let mut window = BATCH_BYTES as u64;
        loop {
            let mut spool = lock(spool);
            let (position, db) = match self.checkpoint().stage(shard) {
                Stage::Following { position, db } if spool.covers(position) => (position, *db),
                _ => {
                    let Some(snapshot) = spool.snapshot().cloned() else { return Ok(false) };
                    // Both are opened now, because the link may replace the snapshot.
                    let path = spool.snapshot_path(&snapshot);
                    let files = [open(&path)?, open(&path)?];
                    drop(spool);
                    self.client_writes += 1;
                    return self.load(shard, &snapshot, files).map(|()| true);
                }
            };
            let offset = position.offset();
            spool.trim(offset)?;
            let input = spool.read(offset, window.min(until.saturating_sub(offset)))?;
            let history = spool.end().unwrap_or_else(|| position.clone());
            drop(spool);
            let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
            let rewriter = Rewriter::new(self.filter, self.checkpoint().slots(shard), now_ms);
            let steps = batch::parse(&input, (offset, db), &rewriter)?;
            if !steps.is_empty() {
                self.client_writes += steps.iter().filter(|step| step.is_client_write()).count();
                return self.apply(shard, &history, &steps).map(|()| true);
            } else if (input.len() as u64) < window {
                return Ok(false);
            }
            window *= 2;
        }
    }

    /// Checks a whole snapshot, and returns the number of its keys to import.
    pub(super) fn validate(&self, snapshot: impl Read) -> Result<u64> {
        let contents = Contents::read(snapshot, self.filter)?;
        let unsupported = contents.unsupported();
        if !unsupported.is_empty() && !self.skip_unsupported {
            return Err(ImportError::Unsupported(unsupported.join("\n  ")));
        }
        unsupported.iter().for_each(|line| eprintln!("skipping {line}"));
        Ok(contents.keys())
    }

    fn load(
        &mut self,
        shard: usize,
        snapshot: &Snapshot,
        [first, second]: [File; 2],
    ) -> Result<()> {
        let (total, number) = (self.validate(first)?, snapshot.number());
        let slots = self.checkpoint().slots(shard).clone();
        let loaded = match *self.checkpoint().stage(shard) {
            Stage::Loading { snapshot, keys } if snapshot == number => keys,
            Stage::Empty => 0,
            _ => {
                eprintln!("slots {slots}: deleting the keys from before the snapshot");
                self.committer.update(|checkpoint| checkpoint.set_stage(shard, Stage::Stale))?;
                self.clear(shard, Database::ALL).map(|()| 0)?
            }
        };
        eprintln!("slots {slots}: loading a snapshot of {total} keys, from key {loaded}");
        let (mut reader, mut progress) = (Reader::new(second)?, Progress::new());
        let mut writer = Writer::new(&mut self.committer);
        // The position counts all keys of the file, so that it does not depend on the filter.
        for (keys, entry) in reader.objects().enumerate().skip(loaded) {
            let mut entry = entry?;
            if self.filter.accepts(&mut entry) && slots.contains(slot_of(&entry.key)) {
                postpone_entry(&mut entry);
                writer.set_stage(shard, Stage::Loading { snapshot: number, keys });
                create(&entry, keys == loaded, |words| writer.add(words))?;
            }
            progress.print(|| format!("slots {slots}: loaded {keys} of {total} keys"));
        }
        let (position, db) = (snapshot.position().clone(), reader.stream_db());
        writer.set_stage(shard, Stage::Following { position, db });
        writer.flush().inspect(|()| eprintln!("slots {slots}: loaded the snapshot"))
    }

    /// Deletes the keys of a database in the slots of a shard.
    fn clear(&mut self, shard: usize, database: Database) -> Result<()> {
        let (slots, mut cursor) = (self.checkpoint().slots(shard).clone(), b"0".to_vec());
        loop {
            let mut keys;
            (cursor, keys) = self.committer.scan(&cursor)?;
            keys.retain(|key| key != KEY && slots.contains(slot_of(key)));
            keys.retain(|key| database.name_of(key).is_some());
            if !keys.is_empty() {
                let mut writer = Writer::new(&mut self.committer);
                keys.iter().try_for_each(|key| writer.add(&[b"del", key]))?;
                writer.flush()?;
            }
            if cursor == b"0" {
                return Ok(());
            }
        }
    }

    /// Applies steps in one transaction, or in several if the target refuses that.
    fn apply(&mut self, shard: usize, history: &Position, steps: &[Step]) -> Result<()> {
        let Some((offset, db)) = steps.last().map(Step::end) else { return Ok(()) };
        let (mut commands, mut skipped) = (Commands::default(), Vec::new());
        for step in steps {
            match step.action() {
                Action::Run(more) => commands.append(more),
                // A flush is repeated after a crash, so nothing later may have been applied.
                Action::Flush(_) if steps.len() > 1 => {
                    return self.apply_halves(shard, history, steps);
                }
                Action::Flush(database) => self.clear(shard, *database)?,
                Action::Unsupported(why) if !self.skip_unsupported => {
                    return Err(ImportError::Unsupported(why.clone()));
                }
                Action::Skip(why) | Action::Unsupported(why) => skipped.push(why.clone()),
            }
        }
        let advance = |checkpoint: &mut Checkpoint, skipped| {
            checkpoint.set_stage(shard, Stage::Following { position: history.at(offset), db });
            checkpoint.add_skipped(skipped);
        };
        let (errors, is_applied) =
            match self.committer.commit(&commands, |it| advance(it, skipped.len()))? {
                Outcome::Applied(errors) => (errors, true),
                Outcome::Refused(_) if steps.len() > 1 => {
                    return self.apply_halves(shard, history, steps);
                }
                Outcome::Refused(why) => (vec![(0, why)], false),
            };
        self.commands += if is_applied { commands.count() } else { 0 };
        skipped.iter().for_each(|why| self.warn(|| why.clone()));
        for (index, why) in &errors {
            let command = || commands.iter().nth(*index).map(|words| describe(&words));
            self.warn(|| format!("{}: {why}", command().unwrap_or_default()));
        }
        if errors.is_empty() {
            return Ok(());
        }
        self.committer.update(|checkpoint| advance(checkpoint, errors.len()))
    }

    fn apply_halves(&mut self, shard: usize, history: &Position, steps: &[Step]) -> Result<()> {
        let (first, second) = batch::split(steps);
        self.apply(shard, history, first)?;
        self.apply(shard, history, second)
    }

    fn warn(&mut self, why: impl FnOnce() -> String) {
        let line = || format!("skipped {}. The cut-over copies the keys that differ", why());
        self.warnings.0 += 1;
        match self.warnings.0 {
            ..=WARNINGS_MAX => eprintln!("{}", line()),
            _ => self.warnings.1.print(line),
        }
    }
}

pub(super) fn open(path: &Path) -> Result<File> {
    File::open(path).map_err(at_path(path))
}
