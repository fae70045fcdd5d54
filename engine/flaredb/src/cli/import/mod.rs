//! `flaredb import`: a replica of a live Redis or Valkey, and a client of FlareDB.
//!
//! One `link` thread per primary fills a `spool`. The main thread parses a `batch` from it, and
//! `apply` writes that through `commit` to the `target`. `cut_over` verifies and ends the import.
//!
//! A *shard* is a primary of the source with its slots; a single server is one shard.
//!
//! # Invariants
//! - Every write is in a transaction that also replaces the checkpoint or a worker's key, and that
//!   aborts if that has changed. So nothing is applied twice, by this process or another.
//! - In a shard's slots, the target holds the keys of the primary at the checkpoint's offset,
//!   unless the checkpoint counts a skipped command.
//! - An acknowledged write is synced in the spool or applied. It is given up only if the source's
//!   `history` contains it, or with `--resync`.
//! - Only the source decides that a key has expired; see `expiry` and `restoration`.

mod apply;
mod batch;
mod checkpoint;
mod commands;
mod commit;
mod compare;
mod cut_over;
mod detach;
mod discard;
mod ending;
mod error;
mod expiry;
mod follow;
mod history;
mod link;
#[cfg(test)]
mod model;
mod pause;
mod permissions;
mod psync;
mod restoration;
mod rewrite;
mod scan;
mod source;
mod spool;
mod state_dir;
mod target;
mod url;
mod users;
mod writer;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use rustix::fs::Mode;
use server_common::values::parse_duration;

use self::apply::Applier;
use self::checkpoint::Checkpoint;
use self::commit::Committer;
use self::cut_over::CutOver;
use self::discard::Discard;
use self::error::{ImportError, Result};
use self::follow::Follower;
use self::source::Source;
use self::state_dir::StateDir;
use self::target::Target;
use self::url::SourceOptions;
use crate::cli::backup::{ConnectOptions, Destination, Filter};

/// Arguments of `flaredb import`.
#[derive(Clone, Debug, Args)]
pub(super) struct ImportOptions {
    /// Directory in which to buffer the source's snapshot and replication stream
    #[arg(long, value_name = "DIR", default_value = ".")]
    state_dir: PathBuf,
    /// Import only this database, into database 0 [default: all, with their numbers]
    #[arg(long, value_name = "N")]
    database: Option<u64>,
    /// Skip, name and count unsupported keys and commands instead of stopping
    #[arg(long)]
    skip_unsupported: bool,
    /// Load a snapshot even if its keys will not all fit in the nodes' memory_bytes_max
    #[arg(long)]
    skip_memory_check: bool,
    /// Copy by SCAN and DUMP from a source without PSYNC; its writes must be stopped
    #[arg(long)]
    scan: bool,
    /// Do not copy the source's ACL users at the cut-over
    #[arg(long)]
    skip_users: bool,
    /// Replace the imported keys and the spool even if the source has lost writes that they hold
    #[arg(long, conflicts_with = "detach")]
    resync: bool,
    /// Start in a non-empty cluster: save its keys in --state-dir, and delete them
    #[arg(long, conflicts_with = "cut_over")]
    flush_target: bool,
    /// Catch up, compare all keys, and end the import if they are equal
    #[arg(long)]
    cut_over: bool,
    /// Pause writes on the source for this long during the cut-over (ms, s or m)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "cut_over")]
    pause_source: Option<Duration>,
    /// Copy the keys that differ during the cut-over, and compare again
    #[arg(long, requires = "cut_over")]
    repair: bool,
    /// Apply the spool and end the import without the source, unverified
    #[arg(long, conflicts_with_all = ["cut_over", "flush_target"])]
    detach: bool,
    /// Detach even if the spool is missing or a snapshot is incomplete
    #[arg(long, requires = "detach")]
    allow_incomplete: bool,
    #[command(flatten)]
    connect: ConnectOptions,
    #[command(flatten)]
    source: SourceOptions,
}

