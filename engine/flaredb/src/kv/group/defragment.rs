//! A pass of defragmentation over the partitions of a group. None of this is replicated.

use super::Kv;
use crate::kv::storage::defragment::{IndexPosition, TablePosition};
use crate::kv::storage::fields::FieldsPosition;

/// Where a pass continues.
#[derive(Debug, Default)]
pub(super) struct Position {
    /// An index into the partitions.
    partition: usize,
    keys: TablePosition,
    deadlines: IndexPosition<(u64, u64)>,
    fields: FieldsPosition,
}

impl Kv {
    /// Takes the next step of the pass. Returns whether more remain.
    pub(super) fn defragment_step(&mut self) -> bool {
        let position = self.defragmenting.get_or_insert_default();
        let Some(partition) = self.partitions.get_mut(position.partition) else {
            self.defragmenting = None;
            return false;
        };
        let has_moved = position.keys.step(&mut partition.table)
            || position.deadlines.step(&mut partition.deadlines)
            || partition.fields.defragment(&mut position.fields);
        if !has_moved {
            **position = Position { partition: position.partition + 1, ..Position::default() };
        }
        true
    }
}
