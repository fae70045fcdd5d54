//! Shared test helpers: a directory on the build disk, entries with recognisable payloads, and a
//! driver for the backend under test.
#![allow(dead_code, unreachable_pub, reason = "each test file takes what it needs")]

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use raft_core::{Entry, EntryKind, GroupId, HardState, Index, LogId, NodeId, StorageError, Term};
use test_support::settings::Rng;
use test_support::wait::TIMEOUT;
use wal::inspect::{Files, Verdict, verify};
use wal::scrub::{ScrubConfig, ScrubEvent, Scrubber};
use wal::uring::DriverError;
use wal::{LogReader, OpenError, Recovered, SyncMethod, Wal, WalConfig, blocking};

mod driver;

pub use driver::Driver;
pub use test_support::temp_dir;

pub const STORE: u128 = 0x1234_5678_9ABC_DEF0_0FED_CBA9_8765_4321;
pub const BLOCK: u64 = 4096;

/// Returns settings with small segments, so that tests switch segments quickly. The test binary
/// `flush` repeats the WAL tests with `SyncMethod::Flush`.
pub fn config(dir: &Path) -> WalConfig {
    let by_flush = env!("CARGO_CRATE_NAME") == "flush";
    let sync = if by_flush { SyncMethod::Flush } else { SyncMethod::Dsync };
    let usual = WalConfig::new(dir).synced_by(sync);
    WalConfig { core: 3, store: STORE, segment_bytes: 256 << 10, tag: 0xA7, ..usual }
}

pub fn open(dir: &Path) -> (Driver, Recovered) {
    Driver::open(config(dir)).unwrap()
}

/// Returns the error of a WAL that must fail to open.
#[track_caller]
pub fn open_error(config: WalConfig) -> OpenError {
    match Driver::open(config) {
        Err(DriverError::Open(error)) => error,
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("the WAL opened"),
    }
}

/// Opens a WAL, appends `n` batches of one block each to group 7, and closes it.
pub fn write_batches(dir: &Path, n: u64) {
    let (mut log, _) = open(dir);
    let next = log.wal().reader().last_index(GroupId(7)).0 + 1;
    fill(&mut log, 7, 1, next..next + n, 2000);
    log.close().unwrap();
}

/// Returns a payload unique to this group, term and index.
pub fn payload(group: u64, term: u64, index: u64, len: usize) -> Vec<u8> {
    let mut rng = Rng::new(group << 40 ^ term << 20 ^ index);
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        bytes.extend_from_slice(&rng.next_u64().to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}

pub fn entry(group: u64, term: u64, index: u64, len: usize) -> Entry {
    let kind = if len == 0 { EntryKind::NoOp } else { EntryKind::Normal };
    let id = LogId::new(Term(term), Index(index));
    Entry { id, kind, data: payload(group, term, index, len).into() }
}

pub fn hard(term: u64, vote: u64, commit: u64) -> HardState {
    let vote = (vote > 0).then_some(NodeId(vote));
    HardState { term: Term(term), vote, commit: Index(commit) }
}

/// Appends the entries in `range` one at a time, waiting until each is durable.
pub fn fill(log: &mut Driver, group: u64, term: u64, range: std::ops::Range<u64>, len: usize) {
    for index in range {
        log.append_durably(GroupId(group), None, &[entry(group, term, index, len)]);
    }
}

/// Checks that a group's durable log is exactly these terms from index 1 on, each payload of
/// `len` bytes.
pub fn check(reader: &LogReader, group: u64, terms: &[u64], len: usize) {
    check_from(reader, group, 1, terms, len);
}

/// Like [`check`], for a log that starts at `first`.
pub fn check_from(reader: &LogReader, group: u64, first: u64, terms: &[u64], len: usize) {
    let (id, end) = (GroupId(group), first + terms.len() as u64);
    let bounds = (reader.first_index(id), reader.last_index(id));
    assert_eq!(bounds, (Index(first), Index(end - 1)), "group {group}");
    let mut out = Vec::new();
    if !terms.is_empty() {
        reader.entries(id, Index(first), Index(end), usize::MAX, &mut out).unwrap();
    }
    assert_eq!(out.len(), terms.len());
    for ((index, &term), found) in (first..).zip(terms).zip(&out) {
        assert_eq!(*found, entry(group, term, index, len));
        assert_eq!(reader.term_at(id, Index(index)), Ok(Term(term)));
    }
    if first > 1 {
        let below = reader.entries(id, Index(first - 1), Index(end), 1, &mut out);
        assert_eq!(below, Err(StorageError::Compacted));
    }
}

/// Returns the segment files of a directory, in ascending order.
pub fn segments(dir: &Path) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> =
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    found.retain(|path| path.extension().is_some_and(|ending| ending == "seg"));
    found.sort();
    found
}

