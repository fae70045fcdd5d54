//! [`SyncMethod::Flush`]: when writes are acknowledged, and the effect of a failed flush.

use io_uring::IoUring;

use super::*;
use crate::op::SyncMethod;

/// Opens a WAL with one-block batches that are synced by flushes.
fn flushed(dir: &TempDir) -> Wal {
    let config = WalConfig { batch_bytes_max: 4096, ..config(dir) };
    Wal::open(config.synced_by(SyncMethod::Flush)).unwrap().0
}

/// Waits for `count` completions, and returns their user data and results in submission order.
fn ended(ring: &mut IoUring, count: usize) -> Vec<(u64, i32)> {
    ring.submit_and_wait(count).unwrap();
    let mut done: Vec<_> = ring.completion().map(|c| (c.user_data(), c.result())).collect();
    done.sort_unstable();
    assert_eq!(done.len(), count);
    done
}

/// Runs until the WAL has no work left.
fn settle(wal: &mut Wal, ring: &mut IoUring) {
    while wal.has_work() {
        turn(wal, ring);
    }
}

#[test]
fn a_write_is_acknowledged_by_the_following_flush() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(16).unwrap());
    let mut wal = flushed(&dir);
    let first = append(&mut wal, 1, 3000);
    assert_eq!(submit(&mut wal, &mut ring), 2, "the header and the batch, no flush");
    for (done, result) in ended(&mut ring, 2) {
        wal.complete(done, result);
    }
    assert_eq!((wal.durable(), wal.in_flight()), (Mark(first.0 - 1), 0), "written, not durable");
    assert!(wal.has_work());
    // The next batch is written concurrently with the flush, and needs a flush of its own.
    let second = append(&mut wal, 2, 3000);
    assert_eq!((submit(&mut wal, &mut ring), wal.in_flight()), (2, 2), "a batch and one flush");
    let done = ended(&mut ring, 2);
    wal.complete(done[0].0, done[0].1);
    assert_eq!(wal.durable(), Mark(first.0 - 1), "the newer batch alone proves nothing");
    wal.complete(done[1].0, done[1].1);
    record_newest(&mut wal, &mut ring);
    assert_eq!(wal.durable(), first, "the flush covers what was written before it");
    settle(&mut wal, &mut ring);
    assert_eq!((wal.durable(), wal.stats().flushes), (second, 2));
}

#[test]
fn one_flush_covers_many_batches_and_only_the_prefix_is_acknowledged() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(32).unwrap());
    let mut wal = flushed(&dir);
    let first = append(&mut wal, 1, 3000);
    settle(&mut wal, &mut ring);
    for index in 2..30 {
        append(&mut wal, index, 3000);
    }
    assert_eq!(submit(&mut wal, &mut ring), SyncMethod::Flush.depth(), "no more than the depth");
    let done = ended(&mut ring, SyncMethod::Flush.depth());
    // All but the oldest are written, so a flush could not acknowledge anything.
    for &(done, result) in &done[1..] {
        wal.complete(done, result);
    }
    assert_eq!((submit(&mut wal, &mut ring), wal.in_flight()), (0, 1));
    wal.complete(done[0].0, done[0].1);
    assert_eq!((submit(&mut wal, &mut ring), wal.in_flight()), (1, 1), "the flush");
    assert_eq!(wal.durable(), first);
    reap(&mut wal, &mut ring, |result| result);
    assert_eq!(wal.durable(), Mark(first.0 + SyncMethod::Flush.depth() as u64));
    settle(&mut wal, &mut ring);
    assert_eq!(wal.durable(), Mark(first.0 + 28));
    assert!(wal.stats().flushes < wal.stats().writes / 2, "{:?}", wal.stats());
}

