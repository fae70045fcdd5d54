//! The blocking backend with failed writes, short writes, failed flushes and a full disk.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use raft_core::{Entry, EntryKind, GroupId, Index, LogId, Term};
use tempfile::TempDir;
use test_support::temp_dir;

use super::*;
use crate::error::AppendError;
use crate::spare::{Worker, worker};
use crate::uring;

fn config(dir: &TempDir) -> WalConfig {
    WalConfig {
        segment_bytes: 64 << 10,
        batch_bytes_max: 4096,
        tag: 9,
        ..WalConfig::new(dir.path())
    }
}

fn append(log: &mut Driver, index: u64, len: usize) -> Mark {
    let id = LogId::new(Term(1), Index(index));
    let entry = Entry { id, kind: EntryKind::Normal, data: vec![7; len].into() };
    log.wal_mut().append(GroupId(1), None, &[entry]).unwrap()
}

/// The call counts and injected faults of a [`Faulty`] disk.
#[derive(Default)]
struct Script {
    /// The number of calls so far. The maps below give the errno of each call that fails.
    writes: u64,
    syncs: u64,
    write_errors: BTreeMap<u64, i32>,
    sync_errors: BTreeMap<u64, i32>,
    /// The maximum bytes per write, which may be zero. `None` for no limit.
    piece: Option<usize>,
}

struct Faulty(Rc<RefCell<Script>>);

impl Device for Faulty {
    fn write_at(&mut self, file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let mut script = self.0.borrow_mut();
        script.writes += 1;
        if let Some(&error) = script.write_errors.get(&script.writes) {
            return Err(io::Error::from_raw_os_error(error));
        }
        let len = script.piece.map_or(bytes.len(), |piece| piece.min(bytes.len()));
        if len == 0 { Ok(0) } else { file.write_at(&bytes[..len], offset) }
    }

    fn sync(&mut self, file: &File) -> io::Result<()> {
        let mut script = self.0.borrow_mut();
        script.syncs += 1;
        match script.sync_errors.get(&script.syncs) {
            Some(&error) => Err(io::Error::from_raw_os_error(error)),
            None => file.sync_data(),
        }
    }
}

/// Returns a WAL with one durable batch, on a disk that follows the returned script.
fn scripted(dir: &TempDir) -> (Driver, Rc<RefCell<Script>>, Mark) {
    let (mut log, _) = Driver::open(config(dir)).unwrap();
    let script = Rc::new(RefCell::new(Script::default()));
    log.device = Box::new(Faulty(Rc::clone(&script)));
    let mark = append(&mut log, 1, 100);
    assert_eq!((log.turn(), log.wal().durable()), (Ok(2), mark), "the header and the batch");
    assert_eq!((script.borrow().writes, script.borrow().syncs), (2, 1), "one flush for both");
    (log, script, mark)
}

/// Asserts that the WAL stays stopped and issues no more I/O. Returns its error.
fn assert_stopped(mut log: Driver, script: &Rc<RefCell<Script>>, durable: Mark) -> WalError {
    let error = *log.wal().poisoned().unwrap();
    let asked = (script.borrow().writes, script.borrow().syncs);
    for _ in 0..3 {
        assert_eq!(log.turn(), Err(error));
        assert_eq!(log.run_until(Mark(durable.0 + 1)), Err(error));
    }
    let refused = log.wal_mut().append(GroupId(2), None, &[]);
    assert_eq!(refused, Err(AppendError::Poisoned(error)));
    assert_eq!((script.borrow().writes, script.borrow().syncs), asked, "nothing is tried again");
    assert_eq!((log.wal().durable(), log.wal().in_flight()), (durable, 0));
    assert_eq!((log.wal().next_deadline(), log.wal().has_work()), (None, false));
    assert!(log.close().is_ok(), "what has stopped is closed at once");
    error
}

#[test]
fn a_failed_write_is_final() {
    for error in [libc::EIO, libc::EROFS] {
        for failing in [3, 4] {
            let dir = temp_dir();
            let (mut log, script, first) = scripted(&dir);
            script.borrow_mut().write_errors.insert(failing, error);
            (2..5).for_each(|index| assert!(append(&mut log, index, 3000) > first));
            assert!(log.turn().is_err());
            // A successful write of the same turn is neither flushed nor acknowledged.
            assert_eq!(script.borrow().writes, failing);
            let found = assert_stopped(log, &script, first);
            let offset = (failing - 1) * 4096;
            let segment = crate::SegmentId(1);
            assert_eq!(found, WalError::Write { segment, offset, os_error: error });
            assert!(Driver::open(config(&dir)).is_ok(), "another opening may try the disk again");
        }
    }
}

