//! Finds out which slots the groups of a running cluster own.

use std::collections::BTreeSet;
use std::error::Error;

use engine::{GroupId, NodeId};

use crate::cli::admin::remote::Cluster;
use crate::kv::handoff::Ownership;
use crate::slots::{Assignment, SlotSet, SlotTable};

/// The slots that a group owned at one point in time.
#[derive(Debug)]
pub(super) struct Owned {
    /// Slots and epoch of each partition.
    partitions: Vec<(SlotSet, u32)>,
    /// Whether the group had no keys.
    is_empty: bool,
    /// The memory of its partitions.
    bytes: u64,
}

impl Owned {
    /// Reads the ownership of `group`, linearizably.
    pub(super) fn read(
        cluster: &mut Cluster,
        leader: NodeId,
        group: GroupId,
    ) -> Result<Self, Box<dyn Error>> {
        let json = cluster.ask(leader, &["OWNERSHIP", &group.0.to_string()])?;
        let Ownership { partitions, .. } = serde_json::from_str(&json)?;
        let is_empty = partitions.iter().all(|partition| partition.keys == 0);
        let bytes = partitions.iter().map(|partition| partition.bytes).sum();
        let partitions = partitions.into_iter().map(|p| (p.slots, p.epoch)).collect();
        Ok(Self { partitions, is_empty, bytes })
    }

    pub(super) fn slots(&self) -> SlotSet {
        SlotSet::union_of(self.partitions.iter().map(|(slots, _)| slots))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn has_no_keys(&self) -> bool {
        self.is_empty
    }

    /// Returns the slots that the group owned without interruption from `self` until `later`.
    pub(super) fn kept_until(&self, later: &Self) -> SlotSet {
        let epochs = BTreeSet::from_iter(self.partitions.iter().map(|(_, epoch)| *epoch));
        let kept = |epoch| self.slots_at(epoch).intersection(&later.slots_at(epoch));
        epochs.into_iter().flat_map(|epoch| kept(epoch).ranges().to_vec()).collect()
    }

    fn slots_at(&self, epoch: u32) -> SlotSet {
        let partitions = self.partitions.iter().filter(|(_, own)| *own == epoch);
        SlotSet::union_of(partitions.map(|(slots, _)| slots))
    }
}

/// Merges the slot tables of all reachable nodes into `table`. The result is only a hint.
pub(super) fn refresh(cluster: &mut Cluster, table: &SlotTable) {
    for node in cluster.nodes() {
        let Ok(json) = cluster.ask(node, &["SLOTS"]) else { continue };
        if let Ok(assignments) = serde_json::from_str::<Vec<Assignment>>(&json) {
            table.merge(&assignments);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::SlotRange;

    #[test]
    fn slots_that_left_or_came_back_were_not_kept() {
        let owned = |partitions: &[(u16, u16, u32)]| {
            let partition = |&(first, last, epoch)| (SlotRange { first, last }.into(), epoch);
            Owned {
                partitions: partitions.iter().map(partition).collect(),
                is_empty: false,
                bytes: 0,
            }
        };
        let before = owned(&[(0, 99, 0), (200, 299, 3)]);
        let later = owned(&[(0, 49, 0), (50, 59, 2), (100, 199, 3), (200, 299, 3)]);
        assert_eq!(before.kept_until(&later).to_string(), "0-49,200-299");
    }
}
