//! Counts the memtables and tables that an old version keeps, and the current one does not.

use std::collections::BTreeSet;
use std::sync::Arc;

use lsm_tree::Memtable;

use super::database::ENTRY_BYTES;
use super::version::{Tables, Version};
use crate::storage::Retained;

pub(super) fn count(old: &Version, current: &Version, sum: &mut Retained) {
    for memtable in memtables(old) {
        if !memtables(current).any(|it| Arc::ptr_eq(it, memtable)) && sum.is_new(memtable) {
            sum.memory_bytes += memtable.size() + (memtable.len() * ENTRY_BYTES) as u64;
        }
    }
    if Arc::ptr_eq(&old.tables, &current.tables) || !sum.is_new(&old.tables) {
        return;
    }
    let live = BTreeSet::from_iter(current.tables.all().map(|table| table.id()));
    for table in old.tables.all().filter(|table| !live.contains(&table.id())) {
        if sum.is_new(table) {
            sum.file_bytes += table.bytes();
        }
    }
    sum.database_bytes = sum.database_bytes.max(bytes(&old.tables)).max(bytes(&current.tables));
}

fn memtables(version: &Version) -> impl Iterator<Item = &Arc<Memtable>> {
    version.frozen.iter().map(|(memtable, _)| memtable).chain([&version.active])
}

fn bytes(tables: &Tables) -> u64 {
    tables.all().map(|table| table.bytes()).sum()
}

#[cfg(test)]
mod tests {
    use test_support::settings::Rng;
    use test_support::wait::wait_for;

    use crate::storage::{DiskStorage, Retained, Storage};

    #[test]
    fn a_replaced_table_counts_once_and_a_live_one_never() {
        let (dir, mut rng) = (test_support::temp_dir(), Rng::new(1));
        let storage = DiskStorage::open(&dir, 64 << 20).unwrap();
        let noise = (0..1 << 17).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        storage.write(vec![(b"a".to_vec(), Some(noise))]).and_then(|()| storage.sync()).unwrap();
        let snapshots = [storage.snapshot().unwrap(), storage.snapshot().unwrap()];
        let retained_mib = || {
            let mut sum = Retained::default();
            snapshots.iter().for_each(|snapshot| snapshot.count_retained(&mut sum));
            (sum.file_bytes >> 20, sum.database_bytes >> 20)
        };
        assert_eq!(retained_mib().0, 0);
        storage.delete_range(b"a", b"b").and_then(|()| storage.sync()).unwrap();
        wait_for("the table is dropped", || retained_mib().0 > 0);
        assert_eq!(retained_mib(), (1, 1));
    }
}
