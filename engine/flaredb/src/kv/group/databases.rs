//! Flushes a database in a group, and publishes the sizes of its databases.

use super::Kv;
use super::routing::{put_covered, put_moved};
use crate::database::Database;
use crate::kv::format::answer::ArrayWriter;
use crate::kv::format::codec::{Reader, header, take_value};
use crate::kv::partition::databases::{DatabaseTotals, FLUSH_PAGE_KEYS};
use crate::slots::SlotSet;

impl Kv {
    /// Applies a page of a flush to the partition of its first slot. Further partitions follow
    /// while they fit in the page.
    pub(super) fn apply_flush(&mut self, data: &[u8], reply: &mut Vec<u8>) -> Option<()> {
        let (_, stamp, operands) = header(data)?;
        let (slots, inner) = take_value::<SlotSet>(operands)?;
        let mut reader = Reader(header(inner)?.2);
        let (database, from) = (Database::decode(reader.varint()?)?, reader.varint()?);
        self.advance_clocks(stamp);
        self.write_index = None;
        let (mut covered, mut next, mut visits) = (Vec::new(), None, FLUSH_PAGE_KEYS);
        for index in Vec::from_iter(self.partitions_of(&slots)) {
            let partition = &mut self.partitions[index];
            let own = partition.descriptor.slots.intersection(&slots);
            let place = partition.flush((database, &own), from, &mut visits, stamp);
            // A place is valid in one partition only.
            if place.is_some() && !covered.is_empty() {
                break;
            }
            covered.extend(own.ranges());
            next = place;
            if from > 0 || visits == 0 {
                break;
            }
        }
        if covered.is_empty() {
            put_moved(reply, data);
        } else {
            put_covered(reply, &SlotSet::from_iter(covered));
            ArrayWriter::page(reply).finish_page(next);
        }
        Some(())
    }

    /// Tells the node the sizes of the databases, for INFO.
    #[inline]
    pub(super) fn publish_databases(&mut self) {
        let has_databases = self.partitions.iter().any(|it| it.has_databases());
        if std::mem::replace(&mut self.had_databases, has_databases) || has_databases {
            self.publish_database_totals();
        }
    }

    #[inline(never)]
    fn publish_database_totals(&self) {
        let Some(node) = &self.node else { return };
        let mut totals = DatabaseTotals::new();
        self.serving().for_each(|partition| partition.add_database_totals(&mut totals));
        let mut by_group = node.databases.lock(self.group.0);
        match totals.is_empty() {
            true => by_group.remove(&self.group),
            false => by_group.insert(self.group, totals),
        };
    }
}
