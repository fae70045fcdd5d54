//! Purging, deleting and restarting the logs of groups.

use std::path::Path;

use raft_core::{Entry, GroupId, Index, LogId, StorageError, Term};
use wal::record::record_bytes;
use wal::{AppendError, Mark};

use crate::common::{Driver, check_from, entry, fill, hard, open, temp_dir};

const G: GroupId = GroupId(1);

/// Runs [`check_from`] before and after reopening the WAL.
fn check_and_reopen(
    dir: &Path,
    log: Driver,
    group: u64,
    first: u64,
    terms: &[u64],
    len: usize,
) -> Driver {
    check_from(&log.wal().reader(), group, first, terms, len);
    drop(log);
    let log = open(dir).0;
    check_from(&log.wal().reader(), group, first, terms, len);
    log
}

#[test]
fn a_purge_raises_the_first_index() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    fill(&mut log, 1, 1, 1..301, 40);
    fill(&mut log, 1, 2, 301..601, 40);
    let mut terms = vec![1; 300];
    terms.resize(600, 2);
    // Within an index chunk, at its boundaries, across several, repeated, and below the first
    // index.
    for up_to in [1, 7, 255, 256, 257, 299, 300, 300, 12, 0, 301, 511, 512, 590] {
        log.purge_durably(G, Index(up_to));
        let first = log.wal().reader().first_index(G);
        assert!(first > Index(up_to));
        let below = log.wal().reader().term_at(G, first.prev());
        assert_eq!(below, Ok(Term(terms[first.0 as usize - 2])), "the term before the first");
        log = check_and_reopen(dir.path(), log, 1, first.0, &terms[first.0 as usize - 1..], 40);
        let (stats, live) = (log.wal().stats(), 601 - first.0);
        assert_eq!((stats.live_entries, stats.live_bytes), (live, live * record_bytes(40) as u64));
        let term_at = |index: Index| log.wal().reader().term_at(G, index);
        assert_eq!(term_at(first.prev()), Ok(Term(terms[first.0 as usize - 2])));
        if first.0 > 2 {
            assert_eq!(term_at(Index(first.0 - 2)), Err(StorageError::Compacted));
        }
    }
    fill(&mut log, 1, 3, 601..603, 40);
    terms.extend([3, 3]);
    check_and_reopen(dir.path(), log, 1, 591, &terms[590..], 40);
}

#[test]
fn a_purge_beyond_the_last_empties_the_log_where_it_ends() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    fill(&mut log, 1, 4, 1..6, 40);
    log.purge_durably(G, Index(1000));
    assert_eq!(log.wal().reader().term_at(G, Index(5)), Ok(Term(4)));
    log = check_and_reopen(dir.path(), log, 1, 6, &[], 40);
    let gap = log.wal_mut().append(G, None, &[entry(1, 4, 7, 40)]);
    assert!(matches!(gap, Err(AppendError::Gap { expected: Index(6), .. })));
    fill(&mut log, 1, 4, 6..8, 40);
    log = check_and_reopen(dir.path(), log, 1, 6, &[4, 4], 40);
    // Replace the only entry of the log, then overwrite from below its first index.
    log.purge_durably(G, Index(6));
    fill(&mut log, 1, 5, 7..8, 40);
    log = check_and_reopen(dir.path(), log, 1, 7, &[5], 40);
    fill(&mut log, 1, 6, 3..5, 40);
    assert_eq!(log.wal().reader().term_at(G, Index(2)), Err(StorageError::Compacted));
    log = check_and_reopen(dir.path(), log, 1, 3, &[6, 6], 40);
    // Purging an unknown group does nothing.
    log.purge_durably(GroupId(9), Index(5));
    assert_eq!(log.wal().reader().first_index(GroupId(9)), Index(1));
}

#[test]
fn a_purge_of_what_is_not_durable_yet_follows_it() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    fill(&mut log, 1, 1, 1..11, 40);
    let entries = [entry(1, 2, 5, 40), entry(1, 2, 6, 40), entry(1, 2, 7, 40)];
    log.wal_mut().append(G, None, &entries).unwrap();
    let mark = log.wal_mut().purge(G, Index(6));
    assert_eq!(log.wal().reader().first_index(G), Index(1), "it is not durable");
    log.run_until(mark.unwrap()).unwrap();
    assert_eq!(log.wal().reader().term_at(G, Index(6)), Ok(Term(2)));
    check_and_reopen(dir.path(), log, 1, 7, &[2], 40);
}