#[test]
fn a_failed_flush_is_final() {
    for result in [-libc::EIO, -libc::ECANCELED, -libc::ENOSPC, 1] {
        let (dir, mut ring) = (temp_dir(), IoUring::new(16).unwrap());
        let mut wal = flushed(&dir);
        let first = append(&mut wal, 1, 3000);
        settle(&mut wal, &mut ring);
        append(&mut wal, 2, 3000);
        assert_eq!(submit(&mut wal, &mut ring), 1);
        reap(&mut wal, &mut ring, |result| result);
        append(&mut wal, 3, 3000);
        assert_eq!(submit(&mut wal, &mut ring), 2, "a batch and the flush of the one before");
        let done = ended(&mut ring, 2);
        wal.complete(done[1].0, result);
        let error = *wal.poisoned().unwrap();
        assert!(matches!(error, WalError::Flush { .. }), "{error}");
        wal.complete(done[0].0, done[0].1);
        assert_eq!((wal.durable(), wal.in_flight()), (first, 0), "nothing is acknowledged");
        assert_eq!(submit(&mut wal, &mut ring), 0, "nothing is tried again");
        let refused = wal.append(GroupId(1), None, &[entry(4, 1)]);
        assert_eq!(refused, Err(AppendError::Poisoned(error)));
        assert_eq!((wal.next_deadline(), wal.has_work()), (None, false));
        wal.close();
        assert!(wal.is_closed());
    }
}

#[test]
fn a_failed_write_voids_the_concurrent_flush() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(16).unwrap());
    let mut wal = flushed(&dir);
    append(&mut wal, 1, 3000);
    submit(&mut wal, &mut ring);
    for (done, result) in ended(&mut ring, 2) {
        wal.complete(done, result);
    }
    append(&mut wal, 2, 3000);
    assert_eq!(submit(&mut wal, &mut ring), 2);
    let done = ended(&mut ring, 2);
    wal.complete(done[0].0, -libc::EIO);
    assert_eq!(wal.in_flight(), 1, "the flush is waited for");
    wal.complete(done[1].0, done[1].1);
    assert_eq!((wal.durable(), wal.in_flight()), (Mark(0), 0));
}

#[test]
fn a_log_of_either_method_opens_with_the_other() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(64).unwrap());
    let mut index = 0;
    for sync in [SyncMethod::Flush, SyncMethod::Dsync, SyncMethod::Flush, SyncMethod::Flush] {
        let settings = WalConfig { batch_bytes_max: 8192, ..config(&dir) }.synced_by(sync);
        let (mut wal, found) = Wal::open(settings).unwrap();
        let last = found.groups.get(&GroupId(1)).map_or(0, |group| group.last.index.0);
        assert_eq!((last, found.torn_tail), (index, None));
        for _ in 0..60 {
            index += 1;
            append(&mut wal, index, 3000);
            submit(&mut wal, &mut ring);
        }
        wal.close();
        while !wal.is_closed() {
            turn(&mut wal, &mut ring);
        }
        assert!(wal.stats().segments > 3);
    }
}

#[test]
fn a_failure_behind_a_finished_write_leaves_nothing_in_flight() {
    for sync in [SyncMethod::Dsync, SyncMethod::Flush] {
        let (dir, mut ring) = (temp_dir(), IoUring::new(16).unwrap());
        let settings = WalConfig { batch_bytes_max: 4096, ..config(&dir) }.synced_by(sync);
        let (mut wal, _) = Wal::open(WalConfig { depth: 4, ..settings }).unwrap();
        append(&mut wal, 1, 3000);
        settle(&mut wal, &mut ring);
        for index in 2..7 {
            append(&mut wal, index, 3000);
        }
        assert_eq!(submit(&mut wal, &mut ring), 4);
        let done = ended(&mut ring, 4);
        // The second write completes first, then the third fails, then the others complete.
        wal.complete(done[1].0, done[1].1);
        wal.complete(done[2].0, -libc::EIO);
        assert_eq!(wal.in_flight(), 2, "{sync}");
        wal.complete(done[0].0, done[0].1);
        wal.complete(done[3].0, done[3].1);
        assert_eq!((wal.durable(), wal.in_flight()), (Mark(1), 0), "{sync}");
    }
}
