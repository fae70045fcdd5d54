//! Applies a shard's spooled snapshot and stream to the target.

use std::collections::HashSet;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Mutex;

use super::batch::{self, Step};
use super::checkpoint::{Checkpoint, KEY, Position, Stage};
use super::commands::{BATCH_BYTES, Commands, create, describe, quote};
use super::commit::{Committer, Outcome, Store};
use super::ending::local_ms;
use super::error::{ImportError, Result, at_path};
use super::expiry::postpone_entry;
use super::restoration::Postponed;
use super::rewrite::{Action, Rewriter};
use super::spool::{Snapshot, Spool};
use super::writer::Writer;
use crate::cli::backup::{Capacity, Contents, Destination, Filter, Progress, Skip};
use crate::database::Database;
use crate::placement::split::SlotBytes;
use crate::rdb::{Object, ObjectEntry, Reader};
use crate::slots::{SlotSet, slot_of};
use crate::sync::lock;

/// The most warnings that a run remembers, so as not to repeat them.
const WARNINGS_MAX: usize = 10_000;

pub(super) struct Applier<S> {
    committer: Committer<S>,
    filter: Filter,
    skip_unsupported: bool,
    /// The cluster whose memory limits a snapshot is checked against, if it is checked.
    limits_of: Option<Destination>,
    /// The commands of the stream that this run has applied.
    commands: usize,
    /// The commands that clients of the source have caused, plus snapshots, which may hide some.
    client_writes: usize,
    warnings: HashSet<String>,
    postponed: Option<Postponed>,
}

impl<S: Store> Applier<S> {
    /// The committer must have claimed the checkpoint.
    pub(super) fn new(committer: Committer<S>, filter: Filter, skip_unsupported: bool) -> Self {
        let warnings = HashSet::new();
        Self {
            committer,
            filter,
            skip_unsupported,
            limits_of: None,
            commands: 0,
            client_writes: 0,
            warnings,
            postponed: None,
        }
    }

    /// Makes it refuse a snapshot that exceeds the memory limits of `destination`.
    pub(super) fn with_memory_check(self, destination: Option<&Destination>) -> Self {
        Self { limits_of: destination.cloned(), ..self }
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

    /// Keeps `postponed` up to date while the stream is applied.
    pub(super) fn track(&mut self, postponed: Postponed) {
        self.postponed = Some(postponed);
    }

    /// Ends the tracking. Returns `None` if the target must be compared again, because a snapshot
    /// has been loaded, or a command may have failed or diverged.
    pub(super) fn take_tracked(&mut self) -> Option<Postponed> {
        self.postponed.take()
    }

    /// Loads the spool's snapshot if the shard needs it, or else applies one batch that ends at or
    /// before the offset `until`. Returns whether there was anything to do.
    pub(super) fn step(&mut self, shard: usize, spool: &Mutex<Spool>, until: u64) -> Result<bool> {
        let mut window = batch::BYTES_MAX as u64;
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
                    self.postponed = None;
                    return self.load(shard, &snapshot, files).map(|()| true);
                }
            };
            let offset = position.offset();
            spool.trim(offset)?;
            let input = spool.read(offset, window.min(until.saturating_sub(offset)))?;
            let history = spool.end().unwrap_or_else(|| position.clone());
            drop(spool);
            let rewriter = Rewriter::new(self.filter, self.checkpoint().slots(shard), local_ms());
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

    /// Applies all of a spool that no link is filling.
    pub(super) fn drain(&mut self, shard: usize, spool: Spool) -> Result<()> {
        let (spool, mut progress) = (Mutex::new(spool), Progress::new());
        while self.step(shard, &spool, u64::MAX)? {
            progress.print(|| format!("applied {} commands so far", self.commands));
        }
        Ok(())
    }

    /// Checks a whole snapshot, and returns its contents.
    pub(super) fn validate(&self, snapshot: impl Read) -> Result<Contents> {
        let contents = Contents::read(snapshot, self.filter)?;
        let unsupported = contents.unsupported();
        if !unsupported.is_empty() && !self.skip_unsupported {
            return Err(ImportError::Unsupported(unsupported.join("\n  ")));
        }
        unsupported.iter().for_each(|line| eprintln!("skipping {line}"));
        Ok(contents)
    }

    /// Checks that the nodes have the memory for these shards' snapshots, in place of their keys.
    pub(super) fn check_memory(&self, snapshots: &[(usize, Contents)]) -> Result<()> {
        let (mut replaced, mut added) = (SlotSet::default(), SlotBytes::new());
        for (shard, contents) in snapshots {
            let slots = self.checkpoint().slots(*shard);
            added.extend(contents.memory().iter().filter(|(slot, _)| slots.contains(**slot)));
            replaced = replaced.union(slots);
        }
        self.capacity(&replaced).check_added(&added).map_err(ImportError::Memory)
    }

    pub(super) fn has_memory_limit(&self) -> bool {
        self.capacity(&SlotSet::all()).is_limited()
    }

    fn capacity(&self, replaced: &SlotSet) -> Capacity {
        self.limits_of.as_ref().map(|cluster| cluster.capacity(replaced)).unwrap_or_default()
    }