#[test]
fn a_snapshot_replaces_the_log_and_its_stale_tail() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    fill(&mut log, 1, 1, 1..121, 40);
    log.purge_durably(G, Index(89));
    let snapshot = LogId::new(Term(3), Index(100));
    let mark = log.wal_mut().restart(G, snapshot, Some(hard(3, 2, 100)), &[]);
    log.run_until(mark.unwrap()).unwrap();
    log = check_and_reopen(dir.path(), log, 1, 101, &[], 40);
    assert_eq!(log.wal().reader().term_at(G, Index(100)), Ok(Term(3)));
    let unavailable = log.wal().reader().term_at(G, Index(101));
    assert_eq!(unavailable, Err(StorageError::Unavailable), "the old tail is still readable");
    fill(&mut log, 1, 3, 101..103, 40);
    log = check_and_reopen(dir.path(), log, 1, 101, &[3, 3], 40);
    // A follower with no log restarts and appends the entries after the snapshot in one unit.
    let (two, entries) = (GroupId(2), [entry(2, 7, 51, 40)]);
    let snapshot = LogId::new(Term(6), Index(50));
    let gap = log.wal_mut().restart(two, snapshot, None, &[entry(2, 7, 52, 40)]);
    assert!(matches!(gap, Err(AppendError::Gap { expected: Index(51), found: Index(52), .. })));
    let beyond = LogId::new(Term(6), Index(u64::MAX - 1));
    assert!(matches!(log.wal_mut().restart(two, beyond, None, &[]), Err(AppendError::Gap { .. })));
    let mark = log.wal_mut().restart(two, snapshot, Some(hard(7, 0, 51)), &entries);
    log.run_until(mark.unwrap()).unwrap();
    drop(check_and_reopen(dir.path(), log, 2, 51, &[7], 40));
    let (_, found) = open(dir.path());
    let group = found.groups[&two];
    assert_eq!((group.hard_state, group.last), (hard(7, 0, 51), LogId::new(Term(7), Index(51))));
}

#[test]
fn a_deleted_group_is_gone_and_may_begin_again_below() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    let state = Some(hard(5, 2, 9));
    log.append_durably(G, state, &[entry(1, 5, 1, 40), entry(1, 5, 2, 40)]);
    fill(&mut log, 1, 5, 3..301, 40);
    let mark = log.wal_mut().delete(G);
    log.run_until(mark.unwrap()).unwrap();
    assert_eq!(log.wal_mut().delete(G).unwrap(), log.wal().durable(), "nothing is left to delete");
    log = check_and_reopen(dir.path(), log, 1, 1, &[], 40);
    drop(log);
    let (mut log, found) = open(dir.path());
    assert!(!found.groups.contains_key(&G));
    // Delete, recreate and delete again before anything is durable.
    log.wal_mut().append(G, Some(hard(1, 1, 0)), &[entry(1, 1, 1, 40)]).unwrap();
    log.wal_mut().delete(G).unwrap();
    log.wal_mut().append(G, None, &[entry(1, 2, 1, 40), entry(1, 2, 2, 40)]).unwrap();
    log.purge_durably(G, Index(1));
    drop(check_and_reopen(dir.path(), log, 1, 2, &[2], 40));
    let (log, found) = open(dir.path());
    assert_eq!(found.groups[&G].hard_state, hard(0, 0, 0), "the vote of the old group is gone");
    drop(log);
}

#[test]
fn a_closed_wal_rejects_purge_delete_and_restart() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    fill(&mut log, 1, 1, 1..3, 40);
    log.wal_mut().close();
    assert_eq!(log.wal_mut().purge(G, Index(1)), Err(AppendError::Closed));
    assert_eq!(log.wal_mut().delete(G), Err(AppendError::Closed));
    let snapshot = LogId::new(Term(1), Index(1));
    assert_eq!(log.wal_mut().restart(G, snapshot, None, &[]), Err(AppendError::Closed));
}

#[test]
fn an_entry_below_what_was_purged_has_its_term() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    fill(&mut log, 1, 1, 1..5, 40);
    fill(&mut log, 1, 3, 5..11, 40);
    // The term's run starts before the first index, and the log then restarts before that run.
    log.purge_durably(G, Index(6));
    fill(&mut log, 1, 3, 3..6, 40);
    let log = check_and_reopen(dir.path(), log, 1, 3, &[3, 3, 3], 40);
    for index in 3..6 {
        assert_eq!(log.wal().reader().term_at(G, Index(index)), Ok(Term(3)));
    }
}

#[test]
fn the_index_takes_about_eight_bytes_an_entry() {
    let dir = temp_dir();
    let (mut log, _) = open(dir.path());
    let mut mark = Mark(0);
    for start in (1..100_000).step_by(1000) {
        let entries: Vec<Entry> =
            (start..start + 1000).map(|index| entry(1, 1, index, 8)).collect();
        mark = log.wal_mut().append(G, None, &entries).unwrap();
        log.run_until(mark).unwrap();
    }
    let bytes_per_entry = |log: &Driver, entries: u64| {
        let space = log.wal().space();
        assert_eq!((space.live_entries, space.live_bytes), (entries, entries * 48));
        assert!(space.bytes > space.live_bytes, "{space:?}");
        space.index_bytes as f64 / entries as f64
    };
    let each = bytes_per_entry(&log, 100_000);
    println!("{each:.2} bytes of index an entry");
    assert!((8.0..9.0).contains(&each), "{each} bytes an entry");
    log.wal_mut().purge(G, Index(60_000)).unwrap();
    mark = mark.max(log.wal_mut().append(G, Some(hard(1, 1, 0)), &[]).unwrap());
    log.run_until(mark).unwrap();
    assert!((8.0..9.5).contains(&bytes_per_entry(&log, 40_000)));
    drop(log);
    assert!((8.0..9.5).contains(&bytes_per_entry(&open(dir.path()).0, 40_000)));
}
