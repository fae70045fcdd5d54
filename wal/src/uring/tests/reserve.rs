//! A completely full disk rejects entries, but accepts the records that free space.

use std::cell::Cell;

use io_uring::IoUring;
use raft_core::{HardState, NodeId};

use super::*;

/// Returns a worker for a disk that holds `files` files, including `LOCK` but not `NEWEST`.
fn small(dir: &TempDir, files: usize) -> Worker {
    let mut real = worker(dir.path().to_owned(), 64 << 10, Access::Direct);
    let path = dir.path().to_owned();
    Box::new(move |job, signals: &Signals| match job {
        Job::Create(_) if std::fs::read_dir(&path)?.count() > files => {
            Err(io::Error::from_raw_os_error(libc::ENOSPC))
        }
        job => real(job, signals),
    })
}

/// A WAL on a small disk.
struct Full {
    wal: Wal,
    ring: IoUring,
    started: Instant,
    next: Cell<u64>,
}

impl Full {
    fn open(dir: &TempDir, files: usize, next: u64) -> Self {
        let (wal, _) = Wal::open_with(config(dir), Access::Direct, small(dir, files)).unwrap();
        let ring = IoUring::new(64).unwrap();
        Self { wal, ring, started: Instant::now(), next: Cell::new(next) }
    }

    fn turn(&mut self) {
        assert!(self.started.elapsed() < Duration::from_secs(60), "{:?}", self.wal.stats());
        turn(&mut self.wal, &mut self.ring);
    }

    fn run_until(&mut self, mark: Mark) {
        while self.wal.durable() < mark {
            self.turn();
        }
    }

    /// Appends to group 1 until the disk is full. All accepted entries are durable.
    fn fill(&mut self) {
        loop {
            let entry = entry(self.next.get(), 9000);
            match self.wal.append(GroupId(1), None, &[entry]) {
                Ok(mark) => {
                    self.next.set(self.next.get() + 1);
                    self.run_until(mark);
                }
                Err(AppendError::StorageFull { .. }) => break,
                Err(other) => panic!("{other}"),
            }
        }
        assert!(self.wal.poisoned().is_none() && self.wal.pending_bytes() == 0);
        let ready = self.wal.shared.log.borrow().writer().ready_bytes();
        assert!(ready > 16 << 10, "the reserve has {ready} bytes");
    }

    /// Purges group 1 and waits until entries are accepted again.
    fn purge(&mut self) {
        let freed = self.wal.stats().freed;
        let mark = self.wal.purge(GroupId(1), Index(self.next.get() - 2)).unwrap();
        self.run_until(mark);
        while self.wal.no_spare.is_some() || self.wal.stats().freed == freed {
            self.turn();
        }
        let mark = append(&mut self.wal, self.next.get(), 9000);
        self.next.set(self.next.get() + 1);
        self.run_until(mark);
    }
}

#[test]
fn a_full_disk_can_be_purged_out_of() {
    let dir = temp_dir();
    let mut full = Full::open(&dir, 6, 1);
    for _ in 0..6 {
        full.fill();
        // The next entry does not fit in the active segment either, so only the reserve is left.
        let rest = full.wal.shared.log.borrow().writer().ready_bytes();
        assert!(rest < (64 << 10) + 9000, "{rest} bytes are ready");
        full.purge();
    }
    let last = full.next.get() - 1;
    assert_eq!(full.wal.reader().last_index(GroupId(1)), Index(last));
    assert!(full.wal.stats().segments > 12, "{:?}", full.wal.stats());
    drop(full);
    let (wal, found) = Wal::open(config(&dir)).unwrap();
    assert_eq!((wal.reader().last_index(GroupId(1)), found.torn_tail), (Index(last), None));
}

/// Opening needs no free space, even if a crash tore the newest header.
#[test]
fn a_torn_header_on_a_full_disk_opens() {
    use std::os::unix::fs::FileExt;
    let dir = temp_dir();
    let mut full = Full::open(&dir, 6, 1);
    full.fill();
    let newest = full.wal.shared.log.borrow().writer().tail().segment;
    drop(full);
    let path = dir.path().join(newest.to_string());
    let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
    // Simulate a crash before the header or any batch was completely written.
    file.write_all_at(&[0xA5; 512], 0).unwrap();
    file.write_all_at(&vec![0; (64 << 10) - 4096], 4096).unwrap();
    // A segment is recorded only after its header is durable.
    crate::newest::NewestFile::create(dir.path(), SegmentId(newest.0 - 1), Access::Direct).unwrap();
    let full = Full::open(&dir, 1, 1);
    let last = full.wal.reader().last_index(GroupId(1));
    assert!(last > Index(5), "{last}");
    let (reader, mut out) = (full.wal.reader(), Vec::new());
    reader.entries(GroupId(1), Index(1), last.next(), usize::MAX, &mut out).unwrap();
    assert_eq!(out.len() as u64, last.0);
}

