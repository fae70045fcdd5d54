//! Which corruption can be confined to one group.

use std::os::unix::fs::FileExt;

use raft_core::{Entry, EntryKind, HardState, LogId, NodeId, StorageError, Term};
use tempfile::TempDir;
use test_support::temp_dir;

use super::*;
use crate::uring::{Driver, DriverError};
use crate::{Mark, WalConfig};

fn config(dir: &TempDir) -> WalConfig {
    let on_corruption = OnCorruption::Isolate;
    WalConfig { segment_bytes: 256 << 10, on_corruption, ..WalConfig::new(dir.path()) }
}

fn append(log: &mut Driver, group: u64, index: u64) -> Mark {
    let id = LogId::new(Term(1), Index(index));
    let data = vec![group as u8; 3000 + index as usize % 5].into();
    let entry = Entry { id, kind: EntryKind::Normal, data };
    let hard = HardState { term: Term(3), vote: Some(NodeId(group)), commit: Index(index) };
    log.wal_mut().append(GroupId(group), Some(hard), &[entry]).unwrap()
}

/// Writes ten entries each to groups 1 to 3, with one append per group in every batch.
fn written(dir: &TempDir) {
    let (mut log, _) = Driver::open(config(dir)).unwrap();
    for index in 1..=10 {
        let mark = (1..=3).map(|group| append(&mut log, group, index)).last().unwrap();
        log.run_until(mark).unwrap();
    }
    log.close().unwrap();
}

/// Corrupts the byte at offset `at` of the record at `place`.
fn damage(dir: &TempDir, place: crate::index::Place, at: u64) {
    let path = dir.path().join(SegmentId(1).to_string());
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, place.offset() + at).unwrap();
    file.write_all_at(&[byte[0] ^ 0x55], place.offset() + at).unwrap();
    file.sync_all().unwrap();
}

fn place(dir: &TempDir, group: u64, index: u64) -> crate::index::Place {
    let mut segment_dir = crate::disk::SegmentDir::new(dir.path(), crate::disk::Access::Direct);
    let survey = recover(&mut segment_dir, 0, 0).unwrap();
    survey.index.group(GroupId(group)).unwrap().place(Index(index)).unwrap()
}

fn open_error(config: WalConfig) -> OpenError {
    match Driver::open(config) {
        Err(DriverError::Open(error)) => error,
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("the log opened"),
    }
}

#[test]
fn four_bytes_make_any_checksum() {
    let mut state = 7_u32;
    for _ in 0..200 {
        state = state.wrapping_mul(747_796_405).wrapping_add(2_891_336_453);
        let (from, to) = (state, state.rotate_left(13) ^ 0xDEAD_BEEF);
        assert_eq!(crc32c::crc32c_append(from, &bytes_between(from, to, 4).unwrap()), to);
    }
}

#[test]
fn a_corrupt_entry_affects_only_its_group() {
    let dir = temp_dir();
    written(&dir);
    let (first, second) = (place(&dir, 2, 4), place(&dir, 2, 9));
    for (place, at) in [(first, 700), (second, 40)] {
        damage(&dir, place, at);
    }
    let fails = WalConfig { on_corruption: OnCorruption::Fail, ..config(&dir) };
    assert!(matches!(open_error(fails), OpenError::Corrupt(_)));
    // The corruption is found again after restarts, writes and checkpoints.
    for round in 0..4 {
        let (mut log, found) = Driver::open(config(&dir)).unwrap();
        let lost: Vec<_> = found.lost.iter().map(|lost| (lost.group.0, lost.index.0)).collect();
        assert_eq!(lost, [(2, 4), (2, 9)]);
        assert_eq!(found.groups[&GroupId(2)].hard_state.vote, Some(NodeId(2)), "known, not used");
        let (reader, mut out) = (log.wal().reader(), Vec::new());
        let all = |reader: &crate::LogReader, group, out: &mut Vec<Entry>| {
            reader.entries(GroupId(group), Index(1), Index(11), usize::MAX, out)
        };
        for group in [1, 3] {
            let first = reader.first_index(GroupId(group));
            let to = Index(first.0 + 1);
            reader.entries(GroupId(group), first, to, usize::MAX, &mut out).unwrap();
        }
        out.clear();
        assert_eq!(all(&reader, 2, &mut out), Err(StorageError::Corrupt), "nothing made up");
        assert_eq!(out.len(), 3, "what comes before the damage");
        let mut mark = Mark(0);
        for index in 1..=60 {
            let index = 10 + round * 60 + index;
            mark = append(&mut log, 1, index).max(append(&mut log, 3, index));
            log.wal_mut().purge(GroupId(1), Index(index - 2)).unwrap();
            log.wal_mut().purge(GroupId(3), Index(index - 2)).unwrap();
            log.run_until(mark).unwrap();
        }
        log.run_until(mark).unwrap();
        log.run_until_idle().unwrap();
        if round > 0 {
            assert!(log.wal().stats().checkpoints > 0, "{:?}", log.wal().stats());
        }
    }
}

#[test]
fn a_corrupt_entry_shorter_than_its_checksum_is_isolated() {
    for len in 1..=3 {
        let dir = temp_dir();
        let (mut log, _) = Driver::open(config(&dir)).unwrap();
        let id = LogId::new(Term(1), Index(1));
        let entry = Entry { id, kind: EntryKind::Normal, data: vec![7; len].into() };
        let mark = log.wal_mut().append(GroupId(2), None, &[entry]).unwrap();
        log.run_until(mark).unwrap();
        log.close().unwrap();
        damage(&dir, place(&dir, 2, 1), RECORD_HEADER_BYTES as u64);
        let (_, found) = Driver::open(config(&dir)).unwrap();
        assert_eq!(groups_of(&found.lost), BTreeSet::from([GroupId(2)]), "{len} bytes");
    }
}

#[test]
fn corruption_outside_a_payload_fails_recovery() {
    // Corruption of a record header or a group state cannot be attributed to one entry.
    for at in [0, 9, 31] {
        let dir = temp_dir();
        written(&dir);
        damage(&dir, place(&dir, 2, 4), at);
        assert!(matches!(open_error(config(&dir)), OpenError::Corrupt(_)), "byte {at}");
    }
    let dir = temp_dir();
    written(&dir);
    // The 3004-byte entry is followed by the group state of the same append.
    damage(&dir, place(&dir, 2, 4), 40 + 3008 + 40 + 8);
    assert!(matches!(open_error(config(&dir)), OpenError::Corrupt(_)));
}

#[test]
fn a_purged_corrupt_entry_is_not_reported_as_lost() {
    let dir = temp_dir();
    written(&dir);
    let old = place(&dir, 2, 4);
    let (mut log, _) = Driver::open(config(&dir)).unwrap();
    let mark = log.wal_mut().purge(GroupId(2), Index(6)).unwrap();
    log.run_until(mark).unwrap();
    log.close().unwrap();
    damage(&dir, old, 700);
    let (_, found) = Driver::open(config(&dir)).unwrap();
    assert_eq!(found.lost, []);
}
