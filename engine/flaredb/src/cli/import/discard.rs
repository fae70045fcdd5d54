//! Checks that another copy exists before a run gives up spools or keys of the target.

use std::fs;
use std::path::PathBuf;

use super::apply::Applier;
use super::checkpoint::{Checkpoint, Position, Stage};
use super::error::{ImportError, Result, at_path};
use super::history::History;
use super::spool::Spool;
use super::state_dir::StateDir;
use super::target::Target;
use crate::slots::SlotSet;

/// The data that an import cannot continue from, and that new snapshots will replace.
#[derive(Default)]
pub(super) struct Discard {
    /// The spools that cannot be applied.
    spools: Vec<PathBuf>,
    /// The other spools of shards that the source no longer has.
    moved: Vec<(SlotSet, PathBuf)>,
    /// A description of each part, and the position up to which it has the source's writes.
    ends: Vec<(String, Position)>,
    /// A shard that has keys from an unknown position.
    unknown: Option<SlotSet>,
}

impl Discard {
    /// Finds the data that is discarded when the import resumes from `checkpoint` with these
    /// `shards`.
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
            if spool.is_applicable(stage, is_own) {
                found.spools.retain(|other| *other != path);
                found.moved.extend((!shards.contains(&slots)).then_some((slots, path)));
            } else if let Some(position) = checkpoint.position(shard) {
                found.ends.push((format!("slots {slots}"), position.clone()));
            } else if *stage != Stage::Empty {
                found.unknown = Some(slots);
            }
        }
        for path in found.spools.iter().chain(found.moved.iter().map(|(_, path)| path)) {
            let end = Spool::open(path.clone())?.end();
            found.ends.extend(end.map(|end| (path.display().to_string(), end)));
        }
        Ok(found)
    }

    pub(super) fn has_writes(&self) -> bool {
        !self.ends.is_empty()
    }

    /// Fails if the target has keys that no position describes.
    pub(super) fn check_known(&self) -> Result<()> {
        let error = |slots| ImportError::Diverged(format!("slots {slots}, whose spool is missing"));
        self.unknown.as_ref().map(error).map_or(Ok(()), Err)
    }

    /// Fails unless the source has all writes up to the known positions.
    pub(super) fn check_copied(&self, histories: &[History]) -> Result<()> {
        match self.ends.iter().find(|(_, end)| !histories.iter().any(|it| it.contains(end))) {
            Some((name, _)) => Err(ImportError::Diverged(name.clone())),
            None => Ok(()),
        }
    }

    pub(super) fn delete_unusable(&self) -> Result<()> {
        self.spools.iter().try_for_each(|path| fs::remove_dir_all(path).map_err(at_path(path)))
    }

    /// Applies the moved shards' spools, in case the source fails before it sends new snapshots.
    pub(super) fn apply_moved(&self, applier: &mut Applier<Target>) -> Result<()> {
        for (shard, slots) in applier.checkpoint().shards().iter().enumerate() {
            let Some((_, path)) = self.moved.iter().find(|it| it.0 == *slots) else { continue };
            match applier.drain(shard, Spool::open(path.clone())?) {
                Err(error) if error.is_invalid_data() => {}
                result => result?,
            }
        }
        Ok(())
    }

    pub(super) fn delete_moved(self) -> Result<()> {
        self.moved.iter().try_for_each(|(_, path)| fs::remove_dir_all(path).map_err(at_path(path)))
    }
}