#[test]
fn a_write_without_space_is_repeated() {
    for (failing, error) in [(3, libc::ENOSPC), (4, libc::EDQUOT)] {
        let dir = temp_dir();
        let (mut log, script, first) = scripted(&dir);
        script.borrow_mut().write_errors.insert(failing, error);
        let last = (2..5).map(|index| append(&mut log, index, 3000)).last().unwrap();
        log.turn().unwrap();
        // A successful write of the same turn is flushed before it is acknowledged.
        let earlier = failing - 3;
        assert_eq!(log.wal().durable(), Mark(first.0 + earlier));
        assert_eq!((script.borrow().syncs, log.wal().segment_error()), (1 + earlier, Some(error)));
        log.run_until(last).unwrap();
        drop(log);
        let (log, _) = Driver::open(config(&dir)).unwrap();
        assert_eq!(log.wal().reader().last_index(GroupId(1)), Index(4));
    }
}

#[test]
fn a_failed_flush_is_final() {
    for error in [libc::EIO, libc::ENOSPC] {
        let dir = temp_dir();
        let (mut log, script, first) = scripted(&dir);
        script.borrow_mut().sync_errors.insert(2, error);
        (2..5).for_each(|index| assert!(append(&mut log, index, 3000) > first));
        assert!(log.turn().is_err());
        assert_eq!((script.borrow().writes, script.borrow().syncs), (4, 2));
        let found = assert_stopped(log, &script, first);
        assert!(matches!(found, WalError::Write { os_error, .. } if os_error == error), "{found}");
    }
}

#[test]
fn a_write_may_come_in_pieces_but_not_stop() {
    let dir = temp_dir();
    let (mut log, script, _) = scripted(&dir);
    script.borrow_mut().piece = Some(1000);
    script.borrow_mut().write_errors.insert(4, libc::EINTR);
    let mark = append(&mut log, 2, 3000);
    log.run_until(mark).unwrap();
    assert_eq!(script.borrow().writes, 2 + 5 + 1, "five pieces and an interruption");
    script.borrow_mut().piece = Some(0);
    append(&mut log, 3, 3000);
    assert!(log.turn().is_err());
    let found = assert_stopped(log, &script, mark);
    assert!(matches!(found, WalError::Short { written: 0, expected: 4096, .. }), "{found}");
    let (log, found) = uring::Driver::open(config(&dir)).unwrap();
    assert_eq!((found.batches, log.wal().reader().last_index(GroupId(1))), (2, Index(2)));
}

#[test]
fn several_batches_share_a_flush() {
    let dir = temp_dir();
    let (mut log, _) = Driver::open(WalConfig { depth: 8, ..config(&dir) }).unwrap();
    let script = Rc::new(RefCell::new(Script::default()));
    log.device = Box::new(Faulty(Rc::clone(&script)));
    let last = (1..9).map(|index| append(&mut log, index, 3000)).last().unwrap();
    assert_eq!((log.turn(), log.wal().durable()), (Ok(8), Mark(last.0 - 1)));
    assert_eq!((script.borrow().writes, script.borrow().syncs), (8, 1));
    // The newest batch was held back so that it could grow.
    assert_eq!((log.turn(), log.wal().durable()), (Ok(1), last));
}

#[test]
fn a_blocking_wal_submits_nothing_to_a_ring() {
    let (dir, mut ring) = (temp_dir(), io_uring::IoUring::new(8).unwrap());
    let (mut log, _) = Driver::open(config(&dir)).unwrap();
    let mark = append(&mut log, 1, 100);
    assert_eq!(log.wal_mut().submit(Instant::now(), &mut ring.submission()), 0);
    assert!(log.wal().in_flight() == 0 && log.wal().durable() < mark);
    log.run_until(mark).unwrap();
}

/// Returns a worker that fails with the errno in `error` while that is nonzero.
fn failing(dir: &TempDir, error: &Arc<AtomicU32>) -> Worker {
    let error = Arc::clone(error);
    let mut real = worker(dir.path().to_owned(), 64 << 10, Access::Buffered);
    Box::new(move |job, stop| match error.load(Ordering::Relaxed) {
        0 => real(job, stop),
        error => Err(io::Error::from_raw_os_error(error as i32)),
    })
}

#[test]
fn a_full_disk_refuses_after_a_while_and_resumes() {
    let dir = temp_dir();
    let error = Arc::new(AtomicU32::new(libc::ENOSPC as u32));
    let opened = Wal::open_with(config(&dir), Access::Buffered, failing(&dir, &error));
    let (wal, _) = opened.unwrap();
    let mut log = Driver { wal, device: Box::new(Disk), written: Vec::new() };
    let (mut index, mut last) = (0, Mark(0));
    let refused = loop {
        log.turn().unwrap();
        let id = LogId::new(Term(1), Index(index + 1));
        let entry = Entry { id, kind: EntryKind::Normal, data: vec![7; 40_000].into() };
        match log.wal_mut().append(GroupId(1), None, &[entry]) {
            Ok(mark) => (index, last) = (index + 1, mark),
            Err(refused) => break refused,
        }
        assert!(index < 2000, "appends must end");
    };
    assert!(matches!(refused, AppendError::StorageFull { .. }), "{refused}");
    assert!(log.wal().poisoned().is_none());
    error.store(0, Ordering::Relaxed);
    log.run_until(last).unwrap();
    assert_eq!(log.wal().reader().last_index(GroupId(1)), Index(index));
    log.close().unwrap();
}
