//! The loss of the newest segments, which only the file `NEWEST` reveals.

use std::fs;
use std::path::{Path, PathBuf};

use raft_core::GroupId;
use wal::inspect::{Files, Quarantine, Verdict, verify};
use wal::{OnCorruption, OpenError, WalConfig, require_existing};

use crate::common;
use crate::common::{check, config, fill, flip, open, open_error, segments, temp_dir, used};

/// Appends entries of 60 kB, four to a segment, and stops without a CLOSE batch.
fn append(dir: &Path, entries: std::ops::Range<u64>) {
    fill(&mut open(dir).0, 7, 1, entries, 60_000);
}

/// Returns the error that opening, isolating and verifying all report.
fn corruption(dir: &Path) -> String {
    let Verdict::Damaged(error) = verify(&mut Files::open(dir).unwrap()).unwrap().verdict else {
        panic!("verify found no corruption")
    };
    for on_corruption in [OnCorruption::Fail, OnCorruption::Isolate] {
        let refused = open_error(WalConfig { on_corruption, ..config(dir) });
        assert_eq!(refused.to_string(), error.to_string());
    }
    error.to_string()
}

fn remove(files: &[PathBuf]) {
    files.iter().for_each(|file| fs::remove_file(file).unwrap());
}

#[test]
fn lost_newest_segments_are_corruption_until_they_are_quarantined() {
    const MISSING: &str = "the newest segment, 0000000000000003.seg, is missing";
    const HEADER: &str = "the header of segment 0000000000000003.seg is corrupt";
    type Loss = fn(&Path);
    let losses: [(Loss, &str, usize); 5] = [
        (|dir| remove(&used(dir)[2..]), MISSING, 8),
        (|dir| remove(&segments(dir)[1..]), MISSING, 4),
        (|dir| remove(&segments(dir)), MISSING, 0),
        (|dir| fs::write(&used(dir)[2], b"").unwrap(), HEADER, 8),
        (|dir| fs::write(&used(dir)[2], vec![0; 256 << 10]).unwrap(), HEADER, 8),
    ];
    for (lose, expected, left) in losses {
        let dir = temp_dir();
        // The last entry is the only batch of its segment.
        append(dir.path(), 1..10);
        lose(dir.path());
        let error = corruption(dir.path());
        assert!(error.starts_with(expected), "{error}");
        let mut files = Files::open(dir.path()).unwrap();
        Quarantine::plan(&mut files).unwrap().unwrap().carry_out().unwrap();
        drop(files);
        check(&open(dir.path()).0.wal().reader(), 7, &vec![1; left], 60_000);
    }
}

#[test]
fn the_blocking_backend_records_its_segments_too() {
    let dir = temp_dir();
    let (mut log, _) = wal::blocking::Driver::open(config(dir.path())).unwrap();
    let mark = log.wal_mut().append(GroupId(7), None, &[common::entry(7, 1, 1, 10)]).unwrap();
    log.run_until(mark).unwrap();
    drop(log);
    remove(&used(dir.path()));
    assert!(corruption(dir.path()).contains("0000000000000001.seg, is missing"));
}

#[test]
fn unused_files_may_be_deleted() {
    let dir = temp_dir();
    append(dir.path(), 1..6);
    remove(&segments(dir.path())[2..]);
    check(&open(dir.path()).0.wal().reader(), 7, &[1; 5], 60_000);
}

/// An earlier release leaves the file missing or stale, and a crash may tear it.
#[test]
fn a_missing_stale_or_torn_record_is_replaced_on_open() {
    let changes: [fn(&Path, &[u8]); 3] = [
        |file, _| fs::remove_file(file).unwrap(),
        |file, stale| fs::write(file, stale).unwrap(),
        |file, _| flip(file, 9),
    ];
    for change in changes {
        let dir = temp_dir();
        let file = dir.path().join("NEWEST");
        append(dir.path(), 1..2);
        let stale = fs::read(&file).unwrap();
        let mut expected = b"FLARENEW\x01\0\0\0\0\0\0\0".to_vec();
        expected.extend(crc32c::crc32c(&expected).to_le_bytes());
        expected.resize(4096, 0);
        assert_eq!(stale, expected);
        append(dir.path(), 2..8);
        change(&file, &stale);
        check(&open(dir.path()).0.wal().reader(), 7, &[1; 7], 60_000);
        fs::remove_file(used(dir.path()).pop().unwrap()).unwrap();
        assert!(corruption(dir.path()).starts_with("the newest segment"));
    }
}

#[test]
fn a_deleted_or_emptied_directory_is_reported_on_request() {
    let dir = temp_dir();
    let wal = dir.path().join("wal");
    let is_missing = || matches!(require_existing(&wal), Err(OpenError::MissingSegment { .. }));
    assert!(is_missing());
    fs::create_dir(&wal).unwrap();
    assert!(is_missing());
    drop(open(&wal));
    require_existing(&wal).unwrap();
}
