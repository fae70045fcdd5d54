//! Restores an RDB file by writing its keys as a client, in pipelined batches.
//!
//! The command sequence of each key is idempotent, so it is resent after a node failure, leader
//! change or handoff until it succeeds. A key that is too large for one log entry is built under a
//! temporary name instead, in chunks: each under `FLARE.ONCE` and after the previous one has been
//! acknowledged.

use std::collections::BTreeMap;
use std::io::Read;

use super::chunk::{self, Chunk, Session};
use super::pipeline::{BATCH_BYTES, KeyCommands, Pipeline, Stop};
use super::replies::may_write_in_place;
use super::validate::Filter;
use super::{BackupError, Progress, RestoreStats};
use crate::rdb::{Object, ObjectEntry, Reader};

/// A longer key is not repeated in each command of a large hash.
const REPEATED_KEY_BYTES_MAX: usize = 1024;

/// Writes the keys of a file, and counts them.
pub(super) struct Loader {
    pipeline: Pipeline,
    replace: bool,
    restored: RestoreStats,
    session: Option<Session>,
}

impl Loader {
    pub(super) fn new(pipeline: Pipeline, replace: bool) -> Self {
        Self { pipeline, replace, restored: RestoreStats::default(), session: None }
    }

    /// Writes the keys of the file that pass `filter`.
    pub(super) fn load(
        mut self,
        input: impl Read,
        filter: Filter,
    ) -> Result<RestoreStats, BackupError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let mut progress = Progress::new();
        for entry in Reader::new(input)?.objects() {
            let mut entry = entry?;
            // An interrupted run may have begun a large key that has expired since.
            let may_have_remnant = self.replace
                && chunk::may_have_expired(&entry)
                && filter.target(entry.db).is_some()
                && Chunk::whole(&entry, chunk::SMALL_BYTES_MAX).is_none();
            if filter.apply(&mut entry).is_some() {
                if may_have_remnant {
                    self.delete(&chunk::temporary_name(&entry.key))?;
                }
                continue;
            }
            let deadline = entry.deadline.map(|at| at.to_string().into_bytes());
            let (key, deadline) = (&entry.key, deadline.as_deref());
            let unit = match &entry.object {
                Object::String(value) => Some(KeyCommands::string(key, value, deadline)),
                hash @ Object::Hash(_) if !self.replace && key.len() <= REPEATED_KEY_BYTES_MAX => {
                    Some(KeyCommands::hash(key, hash, entry.deadline, false))
                }
                _ => Chunk::whole(&entry, chunk::BYTES_MAX)
                    .map(|chunk| KeyCommands::chunk(key, chunk, None)),
            };
            match unit {
                Some(unit) => {
                    bytes += unit.bytes();
                    batch.push((unit, entry));
                }
                None => self.write_large(&entry, chunk::BYTES_MAX)?,
            }
            if bytes >= BATCH_BYTES {
                self.write_batch(std::mem::take(&mut batch))?;
                bytes = 0;
            }
            progress.print(|| format!("restored {} keys so far", self.restored.keys));
        }
        self.write_batch(batch)?;
        Ok(self.restored)
    }

    /// Builds a key in chunks of `bytes_max`, and counts it. Its old value stays until the end.
    fn write_large(&mut self, entry: &ObjectEntry, bytes_max: usize) -> Result<(), BackupError> {
        let name = chunk::temporary_name(&entry.key);
        let mut result =
            self.build(entry, &name, bytes_max).and_then(|()| self.rename(&name, entry));
        if let Err(Stop::Rejected(why)) = &mut result {
            if why.starts_with("NOPERM") {
                // A denied EXEC may have left its transaction open.
                self.pipeline.disconnect();
            }
            self.delete(&name)?;
            if why.starts_with("OOM") && self.replace {
                why.push_str(
                    " Replacing a large key needs memory for both values; delete it first",
                );
            }
        }
        self.conclude(entry, result, bytes_max)
    }

    /// Writes the value of `entry` to the key `name`, which is deleted if it stays incomplete.
    fn build(&mut self, entry: &ObjectEntry, name: &[u8], bytes_max: usize) -> Result<(), Stop> {
        // A session must not expire between two attempts at a chunk, so it is renewed only here.
        self.session.take_if(|session| session.is_old());
        let (mut chunk, mut written, mut progress) = (Chunk::default(), 0, Progress::new());
        let add = |words: &[&[u8]]| -> Result<(), Stop> {
            if !chunk.has_room_for(words, bytes_max) {
                self.write_chunk(name, std::mem::take(&mut chunk))?;
                written += 1;
                progress.print(|| format!("restored {written} chunks of a large key so far"));
            }
            chunk.add(words);
            Ok(())
        };
        let result = chunk::for_each_command(entry, name, bytes_max, add)
            .and_then(|()| self.write_chunk(name, chunk));
        if written > 0 && matches!(result, Err(Stop::Rejected(_))) {
            self.delete(name).map_err(Stop::Failed)?;
        }
        result
    }

    /// A separate chunk: in the last one, RENAME would also run after a command that has failed.
    fn rename(&mut self, name: &[u8], entry: &ObjectEntry) -> Result<(), Stop> {
        let mut rename = Chunk::default();
        rename.add(&[b"RENAME", name, &entry.key]);
        match self.write_chunk(name, rename) {
            Err(Stop::Rejected(why))
                if why == "ERR no such key" && chunk::may_have_expired(entry) =>
            {
                if self.replace {
                    self.write_one(KeyCommands::delete(&entry.key))
                } else {
                    Ok(())
                }
            }
            result => result,
        }
    }

    /// Deletes an incomplete key, if the cluster allows it.
    fn delete(&mut self, key: &[u8]) -> Result<(), BackupError> {
        self.pipeline.write(vec![KeyCommands::delete(key)]).map(drop)
    }

    /// Counts a key as restored or refused, unless another way to write it remains.
    fn conclude(
        &mut self,
        entry: &ObjectEntry,
        mut result: Result<(), Stop>,
        bytes_max: usize,
    ) -> Result<(), BackupError> {
        if let (Err(Stop::Rejected(why)), chunk::BYTES_MAX) = (&result, bytes_max) {
            // The nodes do not tell their limit.
            if why.starts_with("ERR command exceeds") {
                return self.write_large(entry, chunk::SMALL_BYTES_MAX);
            }
            if may_write_in_place(why) {
                let ObjectEntry { key, object, deadline, .. } = entry;
                if matches!(object, Object::Hash(_)) {
                    result =
                        self.write_one(KeyCommands::hash(key, object, *deadline, self.replace));
                } else if object.is_collection() && Chunk::whole(entry, bytes_max).is_none() {
                    result = self.build(entry, key, bytes_max);
                }
            }
        }
        match result {
            Ok(()) => self.restored.keys += 1,
            Err(Stop::Rejected(why)) => self.restored.refuse(&entry.key, &why),
            Err(Stop::Failed(error)) => return Err(error),
        }
        Ok(())
    }

    /// Applies a chunk exactly once.
    fn write_chunk(&mut self, key: &[u8], chunk: Chunk) -> Result<(), Stop> {
        if self.session.is_none() {
            self.session = Some(self.pipeline.open_session()?);
        }
        let unit = KeyCommands::chunk(key, chunk, self.session.as_mut());
        self.write_one(unit)
    }

    fn write_one(&mut self, unit: KeyCommands) -> Result<(), Stop> {
        let rejection = self.pipeline.write(vec![unit]).map_err(Stop::Failed)?.pop();
        rejection.map_or(Ok(()), |(_, why)| Err(Stop::Rejected(why)))
    }

    /// Writes whole keys, and counts them.
    fn write_batch(&mut self, batch: Vec<(KeyCommands, ObjectEntry)>) -> Result<(), BackupError> {
        let (units, entries): (_, Vec<_>) = batch.into_iter().unzip();
        let rejected = BTreeMap::from_iter(self.pipeline.write(units)?);
        for entry in entries {
            let stop = rejected.get(&entry.key).cloned().map(Stop::Rejected);
            self.conclude(&entry, stop.map_or(Ok(()), Err), chunk::BYTES_MAX)?;
        }
        Ok(())
    }
}
