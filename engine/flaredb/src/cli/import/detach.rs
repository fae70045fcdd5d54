//! Ends an import without its source. The spool may then hold the last copy of some writes.

use super::checkpoint::Stage;
use super::commit::Committer;
use super::cut_over::omissions;
use super::ending::{finish, revert, saved_times};
use super::error::{ImportError, Result};
use super::spool::Spool;
use super::state_dir::StateDir;
use super::target::Target;
use super::{ImportOptions, applier};
use crate::cli::backup::Destination;

/// Applies the spool and ends the import, or completes an interrupted ending. The committer must
/// have read a checkpoint.
pub(super) fn run(
    mut committer: Committer<Target>,
    destination: &Destination,
    dir: &StateDir,
    options: &ImportOptions,
) -> Result<()> {
    let checkpoint = committer.checkpoint().clone();
    let (belongs, was_finishing) = (dir.belongs_to(&checkpoint)?, checkpoint.is_finishing());
    let awaits_flush = !checkpoint.has_written() && destination.count_keys()? > 1;
    let (mut spools, mut gaps) = (Vec::new(), Vec::new());
    for (shard, slots) in checkpoint.shards().iter().enumerate() {
        let (spool, stage) = (Spool::open(dir.spool(slots))?, checkpoint.stage(shard));
        let why = match stage {
            _ if awaits_flush => "FlareDB still has the keys from before the import",
            _ if spool.is_applicable(stage, belongs == Some(true)) => {
                spools.push((shard, spool));
                continue;
            }
            Stage::Following { .. } => "the spool lacks the stream after the last applied write",
            Stage::Loading { .. } => "a snapshot is partly loaded, and the spool lacks it",
            Stage::Empty | Stage::Stale => "the spool has no complete snapshot of this import",
        };
        gaps.push(format!("slots {slots}: {why}"));
    }
    if belongs == Some(false) {
        gaps.push("the last run of this import used another directory".to_owned());
    }
    if !gaps.is_empty() && !options.allow_incomplete && !was_finishing {
        return Err(ImportError::Incomplete(dir.path().to_owned(), gaps.join("\n  ")));
    }
    let mut has_unused = spools.len() < dir.spools()?.len()
        || spools.iter().any(|(_, spool)| spool.partial_path().exists());
    if belongs == Some(true) {
        dir.adopt(&checkpoint, committer.owner())?;
    }
    let database = options.database.or(Some(checkpoint.database()).filter(|number| *number > 0));
    committer.claim(|checkpoint| checkpoint.select(database.unwrap_or(0)))?;
    if committer.checkpoint().shards() != checkpoint.shards() {
        return Err(ImportError::Fenced);
    }
    revert(&mut committer, destination, dir)?;
    if committer.checkpoint().may_lack_keys() {
        gaps.push("keys may have expired too early after an interrupted cut-over".to_owned());
    }
    let mut applier = applier(committer, database, destination, options)?;
    for (shard, spool) in spools {
        if was_finishing {
            // The interrupted run may have stopped at a corrupt part.
            if options.detach && spool.end().as_ref() != checkpoint.position(shard) {
                gaps.push(format!(
                    "slots {}: the spool is not fully applied",
                    checkpoint.slots(shard)
                ));
                has_unused = true;
            }
            continue;
        }
        match applier.drain(shard, spool) {
            Err(error @ (ImportError::Stream(_) | ImportError::Snapshot(_))) => {
                if !options.allow_incomplete {
                    return Err(ImportError::Incomplete(dir.path().to_owned(), error.to_string()));
                }
                gaps.push(format!("slots {}: the spool is corrupt", checkpoint.slots(shard)));
                has_unused = true;
            }
            result => result?,
        }
    }
    let skipped = applier.checkpoint().skipped();
    destination.save(&dir.target_snapshot())?;
    finish(applier.committer(), saved_times(dir)?)?;
    dir.remove_snapshots(0)?;
    if has_unused {
        println!("kept {}, which has data that cannot be applied", dir.path().display());
    } else {
        dir.remove()?;
    }
    if !options.detach {
        return Err(ImportError::Unverified("the cut-over was interrupted"));
    }
    println!("applied {} commands from the spool", applier.commands());
    println!("--detach imports no users, because only the source knows the current ones");
    gaps.iter().for_each(|gap| println!("{gap}"));
    let state = if gaps.is_empty() { "can serve applications" } else { "may lack keys and writes" };
    println!(
        "the import has ended; FlareDB {state}{}",
        omissions(&[(skipped, "keys or commands")])
    );
    Ok(())
}
