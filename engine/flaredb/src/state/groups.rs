//! The statistics of each group, by group number. Reading them takes no lock.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use engine::{GROUP_NUMBER_MAX, GroupId};

use crate::kv::KvGauges;

/// Group numbers per chunk. A chunk is allocated with its first group.
const CHUNK: usize = 1024;

/// The state that a node keeps for one group number, over all its replicas and generations.
#[derive(Debug, Default)]
pub(super) struct GroupStats {
    pub(super) gauges: Arc<KvGauges>,
    /// When a connection last advanced the idle group's clock, in Unix milliseconds.
    pub(super) clock_advanced_ms: AtomicU64,
}

type Chunk = Box<[OnceLock<GroupStats>]>;

#[derive(Debug)]
pub(super) struct Groups(Vec<OnceLock<Chunk>>);

impl Groups {
    /// Registers the groups `1..=initial`.
    pub(super) fn new(initial: usize) -> Self {
        let chunks = (GROUP_NUMBER_MAX as usize).div_ceil(CHUNK);
        let groups = Self((0..chunks).map(|_| OnceLock::new()).collect());
        for number in 1..=initial as u64 {
            groups.register(GroupId(number));
        }
        groups
    }

    pub(super) fn get(&self, group: GroupId) -> Option<&GroupStats> {
        let index = index_of(group)?;
        self.0.get(index / CHUNK)?.get()?[index % CHUNK].get()
    }

    /// Returns `None` if the group number is out of range.
    pub(super) fn register(&self, group: GroupId) -> Option<&GroupStats> {
        let index = index_of(group)?;
        let allocate = || (0..CHUNK).map(|_| OnceLock::new()).collect();
        let chunk = self.0.get(index / CHUNK)?.get_or_init(allocate);
        Some(chunk[index % CHUNK].get_or_init(GroupStats::default))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &GroupStats> {
        self.0.iter().filter_map(OnceLock::get).flatten().filter_map(OnceLock::get)
    }
}

fn index_of(group: GroupId) -> Option<usize> {
    usize::try_from(group.number().checked_sub(1)?).ok()
}
