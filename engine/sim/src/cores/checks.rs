//! Compares what a node stores before and after a change of its shard count.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::internal::bare::CATALOGUE;
use engine::shard_of;
use raft_core::{Entry, GroupId, HardState, Index, LogId, Term};

use super::files::{Files, open_log};
use crate::disk::Disk;
use crate::node::Node;
use crate::snapshots::SnapshotStore;

/// The catalogue record that every shard has.
pub(super) const BEGUN: &[u8] = &[1];

/// The data that a node stores for one group.
#[derive(Debug, Default, PartialEq, Eq)]
struct Group {
    summary: Option<(HardState, Index, LogId)>,
    base_term: Option<Term>,
    entries: Vec<Entry>,
    snapshots: Vec<LogId>,
}

/// Everything that a node stores, regardless of its division into shards.
#[derive(Debug, Default)]
pub(super) struct Contents {
    groups: BTreeMap<GroupId, Group>,
    /// The catalogue records, sorted.
    records: Vec<Bytes>,
}

impl Contents {
    /// Reads the shards of a stopped node, as they are without injected corruption.
    pub(super) fn of(shards: &[&Node]) -> Option<Self> {
        let mut all = Self::default();
        for node in shards {
            all.add(node.shard, shards.len(), &node.disk.borrow(), &node.store.borrow()).ok()?;
        }
        Some(all)
    }

    /// Checks that `files` hold the same, each group in its shard.
    pub(super) fn compare(&self, files: &Files) -> Result<(), String> {
        let (mut after, count) = (Self::default(), files.layout().shards);
        if files.layout().staged || files.has_staged() || files.shards().count() != count {
            return Err("has directories left from the change".to_owned());
        }
        for (shard, (disk, store)) in files.shards().enumerate() {
            after.add(shard, count, disk, store)?;
        }
        for group in self.groups.keys().chain(after.groups.keys()) {
            let (was, is) = (self.groups.get(group), after.groups.get(group));
            if was != is {
                let [was, is] = [was, is].map(|stored| stored.and_then(|stored| stored.summary));
                return Err(format!("changed group {group}, from {was:?} to {is:?}"));
            }
        }
        if self.records != after.records {
            let lost = self.records.iter().find(|record| !after.records.contains(record));
            return Err(format!("changed its catalogue; the first lost record is {lost:?}"));
        }
        Ok(())
    }

    fn add(
        &mut self,
        shard: usize,
        shards: usize,
        disk: &Disk,
        store: &SnapshotStore,
    ) -> Result<(), String> {
        let log = open_log(disk.without_corruption(), shard).map_err(|error| error.to_string())?;
        for group in log.groups() {
            let entries = log.all_entries(group).map_err(|error| error.to_string())?;
            if group == CATALOGUE {
                self.records.extend(entries.into_iter().map(|e| e.data).filter(|d| d != BEGUN));
            } else if shard_of(group, shards) == shard {
                let stored = self.groups.entry(group).or_default();
                (stored.summary, stored.entries) = (log.summary(group), entries);
                stored.base_term = log.term(group, log.first(group).prev());
            }
        }
        for (group, last) in store.list().filter(|(group, _)| shard_of(*group, shards) == shard) {
            self.groups.entry(group).or_default().snapshots.push(last);
        }
        self.records.sort();
        Ok(())
    }
}
