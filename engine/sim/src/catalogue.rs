//! Loads a shard's replica catalogue from the simulated WAL.

use engine::EngineConfig;
use engine::internal::bare::{CATALOGUE, Catalogue, Origin};
use raft_core::{Entry, GroupId, NodeId};

use crate::disk::NodeLog;
use crate::node::Node;
use crate::plant::Plant;

/// The first byte of a tombstone record.
const TOMBSTONE: u8 = 4;
/// The first byte of the record that creates a seeded replica.
const SEEDED: u8 = 10;

/// Returns the group of a record that creates a seeded replica.
pub(crate) fn seeded_group(record: &Entry) -> Option<GroupId> {
    let group = record.data.strip_prefix(&[SEEDED])?.first_chunk()?;
    Some(GroupId(u64::from_le_bytes(*group)))
}

impl Node {
    /// Reads the catalogue. At the first start, fills it with the configured groups.
    pub(crate) fn load_catalogue(
        &self,
        log: &NodeLog,
        config: &EngineConfig,
        plant: Option<Plant>,
    ) -> Result<Catalogue, String> {
        let entries = log.all_entries(CATALOGUE).map_err(|error| self.cannot_start(&error))?;
        let entries: Vec<Entry> = match plant {
            Some(Plant::CatalogueForgotten) => Vec::new(),
            Some(Plant::TombstoneForgotten) => {
                entries.into_iter().filter(|entry| entry.data.first() != Some(&TOMBSTONE)).collect()
            }
            _ => entries,
        };
        let unreadable = || self.cannot_start(&"a catalogue record is malformed");
        let mut catalogue = Catalogue::read(&entries).ok_or_else(unreadable)?;
        let ours = |group: GroupId| engine::shard_of(group, config.shards) == self.shard;
        let here = config.groups.iter().filter(|spec| ours(spec.id));
        let here = here.filter(|spec| spec.replicas.contains(&self.id()));
        let here = here.filter(|_| !self.disk.borrow().is_quarantined);
        for (hard, entry) in catalogue.begin(here) {
            let added = log.log.borrow_mut().append(CATALOGUE, Some(hard), &[entry]);
            added.map_err(|error| self.cannot_start(&error))?;
        }
        Ok(catalogue)
    }

    /// Deletes the logs and snapshots of removed replicas that a crash has left behind. Fails if
    /// another group has a log but no catalogue record.
    pub(crate) fn delete_leftovers(
        &self,
        log: &NodeLog,
        catalogue: &Catalogue,
    ) -> Result<(), String> {
        let dead = |group: &GroupId| catalogue.is_dead(*group);
        self.store.borrow_mut().retain(|group| !dead(group));
        for group in log.groups().into_iter().filter(|group| *group != CATALOGUE) {
            if dead(&group) {
                let deleted = log.log.borrow_mut().delete(group);
                deleted.map_err(|error| self.cannot_start(&error))?;
            } else if !catalogue.origins().any(|origin| origin.group == group) {
                return Err(format!(
                    "Records And Logs Agree: node {} has a log of group {group} and no record",
                    self.node + 1
                ));
            }
        }
        Ok(())
    }
}

/// Returns the initial voters of a replica, starting with the configured preferred leader.
pub(crate) fn initial_voters(origin: &Origin, config: &EngineConfig) -> Vec<NodeId> {
    let mut members = origin.conf.voters.clone();
    let named = config.groups.iter().find(|spec| spec.id == origin.group);
    if let Some(first) = named.and_then(|spec| spec.replicas.first()) {
        members.sort_by_key(|member| member != first);
    }
    members
}

impl NodeLog {
    /// Returns the groups in the WAL.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.log.borrow().index().groups().map(|(group, _)| group).collect()
    }

    pub(crate) fn all_entries(
        &self,
        group: GroupId,
    ) -> Result<Vec<Entry>, raft_core::StorageError> {
        let (first, last) = (self.first(group), self.last(group));
        let log = self.log.borrow();
        (first.0..=last.0).map(|at| self.entry(&log, group, raft_core::Index(at))).collect()
    }
}
