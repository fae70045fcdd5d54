use std::path::Path;

use raft_core::{LogId, NodeId};

use super::*;
use crate::blocking::Driver;
use crate::config::WalConfig;

const GROUP: GroupId = GroupId(7);
const HARD: HardState = HardState { term: Term(2), vote: Some(NodeId(3)), commit: Index(2) };

fn entries() -> Vec<Entry> {
    (1..=3).map(|index| Entry::command(LogId::new(Term(2), Index(index)), "x".into())).collect()
}

/// Returns a reopened WAL, whose entries are on disk only.
fn recovered(dir: &Path) -> Driver {
    let config = WalConfig { segment_bytes: 1 << 16, ..WalConfig::new(dir) };
    let (mut log, _) = Driver::open(config.clone()).unwrap();
    let mark = log.wal_mut().append(GROUP, Some(HARD), &entries()).unwrap();
    log.run_until(mark).unwrap();
    log.close().unwrap();
    Driver::open(config).unwrap().0
}

fn storage(log: &Driver, group: GroupId, snapshots: &SnapshotTable) -> WalStorage {
    WalStorage::new(log.wal().reader(), group, ConfState::of_voters([NodeId(3)]), snapshots)
}

#[test]
fn the_hard_state_comes_from_the_wal_unless_it_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (log, snapshots) = (recovered(dir.path()), SnapshotTable::default());
    let hard = |storage: WalStorage| storage.initial_state().unwrap().hard;
    assert_eq!(hard(storage(&log, GROUP, &snapshots)), HARD);
    assert_eq!(hard(storage(&log, GroupId(8), &snapshots)), HardState::default());
    let later = HardState { term: Term(5), vote: None, ..HARD };
    assert_eq!(hard(storage(&log, GROUP, &snapshots).with_hard_state(later)), later);
}

#[test]
fn only_a_nonblocking_storage_reports_uncached_entries_as_pending() {
    let dir = tempfile::tempdir().unwrap();
    let (log, snapshots) = (recovered(dir.path()), SnapshotTable::default());
    let read = |storage: WalStorage| {
        let mut out = Vec::new();
        storage.entries(Index(1), Index(4), usize::MAX, &mut out).map(|()| out)
    };
    assert_eq!(read(storage(&log, GROUP, &snapshots).nonblocking()), Err(StorageError::Pending));
    assert_eq!(read(storage(&log, GROUP, &snapshots)), Ok(entries()));
}

#[test]
fn a_storage_sees_later_snapshots_and_purges_of_its_group() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, snapshots) = (recovered(dir.path()), SnapshotTable::default());
    let (ours, other) = (storage(&log, GROUP, &snapshots), storage(&log, GroupId(8), &snapshots));
    let meta = SnapshotMeta { last: entries()[1].id, conf: ConfState::of_voters([NodeId(3)]) };
    snapshots.insert(GROUP, meta.clone());
    let mark = log.wal_mut().purge(GROUP, Index(2)).unwrap();
    log.run_until(mark).unwrap();
    assert_eq!((ours.snapshot_meta(), other.snapshot_meta()), (meta, SnapshotMeta::default()));
    assert_eq!((ours.first_index(), ours.last_index()), (Index(3), Index(3)));
    assert_eq!(ours.term_at(Index(2)), Ok(Term(2)));
    snapshots.remove(GROUP);
    assert_eq!(ours.snapshot_meta(), SnapshotMeta::default());
}
