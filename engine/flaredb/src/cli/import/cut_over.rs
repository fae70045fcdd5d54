//! Ends an import after comparing a new snapshot of each shard with a backup of the target.
//!
//! The streams are applied exactly up to the snapshots' offsets, so both sides must be identical,
//! including keys that are about to expire.

use std::collections::BTreeMap;
use std::{fs, thread};

use super::apply::{omission, open};
use super::checkpoint::{Checkpoint, Position};
use super::commands::{create, quote};
use super::commit::Committer;
use super::compare::Comparison;
use super::error::{ImportError, Result, at_path};
use super::expiry::{original, postpone_entry};
use super::follow::Follower;
use super::link::fetch_snapshot;
use super::pause::Pause;
use super::state_dir::StateDir;
use super::target::Target;
use super::writer::Writer;
use super::{ImportOptions, users};
use crate::cli::backup::{Destination, Filter};
use crate::database::Database;
use crate::rdb::{Object, ObjectEntry, Reader, Value};
use crate::slots::{SlotSet, slot_of};

const MIGRATING: &str = "slots are moving in the source; run it again when they have stopped";

pub(super) struct CutOver<'a, 'f> {
    follower: &'a mut Follower<'f>,
    destination: &'a Destination,
    dir: &'a StateDir,
    options: &'a ImportOptions,
    shards: Vec<SlotSet>,
    /// A line for each key of the last comparison that FlareDB cannot hold.
    skipped: Vec<String>,
}

impl<'a, 'f> CutOver<'a, 'f> {
    pub(super) fn new(
        follower: &'a mut Follower<'f>,
        destination: &'a Destination,
        dir: &'a StateDir,
        options: &'a ImportOptions,
    ) -> Self {
        let shards = follower.applier().checkpoint().shards();
        Self { follower, destination, dir, options, shards, skipped: Vec::new() }
    }

    pub(super) fn run(mut self) -> Result<()> {
        self.check_slots()?;
        let source = self.follower.source();
        let prepare = |duration| Pause::prepare(&source, self.shards.clone(), duration);
        let mut pause = self.options.pause_source.map(prepare).transpose()?;
        // The second round applies the writes that arrived during a long first one.
        self.follower.catch_up().and_then(|()| self.follower.catch_up())?;
        let result = pause.iter_mut().try_for_each(Pause::begin).and_then(|()| {
            self.verify()?;
            // The users and the expiry times get a whole pause of their own.
            pause.iter_mut().try_for_each(Pause::renew)?;
            if self.options.skip_users {
                Ok(None)
            } else {
                users::copy(&source, self.destination, self.dir)
            }
        });
        let skipped_users = result.inspect_err(|_| pause.iter().for_each(Pause::cancel))?;
        self.skipped.iter().for_each(|line| println!("{line}"));
        finish(self.follower.stop(), self.dir)?;
        let Ok(pause_left) = pause.map(|pause| pause.check()).transpose() else {
            users::roll_back(self.destination, self.dir)?;
            self.dir.remove()?;
            return Err(ImportError::Unverified("the pause ran out or the source failed"));
        };
        self.dir.remove()?;
        if let Some(left) = pause_left {
            println!("the source stays paused for another {} s", left.as_secs());
        }
        let counts = [(self.skipped.len() as u64, "keys"), (skipped_users.unwrap_or(0), "users")];
        let users = if skipped_users.is_none() { "; imported no users" } else { "" };
        println!("cut-over complete; FlareDB can serve applications{}{users}", omissions(&counts));
        Ok(())
    }

    /// Succeeds if the target is equal to the source, and no client has written to that since.
    fn verify(&mut self) -> Result<()> {
        eprintln!("fetching snapshots to compare");
        let positions = self.fetch_snapshots()?;
        for (shard, position) in positions.iter().enumerate() {
            self.follower.applier().validate(open(&self.dir.source_snapshot(shard))?)?;
            let is_reached = self.follower.advance(shard, position)?;
            let applied = self.follower.applier().checkpoint().position(shard);
            if !is_reached || applied.map(Position::offset) != Some(position.offset()) {
                return Err(failed(
                    "the source has changed its primary or sent an old snapshot; run it again",
                ));
            }
        }
        let mut differences = self.compare()?;
        let may_repair = self.options.repair || self.follower.applier().checkpoint().skipped() > 0;
        if !differences.is_empty() && may_repair {
            println!("copying {} keys from the source", differences.len());
            self.repair(&differences)?;
            differences = self.compare()?;
        }
        if !differences.is_empty() {
            let remedy = if may_repair {
                "stop other clients of FlareDB"
            } else {
                "pass --repair to copy them"
            };
            return Err(failed(&format!("{} keys differ; {remedy}", differences.len())));
        }
        let applier = self.follower.applier();
        let (before, skipped) = (applier.client_writes(), applier.checkpoint().skipped());
        for (shard, slots) in self.shards.iter().enumerate() {
            let end = self.follower.source().position(slots)?;
            if end.id() != positions[shard].id() || !self.follower.advance(shard, &end)? {
                return Err(failed("the source has restarted or failed over; run it again"));
            }
        }
        match self.follower.applier().client_writes() - before {
            0 if self.follower.applier().checkpoint().skipped() > skipped => {
                Err(failed("a deletion was skipped after the comparison; run it again"))
            }
            0 => self.check_slots(),
            writes => Err(failed(&format!(
                "the source took {writes} writes during the comparison; stop the application or \
                 pass --pause-source"
            ))),
        }
    }

