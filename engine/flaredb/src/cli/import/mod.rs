//! `flaredb import`: a replica of a live Redis or Valkey, and a client of FlareDB.
//!
//! One `link` thread per primary fills a `spool`. The main thread parses a `batch` from it, and
//! `apply` writes that through `commit` to the `target`. `cut_over` verifies and ends the import.
//!
//! A *shard* is a primary of the source with its slots; a single server is one shard.
//!
//! # Invariants
//! - Every write is in a transaction that also replaces the checkpoint, and that aborts if the
//!   checkpoint has changed. So nothing is applied twice, by this process or another.
//! - In a shard's slots, the target holds the keys of the primary at the checkpoint's offset,
//!   unless the checkpoint counts a skipped command.
//! - Only the source decides that a key has expired; see `expiry`.

mod apply;
mod batch;
mod checkpoint;
mod commands;
mod commit;
mod compare;
mod cut_over;
mod error;
mod expiry;
mod follow;
mod link;
#[cfg(test)]
mod model;
mod psync;
mod rewrite;
mod source;
mod spool;
mod state_dir;
mod target;
mod url;
mod writer;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;

use self::apply::Applier;
use self::checkpoint::Checkpoint;
use self::commit::Committer;
use self::cut_over::CutOver;
use self::error::{ImportError, Result};
use self::follow::Follower;
use self::source::Source;
use self::state_dir::StateDir;
use self::target::Target;
use self::url::SourceOptions;
use crate::cli::backup::{ConnectOptions, Destination, Filter};
use crate::cli::load::duration;

/// Arguments of `flaredb import`.
#[derive(Clone, Debug, Args)]
pub(super) struct ImportOptions {
    /// Directory in which to buffer the source's snapshot and replication stream
    #[arg(long, value_name = "DIR", default_value = ".")]
    state_dir: PathBuf,
    /// Import only this database, into database 0 [default: all, with their numbers]
    #[arg(long, value_name = "N")]
    database: Option<u64>,
    /// Skip and count unsupported keys and commands instead of stopping
    #[arg(long)]
    skip_unsupported: bool,
    /// Start in a non-empty cluster, and delete all its keys
    #[arg(long, conflicts_with = "cut_over")]
    flush_target: bool,
    /// Catch up, compare all keys, and end the import if they are equal
    #[arg(long)]
    cut_over: bool,
    /// Pause writes on the source for this long during the cut-over (ms, s or m)
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "cut_over")]
    pause_source: Option<Duration>,
    /// Copy the keys that differ during the cut-over, and compare again
    #[arg(long, requires = "cut_over")]
    repair: bool,
    /// End the import without the source, keeping the unverified keys
    #[arg(long, conflicts_with_all = ["cut_over", "flush_target"])]
    detach: bool,
    #[command(flatten)]
    connect: ConnectOptions,
    #[command(flatten)]
    source: SourceOptions,
}

/// Runs an import. Without `--cut-over` or `--detach`, it returns only after an error.
pub(super) fn run(options: &ImportOptions) -> Result<()> {
    let source = options.source.parse()?.filter(|_| !options.detach);
    let destination = Destination::find(&options.connect)?;
    let dir = StateDir::open(&options.state_dir)?;
    let mut committer = Committer::new(Target::new(destination.clone()), unique_number());
    let stored = committer.read()?;
    let is_finishing = stored.as_ref().is_some_and(Checkpoint::is_finishing);
    let Some((address, dialer)) = source.filter(|_| !is_finishing) else {
        stored.ok_or(ImportError::NotStarted)?;
        committer.claim(|_| Ok(()))?;
        destination.save(&dir.target_snapshot())?;
        cut_over::finish(&mut committer, &dir)?;
        if is_finishing && !options.detach {
            return Err(ImportError::Unverified("the cut-over was interrupted"));
        }
        println!("the import has ended; FlareDB can serve applications");
        return Ok(());
    };
    let source = Arc::new(Source::connect(address, dialer)?);
    let shards = source.shards()?;
    let is_unused = !stored.as_ref().is_some_and(Checkpoint::has_written);
    let keys = if is_unused { destination.count_keys()? } else { 0 };
    let keys = keys.saturating_sub(stored.is_some().into());
    if keys > 0 && !options.flush_target {
        return Err(ImportError::NotEmpty(keys));
    }
    committer.claim(|checkpoint| {
        checkpoint.select(options.database.unwrap_or(0))?;
        checkpoint.set_shards(&shards, keys > 0);
        Ok(())
    })?;
    let filter = Filter::without_expiry(options.database, destination.value_bytes_max()?)
        .with_databases(destination.dialer().databases());
    let applier = Applier::new(committer, filter, options.skip_unsupported);
    let mut follower = Follower::new(applier, source, &dir, destination.timeout())?;
    let result = match options.cut_over {
        true => CutOver::new(&mut follower, &destination, &dir, options).run(),
        false => follower.follow(),
    };
    if result.is_err() && !follower.applier().checkpoint().has_written() {
        // The cluster is left empty. If that fails, the first error is the one to report.
        let _ = follower.stop().remove();
        let _ = dir.remove();
    }
    result
}

/// Returns a number that no other run has used.
fn unique_number() -> u64 {
    use std::hash::BuildHasher;
    std::hash::RandomState::new().hash_one(std::process::id())
}