#[test]
fn a_vote_a_note_and_a_deletion_fit_into_a_full_disk() {
    let dir = temp_dir();
    let mut full = Full::open(&dir, 5, 1);
    full.fill();
    let hard = HardState { term: Term(7), vote: Some(NodeId(2)), commit: Index(1) };
    for _ in 0..3 {
        let mark = full.wal.append(GroupId(2), Some(hard), &[]).unwrap();
        full.run_until(mark);
    }
    // The host first records the reason for the deletion.
    let mark = full.wal.append(crate::NOTES, None, &[entry(1, 100)]).unwrap();
    full.run_until(mark);
    let mark = full.wal.delete(GroupId(1)).unwrap();
    full.run_until(mark);
    while full.wal.no_spare.is_some() {
        full.turn();
    }
    drop(full);
    let (_, found) = Wal::open(config(&dir)).unwrap();
    assert_eq!(found.groups.keys().collect::<Vec<_>>(), [&crate::NOTES, &GroupId(2)]);
    assert_eq!(found.groups[&GroupId(2)].hard_state, hard);
}

#[test]
fn a_log_that_opens_on_a_full_disk_can_be_purged() {
    let dir = temp_dir();
    let mut full = Full::open(&dir, 6, 1);
    full.fill();
    let next = full.next.get();
    drop(full);
    let mut full = Full::open(&dir, 6, next);
    let last = full.wal.reader().last_index(GroupId(1)).0;
    full.next.set(last + 1);
    full.purge();
    assert_eq!(full.wal.reader().last_index(GroupId(1)), Index(last + 1));
}

#[test]
fn a_full_disk_is_emptied_of_what_is_mostly_dead() {
    let dir = temp_dir();
    let mut full = Full::open(&dir, 7, 1);
    // Every segment keeps some live entries.
    let mut kept = 0;
    for index in 1.. {
        let (large, small) = (entry(index, 9000), entry(index, 200));
        let Ok(mark) = full.wal.append(GroupId(1), None, &[large]) else { break };
        full.next.set(index + 1);
        if let Ok(mark) = full.wal.append(GroupId(2), None, &[small]) {
            kept = index;
            full.run_until(mark);
        }
        full.run_until(mark);
        if kept < index {
            break;
        }
    }
    full.purge();
    let stats = full.wal.stats();
    assert!(stats.relocated > 0 && stats.freed > 0 && kept > 10, "{stats:?}");
    let (mut out, reader) = (Vec::new(), full.wal.reader());
    reader.entries(GroupId(2), Index(1), Index(kept + 1), usize::MAX, &mut out).unwrap();
    assert_eq!(out, (1..=kept).map(|index| entry(index, 200)).collect::<Vec<_>>());
}

/// Each entry takes a whole block, so segments are mostly dead and are compacted repeatedly, while
/// no group reads.
#[test]
fn entries_fetched_for_compaction_are_evicted() {
    let dir = temp_dir();
    let little = WalConfig { batch_bytes_max: 4096, tail_cache_bytes_max: 4096, ..config(&dir) };
    let (mut wal, _) = Wal::open(little).unwrap();
    let mut ring = IoUring::new(64).unwrap();
    let (mut index, started) = (1, Instant::now());
    while wal.stats().relocated < 20_000 {
        assert!(started.elapsed() < Duration::from_secs(60), "{:?}", wal.stats());
        let mark = append(&mut wal, index, 10);
        index += 1;
        while wal.durable() < mark {
            turn(&mut wal, &mut ring);
        }
    }
    let held = wal.shared.fetched.borrow().bytes();
    assert!(held <= 1 << 20, "{held} bytes are held");
}

#[test]
fn writes_without_space_are_repeated_until_they_succeed() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(8).unwrap());
    let (mut wal, first) = two_in_flight(&dir, &mut ring);
    reap(&mut wal, &mut ring, |_| -libc::ENOSPC);
    reap(&mut wal, &mut ring, |_| -libc::EDQUOT);
    for (writes, failures) in [(2, 2), (2, 1), (1, 0)] {
        assert_eq!((wal.poisoned(), wal.in_flight(), wal.stats().full), (None, 0, 1));
        assert!(wal.is_on_reserve() && wal.durable() < Mark(first.0 + 2));
        let refused = wal.append(GroupId(1), None, &[entry(5, 1)]);
        assert!(matches!(refused, Err(AppendError::StorageFull { .. })), "{refused:?}");
        let due = wal.next_deadline().unwrap();
        assert_eq!(wal.submit(due - Duration::from_millis(1), &mut ring.submission()), 0);
        assert_eq!(wal.submit(due, &mut ring.submission()), writes, "and no new one");
        for write in 0..writes {
            reap(&mut wal, &mut ring, |it| if write < failures { -libc::ENOSPC } else { it });
        }
    }
    assert_eq!((wal.durable(), wal.segment_error()), (Mark(first.0 + 2), None));
    let last = append(&mut wal, 5, 1);
    while wal.durable() < last {
        turn(&mut wal, &mut ring);
    }
}

#[test]
fn no_space_for_the_file_newest_does_not_stop_the_wal() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(8).unwrap());
    let (mut wal, _) = Wal::open(config(&dir)).unwrap();
    let mark = append(&mut wal, 1, 100);
    (0..submit(&mut wal, &mut ring)).for_each(|_| reap(&mut wal, &mut ring, |result| result));
    assert_eq!(wal.start_newest(&mut ring.submission()), 1);
    reap(&mut wal, &mut ring, |_| -libc::ENOSPC);
    assert_eq!((wal.poisoned(), wal.durable()), (None, mark));
}