    /// A migration deletes keys from a shard, but does not add them to another in the target.
    fn check_slots(&self) -> Result<()> {
        let source = self.follower.source();
        let is_stable = !source.is_migrating()? && source.shards()? == self.shards;
        if is_stable { Ok(()) } else { Err(failed(MIGRATING)) }
    }

    fn fetch_snapshots(&self) -> Result<Vec<Position>> {
        let (source, dir) = (&*self.follower.source(), self.dir);
        thread::scope(|scope| {
            let fetch = |(shard, slots)| {
                scope.spawn(move || fetch_snapshot(source, slots, &dir.source_snapshot(shard)))
            };
            let threads = Vec::from_iter(self.shards.iter().enumerate().map(fetch));
            let results = threads.into_iter().map(|thread| thread.join());
            results.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
        })
    }

    /// Prints the result, and returns the keys that differ.
    fn compare(&mut self) -> Result<BTreeMap<Vec<u8>, &'static str>> {
        eprintln!("comparing all keys");
        let (mut comparison, filter) = (Comparison::default(), self.follower.applier().filter());
        self.destination.save(&self.dir.target_snapshot())?;
        for entry in Reader::new(open(&self.dir.target_snapshot())?)?.objects() {
            comparison.add_target(with_stored_key(entry?));
        }
        self.skipped = for_each_source_key(self.dir, &self.shards, filter, |entry| {
            comparison.add_source(entry);
            Ok(())
        })?;
        let (differences, report) = comparison.finish(self.skipped.len() as u64);
        println!("{report}");
        Ok(differences)
    }

    fn repair(&mut self, keys: &BTreeMap<Vec<u8>, &str>) -> Result<()> {
        let filter = self.follower.applier().filter();
        let mut writer = Writer::new(self.follower.applier().committer());
        keys.keys().try_for_each(|key| writer.add(&[b"del", key]))?;
        for_each_source_key(self.dir, &self.shards, filter, |entry| {
            let differs = keys.contains_key(&entry.key);
            if differs { create(&entry, false, |words| writer.add(words)) } else { Ok(()) }
        })?;
        writer.flush()
    }
}

/// Visits the keys of the source's snapshots, as the target should hold them. Returns a line for
/// each key that it cannot hold.
fn for_each_source_key(
    dir: &StateDir,
    shards: &[SlotSet],
    filter: Filter,
    mut visit: impl FnMut(ObjectEntry) -> Result<()>,
) -> Result<Vec<String>> {
    let mut skipped = Vec::new();
    for (shard, slots) in shards.iter().enumerate() {
        for entry in Reader::new(open(&dir.source_snapshot(shard))?)?.objects() {
            let mut entry = entry?;
            if !slots.contains(slot_of(&entry.key)) {
                let key = quote(&entry.key);
                return Err(failed(&format!(
                    "key {key} is outside its primary's slots, so {MIGRATING}"
                )));
            }
            let is_accepted = filter.accepts(&mut entry);
            skipped.extend(omission(filter, &entry, is_accepted));
            if is_accepted {
                postpone_entry(&mut entry);
                visit(entry)?;
            }
        }
    }
    Ok(skipped)
}

/// Returns the end of an import's last line, which counts the things that were skipped.
pub(super) fn omissions(counts: &[(u64, &str)]) -> String {
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    Vec::from_iter(counts.map(|(count, things)| format!("; skipped {count} {things}"))).concat()
}

/// Restores the expiry times that the target's backup shows, and deletes it and the checkpoint.
/// It can be repeated with a new backup.
pub(super) fn finish(committer: &mut Committer<Target>, dir: &StateDir) -> Result<()> {
    committer.update(Checkpoint::begin_finishing)?;
    eprintln!("restoring expiry times");
    let restored = |stored: Option<u64>| Some(original(stored?)?.to_string().into_bytes());
    let mut writer = Writer::new(committer);
    for entry in Reader::new(open(&dir.target_snapshot())?)?.objects() {
        let ObjectEntry { key, deadline, object, .. } = with_stored_key(entry?);
        if let Object::Basic(Value::Hash(fields)) = object {
            for (at, name) in
                fields.iter().filter_map(|it| Some((restored(it.deadline)?, &it.name)))
            {
                writer.add(&[b"hpexpireat", &key, &at, b"fields", b"1", name])?;
            }
        }
        restored(deadline).map_or(Ok(()), |at| writer.add(&[b"pexpireat", &key, &at]))?;
    }
    writer.flush()?;
    committer.remove()?;
    fs::remove_file(dir.target_snapshot()).map_err(at_path(dir.path()))
}

/// Reverses what a backup does to the keys.
fn with_stored_key(entry: ObjectEntry) -> ObjectEntry {
    let database = Database::new(entry.db).unwrap_or_default();
    ObjectEntry { key: database.qualify(&entry.key).into(), ..entry }
}

fn failed(why: &str) -> ImportError {
    ImportError::CutOver(why.to_owned())
}
