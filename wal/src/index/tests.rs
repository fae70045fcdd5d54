//! How the index tracks appends that are not durable yet, and rejects invalid records.

use raft_core::{Entry, LogId, Term};

use super::*;
use crate::batch::{Builder, Expected};

const G: GroupId = GroupId(7);

/// Builds the batch `seq`, with a deletion if `delete`, then an entry at index one if `term` is
/// given.
fn batch(seq: u64, delete: bool, term: Option<u64>) -> Vec<u8> {
    let (mut bytes, mut builder) = (vec![0; 4096], Builder::default());
    if delete {
        builder.push_mark(&mut bytes, G, LogId::default(), RecordKind::Delete, 0);
    }
    if let Some(term) = term {
        let id = LogId::new(Term(term), Index(1));
        let entry = Entry { id, kind: EntryKind::Normal, data: "x".into() };
        builder.push_entry(&mut bytes, G, &entry);
    }
    let expected = Expected { salt: 1, epoch: 1, batch_seq: seq, prev_chain: 0 };
    builder.seal(&mut bytes, expected, 0, 0);
    bytes
}

fn relocation(index: &LogIndex) -> Option<Relocation> {
    let log = index.group(G)?;
    let id = LogId::new(log.term(Index(1))?, Index(1));
    Some(Relocation { group: G, id, place: log.place(Index(1))? })
}

#[test]
fn a_copy_waits_for_every_deletion_before_it() {
    let mut index = LogIndex::default();
    let appended = |index: &mut LogIndex| index.set_appended(G, Index(1), Index(2));
    let deleted = |index: &mut LogIndex, seq| {
        index.set_deleted(G);
        index.set_changed(G, Mark(seq));
    };
    appended(&mut index);
    index.apply(0, 4096, &batch(1, false, Some(1))).unwrap();
    assert!(index.can_relocate(&relocation(&index).unwrap(), Mark(1)));
    // Deleted and recreated in batch 2, deleted in batch 3, recreated in batch 4.
    deleted(&mut index, 2);
    assert!(!index.can_relocate(&relocation(&index).unwrap(), Mark(1)));
    appended(&mut index);
    deleted(&mut index, 3);
    index.apply(0, 8192, &batch(2, true, Some(2))).unwrap();
    appended(&mut index);
    let second = relocation(&index).unwrap();
    assert_eq!(second.id.term, Term(2));
    assert!(!index.can_relocate(&second, Mark(2)), "the copy would outlive the deletion");
    index.apply(0, 12288, &batch(3, true, None)).unwrap();
    assert!(relocation(&index).is_none() && !index.can_relocate(&second, Mark(3)));
    index.apply(0, 16384, &batch(4, false, Some(4))).unwrap();
    assert!(index.can_relocate(&relocation(&index).unwrap(), Mark(4)));
    assert!(!index.can_relocate(&second, Mark(4)), "another entry at another place");
}

#[test]
fn a_deleted_group_leaves_nothing_in_memory() {
    let mut index = LogIndex::default();
    index.set_appended(G, Index(1), Index(2));
    index.apply(3, 4096, &batch(1, false, Some(1))).unwrap();
    assert_eq!((index.len(), index.live(3).entries), (1, 1));
    index.set_deleted(G);
    index.set_changed(G, Mark(2));
    index.apply(3, 8192, &batch(2, true, None)).unwrap();
    assert_eq!((index.len(), index.live(3)), (0, Live::default()));
}

#[test]
fn entries_that_their_own_batch_replaces_are_not_live() {
    let (mut bytes, mut builder) = (vec![0; 4096], Builder::default());
    for (term, index) in [(1, 1), (1, 2), (1, 3), (1, 4), (2, 2), (2, 3)] {
        let id = LogId::new(Term(term), Index(index));
        builder.push_entry(&mut bytes, G, &Entry { id, kind: EntryKind::Normal, data: "x".into() });
    }
    builder.seal(&mut bytes, Expected { salt: 1, epoch: 1, batch_seq: 1, prev_chain: 0 }, 0, 0);
    let mut index = LogIndex::default();
    index.apply(3, 4096, &bytes).unwrap();
    let live = Live { entries: 3, bytes: 3 * crate::record::record_bytes(1) as u64 };
    assert_eq!((index.live(3), index.live_total()), (live, live));
}

fn command(index: u64) -> Entry {
    Entry::command(LogId::new(Term(1), Index(index)), vec![1; 100].into())
}

#[test]
fn an_out_of_range_index_is_a_hole_without_a_panic() {
    for index in [0, 1 << 62, u64::MAX] {
        let (mut batch, mut builder) = (vec![0; 4096], Builder::default());
        builder.push_entry(&mut batch, GroupId(1), &command(index));
        let expected = Expected { salt: 1, epoch: 1, batch_seq: 1, prev_chain: 0 };
        builder.seal(&mut batch, expected, 0, 0);
        let mut log = LogIndex::default();
        assert!(log.apply(0, 4096, &batch).is_err());
        log.settle();
    }
}

#[test]
fn an_unknown_entry_kind_is_rejected() {
    let (mut batch, mut builder) = (vec![0; 4096], Builder::default());
    builder.push_entry(&mut batch, GroupId(1), &command(1));
    let expected = Expected { salt: 1, epoch: 1, batch_seq: 1, prev_chain: 0 };
    builder.seal(&mut batch, expected, 0, 0);
    let mut apply = |kind| {
        batch[64 + 29] = kind;
        LogIndex::default().apply(0, 4096, &batch)
    };
    assert_eq!([0, 1, 2].map(&mut apply), [Ok(()); 3]);
    assert!(matches!(apply(3), Err(IndexError::Unknown { offset: 64, .. })));
}
