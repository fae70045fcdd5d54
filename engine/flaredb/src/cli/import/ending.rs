//! The steps that end an import or revert a failed ending, with the target's backup and clock.

use std::time::UNIX_EPOCH;

use super::apply::open;
use super::checkpoint::Checkpoint;
use super::commit::Committer;
use super::error::Result;
use super::expiry::original;
use super::restoration::{Expiry, change_times, undo};
use super::state_dir::StateDir;
use super::target::Target;
use crate::cli::backup::Destination;
use crate::database::Database;
use crate::rdb::{ObjectEntry, Reader};
use crate::resp::number::parse_u64;
use crate::resp::reply::Reply;

/// Covers the resolution of a reading of `TIME`, its delay, and drift since then.
const CLOCK_MARGIN_MS: u64 = 3000;

/// An upper bound on the clocks of the target's nodes.
pub(super) struct TargetClock {
    /// `None` if no node has reported its time.
    ahead_ms: Option<u64>,
}

impl TargetClock {
    /// Assumes that a node that does not reply is not the furthest ahead.
    pub(super) fn read(destination: &Destination) -> Self {
        let ahead = destination.nodes().iter().filter_map(|addr| {
            let reply = destination.dialer().dial(*addr).ok()?.ask(&[b"TIME"]);
            let Ok(Reply::Array(time)) = reply else { return None };
            Some((parse_u64(time.first()?.as_bytes()?)? * 1000).saturating_sub(local_ms()))
        });
        Self { ahead_ms: ahead.max() }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.ahead_ms.map_or(u64::MAX, |ahead| local_ms() + ahead + CLOCK_MARGIN_MS)
    }
}

pub(super) fn local_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// Returns the keys of the target's last backup, in their stored form.
pub(super) fn saved_keys(dir: &StateDir) -> Result<impl Iterator<Item = Result<ObjectEntry>>> {
    let mut reader = Reader::new(open(&dir.target_snapshot())?)?;
    Ok(std::iter::from_fn(move || reader.objects().next()).map(|entry| {
        let entry = entry?;
        let database = Database::new(entry.db).unwrap_or_default();
        Ok(ObjectEntry { key: database.qualify(&entry.key).into(), ..entry })
    }))
}

pub(super) fn saved_times(dir: &StateDir) -> Result<impl Iterator<Item = Result<Expiry>>> {
    Ok(saved_keys(dir)?.flat_map(|entry| match entry {
        Ok(entry) => Expiry::all_of(entry).into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    }))
}

/// Restores `times`, which must include all postponed ones, and deletes the checkpoint. It can be
/// repeated with those of a new backup.
pub(super) fn finish(
    committer: &mut Committer<Target>,
    times: impl IntoIterator<Item = Result<Expiry>>,
) -> Result<()> {
    committer.update(Checkpoint::begin_finishing)?;
    eprintln!("restoring expiry times");
    eprintln!("restored {} expiry times", change_times(times, original, committer)?);
    committer.remove()
}

/// Postpones the times that a failed cut-over has restored.
pub(super) fn revert(
    committer: &mut Committer<Target>,
    destination: &Destination,
    dir: &StateDir,
) -> Result<()> {
    if committer.checkpoint().first_expiry().is_none() || committer.checkpoint().is_finishing() {
        return Ok(());
    }
    eprintln!("postponing the expiry times that the cut-over has restored");
    // This fences the workers of a failed restoration before the backup.
    committer.update(|_| ())?;
    destination.save(&dir.target_snapshot())?;
    let is_late = undo(saved_times(dir)?, || TargetClock::read(destination).now_ms(), committer)?;
    if is_late {
        eprintln!("keys may have expired meanwhile. The cut-over copies the keys that differ");
    }
    Ok(())
}
