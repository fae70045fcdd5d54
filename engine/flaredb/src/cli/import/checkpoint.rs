//! The progress of an import, which is stored in the target as one JSON string. Pure.

use serde::{Deserialize, Serialize};

use super::error::{ImportError, Result};
use crate::slots::{SLOTS, SlotSet, slot_of};

/// The key of the checkpoint.
pub(super) const KEY: &[u8] = b"__flaredb_import__";
/// The keys of the workers, each in that worker's slots. A later run must know them to fence them.
pub(super) const WORKER_KEYS: [&[u8]; 4] = [
    b"__flaredb_import__:1",
    b"__flaredb_import__:0",
    b"__flaredb_import__:3",
    b"__flaredb_import__:2",
];

/// Returns the worker for a key. Each has a range of slots, so that it writes to few groups.
pub(super) fn worker_of(key: &[u8]) -> usize {
    usize::from(slot_of(key)) * WORKER_KEYS.len() / usize::from(SLOTS)
}

/// A prefix of a replication stream: its replication ID and its length.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    id: String,
    offset: u64,
}

impl Position {
    /// Returns `None` if a part is invalid. An ID is safe to use in a file name.
    pub(super) fn parse(id: &str, offset: &str) -> Option<Self> {
        let is_valid = !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
        is_valid.then_some(Self { id: id.to_owned(), offset: offset.parse().ok()? })
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    pub(super) fn at(&self, offset: u64) -> Self {
        Self { id: self.id.clone(), offset }
    }
}

/// The contents of the target in the slots of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// No keys.
    Empty,
    /// Keys that must be deleted before a snapshot is loaded.
    Stale,
    /// The first `keys` keys of a spooled snapshot, and perhaps parts of later ones.
    Loading { snapshot: u64, keys: usize },
    /// The result of the stream up to `position`, where it has selected the database `db`.
    Following { position: Position, db: u64 },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Checkpoint {
    /// The run that wrote it, and a counter. `WATCH` compares values, so none may occur twice.
    version: (u64, u64),
    database: u64,
    shards: Vec<(SlotSet, Stage)>,
    /// The number of keys and commands of the source that did not take effect in the target.
    skipped: u64,
    /// Whether the source is no longer followed, and expiry times are being restored.
    is_finishing: bool,
    /// Whether the workers' keys exist.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_workers: bool,
    /// A lower bound on the expiry times that have been restored early, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    first_expiry: Option<u64>,
    /// Whether keys may have expired early since the last comparison.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_lack_keys: bool,
}

impl Checkpoint {
    /// Returns a copy that `owner` writes `steps` versions later.
    pub(super) fn successor(&self, owner: u64, steps: u64) -> Self {
        Self { version: (owner, self.version.1 + steps), ..self.clone() }
    }

    /// Returns the first value of a worker's key. Its successors are no other checkpoint's.
    pub(super) fn for_worker(&self) -> Self {
        Self { version: (self.version.0, self.version.1 << 16), ..Self::default() }
    }

    pub(super) fn has_workers(&self) -> bool {
        self.has_workers
    }

    pub(super) fn set_workers(&mut self, exist: bool) {
        self.has_workers = exist;
    }

    pub(super) fn first_expiry(&self) -> Option<u64> {
        self.first_expiry
    }

    pub(super) fn set_first_expiry(&mut self, at: Option<u64>) {
        self.first_expiry = at;
    }

    pub(super) fn may_lack_keys(&self) -> bool {
        self.may_lack_keys
    }

    pub(super) fn set_may_lack_keys(&mut self, may_lack_keys: bool) {
        self.may_lack_keys = may_lack_keys;
    }

    /// Returns whether the target may have expired a key by itself.
    pub(super) fn may_have_expired(&self, now_ms: u64) -> bool {
        self.first_expiry.is_some_and(|at| at <= now_ms)
    }

    /// Returns the run that wrote it.
    pub(super) fn owner(&self) -> u64 {
        self.version.0
    }

    pub(super) fn database(&self) -> u64 {
        self.database
    }

    /// Sets the source's database. Fails if keys of another one have been imported.
    pub(super) fn select(&mut self, database: u64) -> Result<()> {
        if self.has_written() && database != self.database {
            return Err(ImportError::Database(self.database));
        }
        self.database = database;
        Ok(())
    }

    /// Sets the slots of the shards. One whose slots have changed needs a new snapshot, and so do
    /// all if the target `has_other_keys`.
    pub(super) fn set_shards(&mut self, shards: &[SlotSet], has_other_keys: bool) {
        let new = if has_other_keys || self.has_written() { Stage::Stale } else { Stage::Empty };
        let stage = |slots: &SlotSet| {
            let old = self.shards.iter().find(|(old, _)| old == slots && !has_other_keys);
            old.map_or(&new, |(_, stage)| stage).clone()
        };
        self.shards = shards.iter().map(|slots| (slots.clone(), stage(slots))).collect();
    }

    pub(super) fn shards(&self) -> Vec<SlotSet> {
        self.shards.iter().map(|(slots, _)| slots.clone()).collect()
    }

    pub(super) fn slots(&self, shard: usize) -> &SlotSet {
        &self.shards[shard].0
    }

    pub(super) fn stage(&self, shard: usize) -> &Stage {
        &self.shards[shard].1
    }

    /// Returns the shard's offset, if it follows a stream.
    pub(super) fn position(&self, shard: usize) -> Option<&Position> {
        let Stage::Following { position, .. } = self.stage(shard) else { return None };
        Some(position)
    }

    pub(super) fn set_stage(&mut self, shard: usize, stage: Stage) {
        self.shards[shard].1 = stage;
    }

    /// Returns whether the keys of the target belong to this import.
    pub(super) fn has_written(&self) -> bool {
        self.shards.iter().any(|(_, stage)| *stage != Stage::Empty)
    }

    pub(super) fn skipped(&self) -> u64 {
        self.skipped
    }

    pub(super) fn add_skipped(&mut self, count: usize) {
        self.skipped += count as u64;
    }

    pub(super) fn is_finishing(&self) -> bool {
        self.is_finishing
    }

    pub(super) fn begin_finishing(&mut self) {
        self.is_finishing = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_format_is_kept() {
        let json = r#"{"version":[7,2],"database":0,"shards":[],"skipped":1,"is_finishing":false}"#;
        let checkpoint: Checkpoint = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&checkpoint).unwrap(), json);
        assert_eq!(WORKER_KEYS.map(worker_of), [0, 1, 2, 3]);
    }

    #[test]
    fn the_optional_fields_are_kept() {
        let json = concat!(
            r#"{"version":[7,2],"database":0,"shards":[],"skipped":1,"is_finishing":false,"#,
            r#""has_workers":true,"first_expiry":9,"may_lack_keys":true}"#
        );
        let checkpoint: Checkpoint = serde_json::from_str(json).unwrap();
        assert!(checkpoint.has_workers() && checkpoint.may_lack_keys());
        assert_eq!([8, 9].map(|now| checkpoint.may_have_expired(now)), [false, true]);
        assert_eq!(serde_json::to_string(&checkpoint).unwrap(), json);
    }
}
