//! Checks that another copy exists before a run gives up spools or keys of the target.

use std::fs;
use std::path::PathBuf;

use super::checkpoint::{Checkpoint, Position, Stage};
use super::error::{ImportError, Result, at_path};
use super::source::Source;
use super::spool::Spool;
use super::state_dir::StateDir;
use crate::slots::SlotSet;

/// The data that an import cannot continue from, and that new snapshots will replace.
#[derive(Default)]
pub(super) struct Discard {
    spools: Vec<PathBuf>,
    /// A description of each part, and the position up to which it has the source's writes.
    ends: Vec<(String, Position)>,
    /// A shard that has keys from an unknown position.
    unknown: Option<SlotSet>,
}

impl Discard {
    /// Finds what is given up when the import goes on from `checkpoint` with these `shards`.
    pub(super) fn find(
        dir: &StateDir,
        checkpoint: &Checkpoint,
        shards: &[SlotSet],
    ) -> Result<Self> {
        let mut found = Self { spools: dir.spools()?, ..Self::default() };
        let is_own = dir.belongs_to(checkpoint)? == Some(true);
        for (shard, slots) in checkpoint.shards().into_iter().enumerate() {
            let (path, stage) = (dir.spool(&slots), checkpoint.stage(shard));
            let spool = Spool::open(path.clone())?;
            let has_snapshot = is_own && spool.starts_with_snapshot();
            // In other stages, the snapshot may have been refused for a key that is deleted now.
            if spool.continues(stage) || has_snapshot && *stage == Stage::Stale {
                found.spools.retain(|other| *other != path || !shards.contains(&slots));
            } else if let Some(position) = checkpoint.position(shard) {
                found.ends.push((format!("slots {slots}"), position.clone()));
            } else if !has_snapshot && *stage != Stage::Empty {
                found.unknown = Some(slots);
            }
        }
        for path in &found.spools {
            let end = Spool::open(path.clone())?.end();
            found.ends.extend(end.map(|end| (path.display().to_string(), end)));
        }
        Ok(found)
    }

    /// Fails if the target has keys that no position describes.
    pub(super) fn check_known(&self) -> Result<()> {
        let error = |slots| ImportError::Diverged(format!("slots {slots}, whose spool is missing"));
        self.unknown.as_ref().map(error).map_or(Ok(()), Err)
    }

    /// Fails unless the source has all writes up to the known positions.
    pub(super) fn check_copied(&self, source: &Source) -> Result<()> {
        if self.ends.is_empty() {
            return Ok(());
        }
        let shards = source.shards()?;
        let histories: Vec<_> =
            shards.iter().map(|it| source.history(it)).collect::<Result<_>>()?;
        match self.ends.iter().find(|(_, end)| !histories.iter().any(|it| it.contains(end))) {
            Some((name, _)) => Err(ImportError::Diverged(name.clone())),
            None => Ok(()),
        }
    }

    pub(super) fn delete_spools(self) -> Result<()> {
        self.spools.iter().try_for_each(|path| fs::remove_dir_all(path).map_err(at_path(path)))
    }
}
