//! Recovers a shard's catalogue at startup.

use std::collections::BTreeMap;
use std::rc::Rc;

use raft_core::{Config, GroupId, Index};
use wal::{Recovered, SnapshotTable, Wal, WalStorage};

use super::repair::NodeRepair;
use crate::api::config::EngineConfig;
use crate::api::error::StartError;
use crate::api::nodes::NodeTable;
use crate::api::view::shard_of;
use crate::io::snapshot::dir::SnapshotDir;
use crate::shard::{CATALOGUE, Catalogue, ReplicaFactory, core_config};

/// Reads the catalogue from the WAL. Only the first start imports the configured groups.
pub(crate) fn load_catalogue(
    index: usize,
    config: &EngineConfig,
    wal: &mut Wal,
    recovered: &Recovered,
    repair: &NodeRepair,
) -> Result<Catalogue, StartError> {
    let unreadable = |_| StartError::Catalogue { shard: index };
    let mut entries = Vec::new();
    if let Some(found) = recovered.groups.get(&CATALOGUE) {
        let mut next = found.first_index;
        let end = found.last.index.next();
        while next < end {
            let reader = wal.reader();
            reader.entries(CATALOGUE, next, end, 1 << 20, &mut entries).map_err(unreadable)?;
            let after = entries.last().map_or(next, |entry| entry.id.index.next());
            if after == next {
                return Err(StartError::Catalogue { shard: index });
            }
            next = after;
        }
    }
    let mut catalogue = Catalogue::read(&entries).ok_or(StartError::Catalogue { shard: index })?;
    if index == 0 {
        for record in NodeTable::of_config(&config.nodes).records() {
            catalogue.nodes.merge(record.clone());
        }
    }
    let is_first_start = repair.is_first_start(config)?;
    let here = config.groups.iter().filter(|g| shard_of(g.id, config.shards) == index);
    let here = here.filter(|g| is_first_start && !config.join && g.replicas.contains(&config.node));
    if !catalogue.begun {
        repair.note_missing_catalogue(config)?;
    }
    let mut records = catalogue.begin(here);
    if repair.accepts_rollback {
        records.extend(catalogue.accept_losses());
    }
    for (hard, entry) in records {
        let added = wal.append(CATALOGUE, Some(hard), &[entry]).map(drop);
        added.map_err(|error| StartError::Append { shard: index, error })?;
    }
    Ok(catalogue)
}

/// Deletes the data of destroyed replicas, which a crash after the tombstone leaves behind.
pub(crate) fn delete_destroyed(
    index: usize,
    catalogue: &Catalogue,
    wal: &mut Wal,
    recovered: &Recovered,
    dir: &SnapshotDir,
    snapshots: &BTreeMap<GroupId, Vec<Index>>,
) -> Result<(), StartError> {
    for group in recovered.groups.keys().filter(|group| catalogue.is_dead(**group)) {
        let deleted = wal.delete(*group).map(drop);
        deleted.map_err(|error| StartError::Append { shard: index, error })?;
    }
    for group in snapshots.keys().filter(|group| catalogue.is_dead(**group)) {
        if let Err(error) = dir.remove_group(*group) {
            tracing::warn!(%group, %error, "failed to delete the snapshots of a destroyed replica");
        }
    }
    Ok(())
}

/// Returns the constructor of replicas created at run time.
pub(crate) fn replica_factory(
    config: &EngineConfig,
    wal: &Wal,
    snapshots: &SnapshotTable,
) -> Rc<ReplicaFactory<WalStorage>> {
    // Avoid capturing the whole `EngineConfig`, which lists every initial group.
    let core = core_config(config, GroupId(0));
    let reader = wal.reader();
    let snapshots = SnapshotTable::clone(snapshots);
    Rc::new(move |group, hard, conf| {
        let log = WalStorage::new(reader.clone(), group, conf, &snapshots);
        let log = log.with_hard_state(hard).nonblocking();
        (Config { seed: group.0, ..core.clone() }, log)
    })
}
