//! `MemStorage` keeps the contract of `Storage` and rejects writes that would corrupt its log.

use std::ops::RangeInclusive;

use raft_core::{
    ConfState, Entry, HardState, Index, LogId, MemStorage, NodeId, SnapshotMeta, Storage,
    StorageError, Term,
};

const HARD: HardState = HardState { term: Term(9), vote: Some(NodeId(1)), commit: Index(0) };

fn entries(term: u64, indexes: RangeInclusive<u64>) -> Vec<Entry> {
    indexes.map(|i| Entry::command(LogId::new(Term(term), Index(i)), "four".into())).collect()
}

fn snapshot(term: u64, index: u64) -> SnapshotMeta {
    let last = LogId::new(Term(term), Index(index));
    SnapshotMeta { last, conf: ConfState::of_voters([NodeId(1)]) }
}

/// Entries 3 to 6 after a snapshot, all of term 1.
fn compacted() -> MemStorage {
    let mut storage = MemStorage::new([NodeId(1)]);
    assert_eq!(storage.write(None, None, &entries(1, 1..=6)), Ok(()));
    assert_eq!(storage.compact(snapshot(1, 2)), Ok(()));
    storage
}

#[test]
fn reads_respect_the_range_and_the_size_limit() {
    let storage = compacted();
    let read = |from, to, bytes_max| {
        let mut out = Vec::new();
        storage.entries(Index(from), Index(to), bytes_max, &mut out).map(|()| out)
    };
    assert_eq!(read(3, 6, usize::MAX), Ok(entries(1, 3..=5)));
    assert_eq!(read(3, 7, 8), Ok(entries(1, 3..=4)));
    assert_eq!(read(4, 7, 0), Ok(entries(1, 4..=4)), "at least one");
    assert_eq!(read(7, 7, 8), Ok(Vec::new()));
    assert_eq!(read(2, 7, 8), Err(StorageError::Compacted));
    assert_eq!(read(7, 8, 8), Err(StorageError::Unavailable));
    let terms = [1, 2, 6, 7].map(|index| storage.term_at(Index(index)));
    let (before, after) = (Err(StorageError::Compacted), Err(StorageError::Unavailable));
    assert_eq!(terms, [before, Ok(Term(1)), Ok(Term(1)), after]);
    assert_eq!((storage.first_index(), storage.last_index()), (Index(3), Index(6)));
}

#[test]
fn an_entry_replaces_the_suffix_and_a_snapshot_the_whole_log() {
    let mut storage = compacted();
    storage.write(None, Some(HARD), &entries(2, 4..=4)).unwrap();
    assert_eq!(storage.log(), [entries(1, 3..=3), entries(2, 4..=4)].concat());
    storage.write(Some(&snapshot(3, 3)), None, &[]).unwrap();
    assert_eq!((storage.first_index(), storage.last_index()), (Index(4), Index(3)));
    storage.write(Some(&snapshot(4, 20)), None, &entries(4, 21..=22)).unwrap();
    assert_eq!(storage.log(), entries(4, 21..=22));
    assert_eq!((storage.snapshot_meta(), storage.hard_state()), (snapshot(4, 20), HARD));
}

#[test]
fn a_rejected_write_or_compaction_changes_nothing() {
    let mut storage = compacted();
    let with_gap = [entries(2, 4..=4), entries(2, 6..=6)].concat();
    for (snapshot, entries, error) in [
        (None, entries(2, 2..=3), StorageError::Compacted),
        (None, entries(2, 8..=8), StorageError::Unavailable),
        (None, entries(2, u64::MAX..=u64::MAX), StorageError::Unavailable),
        (None, with_gap, StorageError::Unavailable),
        (Some(snapshot(2, 4)), entries(2, 6..=6), StorageError::Unavailable),
    ] {
        assert_eq!(storage.write(snapshot.as_ref(), Some(HARD), &entries), Err(error));
    }
    assert_eq!(storage.compact(snapshot(1, 1)), Err(StorageError::Compacted));
    assert_eq!(storage.compact(snapshot(1, 7)), Err(StorageError::Unavailable));
    assert_eq!(storage.compact(snapshot(2, 4)), Err(StorageError::Unavailable));
    assert_eq!(storage, compacted());
}
