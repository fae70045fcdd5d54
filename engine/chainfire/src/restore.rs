//! `chainfire restore`: initializes a data directory from a backup of ChainFire or etcd.
//!
//! The snapshot is read twice. The first pass validates and measures it, and the second copies it.

use std::io::{BufReader, Read, Seek};
use std::path::PathBuf;

use clap::Args;
use server_common::print_line;
use wal::snapshot::{FileReader, FileWriter};

use crate::cli::Failure;
use crate::config::Config;
use crate::node::{BootstrapError, bootstrap_from_snapshot, check_data_directory};
use crate::store::{REVISION_END, Store, edit_for_restore};
use crate::{backup, etcd_snapshot};

#[derive(Debug, Args)]
pub(crate) struct RestoreOptions {
    /// Backup written by `etcdctl snapshot save`, from ChainFire or etcd, or by `salvage`
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// Add N to the backup's revision, so that it exceeds every revision that clients have seen
    #[arg(long, value_name = "N", requires = "mark_compacted")]
    #[arg(value_parser = clap::value_parser!(i64).range(1..REVISION_END))]
    bump_revision: Option<i64>,
    /// Compact the history up to the bumped revision, so that watchers must read the keys again
    #[arg(long, requires = "bump_revision")]
    mark_compacted: bool,
    /// Restore a store that exceeds quota_bytes; the cluster then rejects puts until it shrinks
    #[arg(long)]
    skip_quota_check: bool,
}

pub(crate) fn restore(config: &Config, options: &RestoreOptions) -> Result<(), Failure> {
    check_data_directory(&config.data)?;
    let path = &options.from;
    let unreadable = |error: Failure| format!("cannot read backup {}: {error}", path.display());
    let (node, cluster) = (config.node, &config.cluster);
    if let Some(imported) = etcd_snapshot::import(path).map_err(|it| unreadable(it.into()))? {
        let bytes = &imported.snapshot[..];
        let revision = check(bytes, config, options)?;
        copy(bytes, config, options, revision)?;
        print_line!("restored node {node} of cluster {cluster} from etcd at revision {revision}");
        if let Some(users) = imported.users {
            print_line!("{users}");
        }
    } else {
        let mut snapshot = backup::open(path).map_err(|it| unreadable(it.into()))?;
        let length = snapshot.limit();
        let revision = check(&mut snapshot, config, options)?;
        snapshot.get_mut().rewind().map_err(|it| unreadable(it.into()))?;
        snapshot.set_limit(length);
        let index = copy(snapshot, config, options, revision)?;
        print_line!(
            "restored node {node} of cluster {cluster} up to log index {index}, at revision \
             {revision}"
        );
    }
    if !options.mark_compacted {
        print_line!(
            "restart the clients that have seen a later revision, or restore with --bump-revision"
        );
    }
    print_line!(
        "restore the same file with the same flags on the other nodes, then start them all"
    );
    Ok(())
}

/// Checks that a node can start from the snapshot and accept puts. Returns its revision then.
fn check(snapshot: impl Read, config: &Config, options: &RestoreOptions) -> Result<i64, Failure> {
    let mut store = load(snapshot)?;
    let mut revision = store.revision();
    if let Some(bump) = options.bump_revision {
        let too_high = format!(
            "cannot add --bump-revision {bump} to the backup's revision {revision}: the sum must \
             be below {REVISION_END}"
        );
        revision = revision.checked_add(bump).filter(|sum| *sum < REVISION_END).ok_or(too_high)?;
        store.import_compaction(revision);
    }
    // A node frees the compacted history when it starts.
    while store.sweep(store.compacted(), 10_000) {}
    let (bytes, quota) = (store.bytes(), config.quota_bytes);
    if bytes > quota && !options.skip_quota_check {
        return Err(format!(
            "nothing was restored: the backup's keys and history take {bytes} bytes, and \
             quota_bytes is {quota}, so the cluster would reject puts; raise quota_bytes, or pass \
             --skip-quota-check and then delete keys and compact"
        )
        .into());
    }
    Ok(revision)
}

fn load(snapshot: impl Read) -> Result<Store, BootstrapError> {
    let mut reader = FileReader::new(BufReader::with_capacity(1 << 20, snapshot))?;
    let (mut store, mut chunk) = (Store::default(), Vec::new());
    while reader.next(&mut chunk)? {
        store.restore_chunk(&chunk)?;
    }
    Ok(store)
}

/// Writes the data directory, at the `revision` from [`check`]. Returns its last log index.
fn copy(
    mut snapshot: impl Read,
    config: &Config,
    options: &RestoreOptions,
    revision: i64,
) -> Result<raft_core::Index, Failure> {
    // Raft takes equal log positions for equal states. With the bump added to the index too, a
    // member that was restored without it is behind, and gets the leader's snapshot.
    let old = FileReader::new(&mut snapshot)?;
    let (group, mut meta, mut header) = (old.group(), old.meta().clone(), Vec::new());
    let bump = options.bump_revision.map_or(0, i64::unsigned_abs);
    meta.last.index.0 = meta.last.index.0.saturating_add(bump);
    FileWriter::new(&mut header, group, &meta)?;
    let compacted_at = options.mark_compacted.then_some(revision);
    let edit = |chunk: &mut Vec<u8>| edit_for_restore(chunk, compacted_at);
    Ok(bootstrap_from_snapshot(&config.node()?, header.chain(snapshot), edit)?)
}
