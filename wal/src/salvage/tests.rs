//! A disk with bad blocks.

use raft_core::{Entry, EntryKind, GroupId, Index, LogId, Term};
use tempfile::TempDir;
use test_support::temp_dir;

use super::*;
use crate::WalConfig;
use crate::disk::{Access, SegmentDir};
use crate::recover::recover;
use crate::uring::Driver;

/// A medium on which every read that touches a bad block fails as a whole.
struct Broken {
    segment_dir: SegmentDir,
    broken: Vec<BadBlock>,
    bad: Vec<BadBlock>,
    reads: usize,
}

impl Medium for Broken {
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, OpenError> {
        self.segment_dir.segments()
    }

    fn read(&mut self, segment: SegmentId, offset: u64, out: &mut [u8]) -> Result<(), OpenError> {
        let (segment_dir, broken, reads) = (&mut self.segment_dir, &self.broken, &mut self.reads);
        let mut read_at = |out: &mut [u8], at: u64| {
            *reads += 1;
            let touched = at..at + out.len() as u64;
            if broken.iter().any(|&(of, block)| of == segment && touched.contains(&block)) {
                return Err(io::Error::from_raw_os_error(libc::EIO));
            }
            segment_dir.read(segment, at, out).map_err(io::Error::other)
        };
        let mut bad = Vec::new();
        super::read(&mut read_at, offset, out, &mut bad).unwrap();
        self.bad.extend(bad.into_iter().map(|at| (segment, at)));
        Ok(())
    }
}

/// Writes ten one-block entries to group 7, and recovers with the `broken` blocks unreadable.
fn recovered(dir: &TempDir, broken: &[u64], closed: bool) -> (Result<Survey, OpenError>, Broken) {
    let config = WalConfig { segment_bytes: 256 << 10, ..WalConfig::new(dir.path()) };
    let (mut log, _) = Driver::open(config).unwrap();
    for index in 1..=10 {
        let id = LogId::new(Term(1), Index(index));
        let entry = Entry { id, kind: EntryKind::Normal, data: vec![7; 3000].into() };
        let mark = log.wal_mut().append(GroupId(7), None, &[entry]).unwrap();
        log.run_until(mark).unwrap();
    }
    if closed {
        log.close().unwrap();
    } else {
        drop(log);
    }
    let blocks = broken.iter().map(|block| (SegmentId(1), block * BLOCK_BYTES as u64));
    let segment_dir = SegmentDir::new(dir.path(), Access::Direct);
    let (broken, bad) = (blocks.collect(), Vec::new());
    let mut medium = Broken { segment_dir, broken, bad, reads: 0 };
    let found = recover(&mut medium, 0, 0);
    let bad = medium.bad.clone();
    let checked = check_bad_blocks(&mut medium, dir.path(), &bad, found);
    (checked, medium)
}

#[test]
fn one_bad_block_hides_no_other() {
    let dir = temp_dir();
    let (found, medium) = recovered(&dir, &[5], true);
    let Err(OpenError::Unreadable { offset, lost: Some(lost), .. }) = found else {
        panic!("{found:?}")
    };
    assert!(medium.bad.iter().all(|&bad| bad == (SegmentId(1), 5 * 4096)), "{:?}", medium.bad);
    assert!(medium.reads < 60, "{} reads", medium.reads);
    assert_eq!(offset, 5 * 4096);
    // The fifth batch is lost, and it is the only one.
    let OpenError::Corrupt(damage) = *lost else { panic!("{lost}") };
    assert_eq!((damage.batch_seq, damage.offset), (5, 5 * 4096));
}

#[test]
fn a_log_whose_bad_blocks_were_never_written_opens() {
    let dir = temp_dir();
    let (found, medium) = recovered(&dir, &[40, 63], true);
    assert_eq!(found.unwrap().tail.batch_seq, 11);
    assert!(!medium.bad.is_empty());
}

#[test]
fn a_tail_that_cannot_be_read_is_not_taken_for_a_torn_one() {
    let dir = temp_dir();
    // The last entry, whose durability no later batch proves.
    let (found, _) = recovered(&dir, &[10], false);
    let Err(OpenError::Unreadable { offset, .. }) = found else { panic!("{found:?}") };
    assert_eq!(offset, 10 * 4096);
}

/// Fills the first segment, adds one batch in the second if `filled`, and recovers with the
/// `broken` blocks of the second segment unreadable.
fn second_segment(broken: &[u64], filled: bool) -> Result<Survey, OpenError> {
    let dir = temp_dir();
    let config = WalConfig { segment_bytes: 64 << 10, ..WalConfig::new(dir.path()) };
    let (mut log, _) = Driver::open(config).unwrap();
    // A segment has thirteen blocks for normal batches.
    for index in 1..=13 + u64::from(filled) {
        let id = LogId::new(Term(1), Index(index));
        let entry = Entry { id, kind: EntryKind::Normal, data: vec![7; 3000].into() };
        let mark = log.wal_mut().append(GroupId(7), None, &[entry]).unwrap();
        log.run_until(mark).unwrap();
    }
    drop(log);
    let segment_dir = SegmentDir::new(dir.path(), Access::Direct);
    let blocks = broken.iter().map(|block| (SegmentId(2), block * BLOCK_BYTES as u64));
    let mut medium = Broken { segment_dir, broken: blocks.collect(), bad: Vec::new(), reads: 0 };
    let found = recover(&mut medium, 0, 0);
    let bad = medium.bad.clone();
    check_bad_blocks(&mut medium, dir.path(), &bad, found)
}

#[test]
fn a_segment_with_one_batch_and_a_bad_header_is_no_spare() {
    assert_eq!(second_segment(&[], true).unwrap().tail.batch_seq, 14);
    for broken in [&[0][..], &[0, 1], &[0, 1, 2]] {
        let found = second_segment(broken, true);
        assert!(matches!(found, Err(OpenError::Unreadable { offset: 0, .. })), "{found:?}");
    }
    // An unreadable header in an unused file is harmless.
    assert_eq!(second_segment(&[0], false).unwrap().tail.batch_seq, 13);
}

#[test]
fn other_errors_are_propagated() {
    let mut calls = 0;
    let mut read_at = |_: &mut [u8], _| {
        calls += 1;
        Err(io::Error::from_raw_os_error(libc::EACCES))
    };
    let (mut out, mut bad) = (vec![0; 1 << 16], Vec::new());
    assert!(read(&mut read_at, 0, &mut out, &mut bad).is_err());
    assert_eq!((calls, bad.len()), (1, 0));
}