/// The segment files that are in use.
pub fn used(dir: &Path) -> Vec<PathBuf> {
    let mut found = segments(dir);
    found.retain(|path| {
        let bytes = std::fs::read(path).unwrap();
        bytes != vec![0; bytes.len()]
    });
    found
}

/// Changes bytes of a file in place.
pub fn patch(path: &Path, offset: u64, change: impl FnOnce(&mut [u8]), len: usize) {
    use std::os::unix::fs::FileExt;
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut bytes = vec![0; len];
    file.read_exact_at(&mut bytes, offset).unwrap();
    change(&mut bytes);
    file.write_all_at(&bytes, offset).unwrap();
    file.sync_all().unwrap();
}

/// Flips one bit of a file.
pub fn flip(path: &Path, offset: u64) {
    patch(path, offset, |bytes| bytes[0] ^= 0x10, 1);
}

/// Writes a WAL with blocking I/O, then reopens and reads it.
pub fn write_and_read(dir: &Path) {
    let mut log = Driver::Blocking(blocking::Driver::open(config(dir)).unwrap().0);
    fill(&mut log, 1, 1, 1..301, 2000);
    let state = Some(hard(1, 2, 300));
    log.append_durably(GroupId(2), state, &[entry(2, 1, 1, 0)]);
    drop(log);
    for _ in 0..2 {
        let (log, found) = blocking::Driver::open(config(dir)).unwrap();
        assert_eq!(found.groups[&GroupId(2)].hard_state, hard(1, 2, 300));
        assert_eq!(found.groups[&GroupId(1)].last.index, Index(300));
        check(&log.wal().reader(), 1, &[1; 300], 2000);
        log.close().unwrap();
    }
    let report = verify(&mut Files::open(dir).unwrap()).unwrap();
    assert!(matches!(report.verdict, Verdict::Sound), "{report:?}");
}

pub fn start_scrub(
    wal: &Wal,
    dir: &Path,
    bytes_per_second: u64,
) -> (Scrubber, Receiver<ScrubEvent>) {
    let (sender, events) = channel();
    let config = ScrubConfig::new(bytes_per_second, Duration::from_millis(1));
    let report = move |event| drop(sender.send(event));
    (Scrubber::start(wal, dir.to_owned(), config, report).unwrap(), events)
}

/// Runs one pass of the scrubber, and returns the bytes read and the corrupt files.
pub fn scrub(wal: &Wal, dir: &Path, bytes_per_second: u64) -> (u64, Vec<PathBuf>) {
    let (_scrubber, events) = start_scrub(wal, dir, bytes_per_second);
    let (mut read, mut corrupt) = (0, Vec::new());
    loop {
        match events.recv_timeout(TIMEOUT).unwrap() {
            ScrubEvent::Checked { bytes } => read += bytes,
            ScrubEvent::CorruptSegment { segment, .. } => {
                corrupt.push(dir.join(segment.to_string()))
            }
            ScrubEvent::CorruptSnapshot { path, .. } => corrupt.push(path),
            _ => return (read, corrupt),
        }
    }
}