    fn load(
        &mut self,
        shard: usize,
        snapshot: &Snapshot,
        [first, second]: [File; 2],
    ) -> Result<()> {
        let contents = self.validate(first)?;
        let (total, number) = (contents.keys(), snapshot.number());
        self.check_memory(&[(shard, contents)])?;
        let slots = self.checkpoint().slots(shard).clone();
        let (loaded, is_resumed) = match *self.checkpoint().stage(shard) {
            Stage::Loading { snapshot, keys } if snapshot == number => (keys, true),
            Stage::Empty => (0, false),
            _ => {
                eprintln!("slots {slots}: deleting the keys from before the snapshot");
                self.committer.update(|checkpoint| checkpoint.set_stage(shard, Stage::Stale))?;
                self.clear(shard, Database::ALL).map(|()| (0, false))?
            }
        };
        eprintln!("slots {slots}: loading a snapshot of {total} keys, from key {loaded}");
        let (mut reader, mut progress) = (Reader::new(second)?, Progress::new());
        let mut writer = Writer::new(&mut self.committer);
        let mut skipped = 0;
        // The position counts all keys of the file, so that it does not depend on the filter.
        for (keys, entry) in reader.objects().enumerate() {
            let mut entry = entry?;
            let skip = self.filter.apply(&mut entry);
            if let Some(line) = omission(self.filter, &entry, skip) {
                eprintln!("{line}");
                skipped += 1;
            }
            let status = || format!("slots {slots}: loaded {keys} of {total} keys");
            if skip.is_none() && keys >= loaded && slots.contains(slot_of(&entry.key)) {
                postpone_entry(&mut entry);
                writer.set_stage(shard, Stage::Loading { snapshot: number, keys });
                let mut bytes = 0;
                create(&entry, is_resumed, |words| {
                    if bytes > BATCH_BYTES {
                        let key = || quote(&entry.key);
                        progress.print(|| format!("{}, and {bytes} bytes of {}", status(), key()));
                    }
                    bytes += words[2..].iter().map(|word| word.len()).sum::<usize>();
                    writer.add(words)
                })?;
            }
            progress.print(status);
        }
        let (position, db) = (snapshot.position().clone(), reader.stream_db());
        writer.set_stage(shard, Stage::Following { position, db });
        writer.add_skipped(skipped);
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
        let lost_replies = self.committer.lost_replies();
        let (errors, is_applied) =
            match self.committer.commit(&commands, |it| advance(it, skipped.len()))? {
                Outcome::Applied(errors) => (errors, true),
                Outcome::Refused(_) if steps.len() > 1 => {
                    return self.apply_halves(shard, history, steps);
                }
                Outcome::Refused(why) => (vec![(0, why)], false),
            };
        self.postponed.take_if(|postponed| !postponed.observe(&commands));
        if errors.len() + skipped.len() > 0 || self.committer.lost_replies() > lost_replies {
            self.postponed = None;
        }
        self.commands += if is_applied { commands.count() } else { 0 };
        skipped.into_iter().for_each(|why| self.warn(why));
        let all = if errors.is_empty() { Vec::new() } else { Vec::from_iter(commands.iter()) };
        for (index, why) in &errors {
            let command = all.get(*index).map(|words| describe(words));
            self.warn(format!("{}: {why}", command.unwrap_or_default()));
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

    fn warn(&mut self, why: String) {
        if self.warnings.len() == WARNINGS_MAX {
            self.warnings.clear();
        }
        if !self.warnings.contains(&why) {
            eprintln!("skipped {why}. The cut-over copies the keys that differ");
            self.warnings.insert(why);
        }
    }
}

/// Names a key for which the filter has returned `skip`, if FlareDB cannot hold all of it.
pub(super) fn omission(filter: Filter, entry: &ObjectEntry, skip: Option<Skip>) -> Option<String> {
    let key = || format!("key {} in database {}", quote(&entry.key), entry.db);
    match (skip, &entry.object) {
        (Some(skip), _) => skip.loss(&filter).map(|why| format!("skipped {}: {why}", key())),
        (None, Object::Stream(stream)) => {
            stream.omitted().map(|state| format!("skipped the {state} of {}", key()))
        }
        (None, _) => None,
    }
}

pub(super) fn open(path: &Path) -> Result<File> {
    File::open(path).map_err(at_path(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::{self, StreamId, StreamMetadata};

    #[test]
    fn an_oversized_stream_entry_is_not_blamed_on_value_bytes_max() {
        let (id, value) = (StreamId::new(1, 1), vec![0; 15 << 20]);
        let metadata = StreamMetadata { last_id: id, entries_added: 1, ..Default::default() };
        let mut writer = rdb::Writer::new(Vec::new(), 0).unwrap();
        let fields = [(&b"a"[..], &value[..]), (b"b", &value)];
        writer.stream(b"s", 1, [(id, fields)], metadata, None).unwrap();
        let file = writer.finish().unwrap();
        let mut entry = Reader::new(&file[..]).unwrap().objects().next().unwrap().unwrap();
        let filter = Filter::without_expiry(None, 16 << 20);
        let skip = filter.apply(&mut entry);
        let line = omission(filter, &entry, skip).unwrap();
        assert_eq!(line, "skipped key `s` in database 0: an entry exceeds the size limit");
    }
}