/// Runs an import. Without `--cut-over`, `--detach` or `--scan`, it returns only after an error.
pub(super) fn run(options: &ImportOptions) -> Result<()> {
    // The files hold the source's data, so only their owner may read them.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let source = options.source.parse()?.filter(|_| !options.detach);
    let destination = Destination::find(&options.connect)?;
    let dir = StateDir::open(&options.state_dir)?;
    let mut committer = Committer::new(Target::new(destination.clone()), unique_number());
    let stored = committer.read()?;
    let is_finishing = stored.as_ref().is_some_and(Checkpoint::is_finishing);
    // With --detach, the operator accepts an interrupted cut-over as it is.
    if !(is_finishing && options.detach) && dir.belongs_to(committer.checkpoint())? == Some(true) {
        users::roll_back(&destination, &dir)?;
    }
    let Some((address, dialer)) = source.filter(|_| !is_finishing) else {
        stored.ok_or(ImportError::NotStarted)?;
        return detach::run(committer, &destination, &dir, options);
    };
    let source = Arc::new(Source::connect(address, dialer, options.scan)?);
    if options.scan {
        eprintln!("--scan does not follow the source, so its writes must be stopped");
    }
    let shards = source.shards()?;
    let is_unused = !stored.as_ref().is_some_and(Checkpoint::has_written);
    let keys = if is_unused { destination.count_keys()? } else { 0 };
    let keys = keys.saturating_sub(stored.is_some().into());
    if keys > 0 && !options.flush_target {
        return Err(ImportError::NotEmpty(keys));
    } else if keys > 0 && dir.flushed_keys().exists() {
        return Err(ImportError::FlushedBefore(keys, dir.flushed_keys()));
    }
    let discard = Discard::find(&dir, committer.checkpoint(), &shards)?;
    let has_moved = stored.is_some_and(|it| it.shards() != shards);
    let replaces_data = options.resync || has_moved || discard.has_writes();
    let histories = if replaces_data { source.histories(&shards)? } else { Vec::new() };
    if !options.resync {
        discard.check_known().and_then(|()| discard.check_copied(&histories))?;
    }
    discard.delete_unusable()?;
    dir.adopt(committer.checkpoint(), committer.owner())?;
    committer.claim(|checkpoint| {
        checkpoint.select(options.database.unwrap_or(0))?;
        if !has_moved {
            checkpoint.set_shards(&shards, false);
        }
        Ok(())
    })?;
    ending::revert(&mut committer, &destination, &dir)?;
    if !options.cut_over && !options.skip_users {
        users::announce(&source, options.database);
    }
    let mut applier = applier(committer, options.database, &destination, options)?;
    if has_moved {
        // Nothing may be written among keys that await a flush.
        if keys == 0 {
            discard.apply_moved(&mut applier)?;
        }
        discard.delete_moved()?;
        applier.committer().update(|it| it.set_shards(&shards, false))?;
    }
    let timeout = destination.timeout();
    let mut follower = Follower::new(applier, source, &dir, timeout, histories, options.resync)?;
    let prepared = if is_unused && options.flush_target && !dir.flushed_keys().exists() {
        flush(&mut follower, &destination, &dir)
    } else if is_unused && shards.len() > 1 && follower.applier().has_memory_limit() {
        // The first snapshots might fit, and only a later one fail.
        follower.await_snapshots()
    } else {
        Ok(())
    };
    let result = prepared.and_then(|()| match options.cut_over {
        true => CutOver::new(&mut follower, &destination, &dir, options).run(),
        false => copy(&mut follower),
    });
    if let (Err(error), false) = (&result, follower.applier().checkpoint().has_written()) {
        // If this fails, the first error is the one to report.
        let _ = abandon(&mut follower, &dir, error);
    }
    result
}

fn copy(follower: &mut Follower<'_>) -> Result<()> {
    if !follower.source().is_scanned() {
        return follower.follow();
    }
    follower.catch_up()?;
    println!("the keys are copied; FlareDB must not serve applications before --scan --cut-over");
    Ok(())
}

fn applier(
    committer: Committer<Target>,
    database: Option<u64>,
    destination: &Destination,
    options: &ImportOptions,
) -> Result<Applier<Target>> {
    let filter = Filter::without_expiry(database, destination.value_bytes_max()?);
    let filter = filter.with_databases(destination.dialer().databases());
    let applier = Applier::new(committer, filter, options.skip_unsupported);
    Ok(applier.with_memory_check((!options.skip_memory_check).then_some(destination)))
}

/// Marks the target's keys for deletion, once they are saved and their replacement is spooled.
/// An empty target is saved too, because the file keeps a repeated command from flushing it later.
fn flush(follower: &mut Follower<'_>, destination: &Destination, dir: &StateDir) -> Result<()> {
    follower.await_snapshots()?;
    destination.save(&dir.flushed_keys())?;
    eprintln!("saved the keys of FlareDB to {}", dir.flushed_keys().display());
    follower.applier().committer().update(|it| it.set_shards(&it.shards(), true))
}

/// Removes an import that has written no key, unless its spool is usable or may be the last copy.
fn abandon(follower: &mut Follower<'_>, dir: &StateDir, cause: &ImportError) -> Result<()> {
    let source = follower.source();
    let committer = follower.stop();
    let discard = Discard::find(dir, committer.checkpoint(), &[])?;
    if discard.has_writes() {
        if !cause.is_invalid_data() {
            return Ok(());
        }
        discard.check_copied(&source.histories(&source.shards()?)?)?;
    }
    committer.remove()?;
    dir.remove()
}

/// Returns a number that no other run has used.
fn unique_number() -> u64 {
    use std::hash::BuildHasher;
    std::hash::RandomState::new().hash_one(std::process::id())
}
