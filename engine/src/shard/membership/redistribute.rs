//! Divides the catalogue records of a node among a new number of shards.

use raft_core::{Entry, GroupId, HardState, Index, LogId};

use super::catalogue::Record;
use crate::api::view::shard_of;

/// Where a record belongs.
enum Scope {
    /// In the shard of this group.
    Group(GroupId),
    /// In shard 0.
    Node,
    /// In every shard, once.
    EveryShard,
}

impl Record {
    fn scope(&self) -> Scope {
        match self {
            Self::Created { group, .. }
            | Self::Joined { group, .. }
            | Self::Rebuilt { group, .. }
            | Self::Annotated { group, .. }
            | Self::Marked { group, .. } => Scope::Group(*group),
            Self::Buried(tombstone) => Scope::Group(tombstone.group),
            Self::Node(_) => Scope::Node,
            Self::Begun => Scope::EveryShard,
        }
    }
}

/// The catalogues of the new shards. The records of a group keep their bytes and their order, so
/// they replay to the same state.
pub(in crate::shard) struct Catalogues {
    shards: Vec<Vec<Entry>>,
    /// The records that every shard has received.
    shared: Vec<Record>,
}

impl Catalogues {
    pub(in crate::shard) fn new(shards: usize) -> Self {
        Self { shards: vec![Vec::new(); shards], shared: Vec::new() }
    }

    /// Adds the next entry of a former catalogue. Returns `None` if it cannot be decoded.
    pub(in crate::shard) fn add(&mut self, entry: &Entry) -> Option<()> {
        let record = Record::decode(&entry.data)?;
        let count = self.shards.len();
        let targets = match record.scope() {
            Scope::Group(group) => shard_of(group, count)..shard_of(group, count) + 1,
            Scope::Node => 0..1,
            Scope::EveryShard if self.shared.contains(&record) => 0..0,
            Scope::EveryShard => {
                self.shared.push(record);
                0..count
            }
        };
        for entries in &mut self.shards[targets] {
            let id = LogId::new(entry.id.term, Index(entries.len() as u64 + 1));
            entries.push(Entry { id, ..entry.clone() });
        }
        Some(())
    }

    /// Returns the shard, hard state and entry of each append.
    pub(super) fn appends(&self) -> impl Iterator<Item = (usize, HardState, &Entry)> {
        self.shards.iter().enumerate().flat_map(|(shard, entries)| {
            entries.iter().map(move |entry| {
                (
                    shard,
                    HardState { term: entry.id.term, vote: None, commit: entry.id.index },
                    entry,
                )
            })
        })
    }
}
