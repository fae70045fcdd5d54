//! The io_uring backend with a failing, full or slow disk, and with a full ring.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use io_uring::IoUring;
use raft_core::{EntryKind, Index, LogId, Term};
use tempfile::TempDir;
use test_support::temp_dir;

use super::*;
use crate::config::WalConfig;
use crate::spare::{Job, Signals, Worker, worker};

fn config(dir: &TempDir) -> WalConfig {
    WalConfig { segment_bytes: 64 << 10, tag: 9, ..WalConfig::new(dir.path()) }
}

fn entry(index: u64, len: usize) -> Entry {
    let id = LogId::new(Term(1), Index(index));
    Entry { id, kind: EntryKind::Normal, data: vec![7; len].into() }
}

fn append(wal: &mut Wal, index: u64, len: usize) -> Mark {
    wal.append(GroupId(1), None, &[entry(index, len)]).unwrap()
}

fn submit(wal: &mut Wal, ring: &mut IoUring) -> usize {
    wal.submit(Instant::now(), &mut ring.submission())
}

/// Waits for one completion, and passes it to the WAL with its result mapped by `change`.
fn reap(wal: &mut Wal, ring: &mut IoUring, change: impl FnOnce(i32) -> i32) {
    assert!(wal.in_flight() > 0, "no completion would end the wait");
    ring.submit_and_wait(1).unwrap();
    let done = ring.completion().next().unwrap();
    wal.complete(done.user_data(), change(done.result()));
}

/// Submits, then waits for one completion. Nothing is in flight while a batch waits for a segment.
fn turn(wal: &mut Wal, ring: &mut IoUring) {
    submit(wal, ring);
    match wal.in_flight() {
        0 => std::thread::sleep(Duration::from_millis(1)),
        _ => reap(wal, ring, |result| result),
    }
}

/// Completes the write of the file `NEWEST`, which the first segment's batches wait for.
fn record_newest(wal: &mut Wal, ring: &mut IoUring) {
    assert_eq!(wal.durable(), Mark(0), "acknowledged before its segment is recorded");
    assert_eq!(wal.start_newest(&mut ring.submission()), 1);
    reap(wal, ring, |result| result);
}

/// Returns a WAL with one durable batch and two in flight.
fn two_in_flight(dir: &TempDir, ring: &mut IoUring) -> (Wal, Mark) {
    let (mut wal, _) = Wal::open(WalConfig { batch_bytes_max: 4096, ..config(dir) }).unwrap();
    let first = append(&mut wal, 1, 100);
    assert_eq!(submit(&mut wal, ring), 2, "the header and the batch");
    reap(&mut wal, ring, |result| result);
    reap(&mut wal, ring, |result| result);
    record_newest(&mut wal, ring);
    assert_eq!(wal.durable(), first);
    for index in 2..5 {
        append(&mut wal, index, 3000);
    }
    assert_eq!(submit(&mut wal, ring), 2, "no more than the depth");
    (wal, first)
}

#[test]
fn memory_is_ready_before_it_is_needed() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(8).unwrap());
    let (mut wal, _) = Wal::open(config(&dir)).unwrap();
    let wants = |wal: &Wal| wal.shared.log.borrow().writer().arena().wanted_slab_bytes();
    assert_eq!((submit(&mut wal, &mut ring), wants(&wal)), (0, None), "nothing was written");
    append(&mut wal, 1, 100);
    assert_eq!(wants(&wal), Some(crate::HUGE_BYTES));
    let started = Instant::now();
    while wants(&wal).is_some() {
        assert!(started.elapsed() < Duration::from_secs(60), "nobody makes it");
        submit(&mut wal, &mut ring);
        std::thread::yield_now();
    }
    while wal.in_flight() > 0 {
        reap(&mut wal, &mut ring, |result| result);
    }
}

#[test]
fn an_idle_wal_releases_its_cache() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(8).unwrap());
    let (mut wal, _) = Wal::open(WalConfig { segment_bytes: 16 << 20, ..config(&dir) }).unwrap();
    for index in 1..=12 {
        append(&mut wal, index, 400 << 10);
        submit(&mut wal, &mut ring);
        while wal.in_flight() > 0 {
            reap(&mut wal, &mut ring, |result| result);
            submit(&mut wal, &mut ring);
        }
    }
    let slabs = |wal: &Wal| wal.shared.log.borrow().writer().arena().slabs();
    let (many, now) = (slabs(&wal), Instant::now());
    assert!(many > 2, "{many}");
    wal.submit(now, &mut ring.submission());
    // An idle caller submits only after completions and deadlines.
    let end = now + BEACON_AFTER + grow::RELEASE_AFTER;
    while let Some(due) = wal.next_deadline().filter(|due| *due <= end) {
        wal.submit(due, &mut ring.submission());
        while wal.in_flight() > 0 {
            reap(&mut wal, &mut ring, |result| result);
            wal.submit(due, &mut ring.submission());
        }
    }
    assert_eq!(slabs(&wal), 1);
    let mut read = Vec::new();
    let reader = wal.reader();
    reader.entries(GroupId(1), Index(1), Index(13), usize::MAX, &mut read).unwrap();
    assert_eq!(read, (1..=12).map(|index| entry(index, 400 << 10)).collect::<Vec<_>>());
}

#[test]
fn a_failed_write_is_final() {
    for result in [-libc::EIO, -libc::ECANCELED, 512, 0] {
        let (dir, mut ring) = (temp_dir(), IoUring::new(8).unwrap());
        let (mut wal, first) = two_in_flight(&dir, &mut ring);
        reap(&mut wal, &mut ring, |_| result);
        let error = *wal.poisoned().unwrap();
        assert_eq!(matches!(error, WalError::Short { .. }), result >= 0, "{error}");
        reap(&mut wal, &mut ring, |result| result);
        assert_eq!(
            (wal.durable(), wal.in_flight()),
            (first, 0),
            "nothing in flight is acknowledged"
        );
        assert_eq!(submit(&mut wal, &mut ring), 0);
        let refused = wal.append(GroupId(1), None, &[entry(5, 1)]);
        assert_eq!(refused, Err(AppendError::Poisoned(error)));
        assert_eq!((wal.next_deadline(), wal.has_work()), (None, false));
        wal.close();
        assert!(wal.is_closed());
        drop(wal);
        assert!(Wal::open(config(&dir)).is_ok(), "another opening may try the disk again");
    }
}

#[test]
fn only_the_contiguous_prefix_is_acknowledged() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(8).unwrap());
    let (mut wal, first) = two_in_flight(&dir, &mut ring);
    ring.submit_and_wait(2).unwrap();
    let mut done: Vec<_> = ring.completion().map(|c| (c.user_data(), c.result())).collect();
    done.sort_unstable();
    wal.complete(done[1].0, done[1].1);
    assert_eq!((wal.durable(), wal.in_flight()), (first, 1));
    wal.complete(done[0].0 ^ 1 << 60, done[0].1);
    assert_eq!(wal.in_flight(), 1, "a completion of somebody else");
    wal.complete(done[0].0, done[0].1);
    assert_eq!((wal.durable(), wal.in_flight()), (Mark(first.0 + 2), 0));
}

#[test]
fn memory_of_writes_in_flight_outlives_the_log() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(8).unwrap());
    let (wal, _) = two_in_flight(&dir, &mut ring);
    let reader = wal.reader();
    drop(wal);
    assert_eq!(reader.term_at(GroupId(1), Index(1)), Ok(Term(1)));
    ring.submit_and_wait(2).unwrap();
}

#[test]
fn a_full_queue_only_delays() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(1).unwrap());
    let (mut wal, _) = Wal::open(config(&dir)).unwrap();
    let mark = append(&mut wal, 1, 100);
    assert_eq!(submit(&mut wal, &mut ring), 1);
    assert_eq!(submit(&mut wal, &mut ring), 0);
    while wal.durable() < mark {
        reap(&mut wal, &mut ring, |result| result);
        submit(&mut wal, &mut ring);
    }
}

#[test]
fn an_idle_log_writes_one_beacon_and_then_nothing() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(8).unwrap());
    let (mut wal, _) = Wal::open(config(&dir)).unwrap();
    assert_eq!((submit(&mut wal, &mut ring), wal.next_deadline()), (0, None));
    append(&mut wal, 1, 100);
    let start = Instant::now();
    let sq = |wal: &mut Wal, ring: &mut IoUring, at| wal.submit(at, &mut ring.submission());
    assert_eq!(sq(&mut wal, &mut ring, start), 2);
    reap(&mut wal, &mut ring, |result| result);
    reap(&mut wal, &mut ring, |result| result);
    record_newest(&mut wal, &mut ring);
    assert_eq!(wal.next_deadline(), Some(start + BEACON_AFTER));
    assert_eq!(sq(&mut wal, &mut ring, start + BEACON_AFTER / 2), 0);
    assert_eq!(sq(&mut wal, &mut ring, start + BEACON_AFTER), 1);
    reap(&mut wal, &mut ring, |result| result);
    assert_eq!(sq(&mut wal, &mut ring, start + BEACON_AFTER * 9), 0);
    assert_eq!((wal.next_deadline(), wal.has_work()), (None, false));
}

#[test]
fn pending_work_always_has_a_completion_or_a_deadline() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(128).unwrap());
    let config = WalConfig { batch_bytes_max: 16 << 10, depth: 3, ..config(&dir) };
    let (mut wal, _) = Wal::open(config).unwrap();
    let (mut random, mut index, mut last) = (7_u64, 0, Mark(0));
    // Submit only when a caller must: after appends, completions and deadlines.
    while index < 3000 || wal.durable() < last || wal.has_work() || wal.next_deadline().is_some() {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        for _ in 0..(random >> 60).min(3000 - index) {
            index += 1;
            last = append(&mut wal, index, (random >> 40) as usize % 5000);
        }
        submit(&mut wal, &mut ring);
        let waits = wal.in_flight() > 0 || wal.next_deadline().is_some();
        assert!(!wal.has_work() || waits, "nothing will wake this log up");
        if wal.in_flight() > 0 {
            reap(&mut wal, &mut ring, |result| result);
        } else if let Some(at) = wal.next_deadline() {
            std::thread::sleep(at.saturating_duration_since(Instant::now()));
        }
        if index == 3000 && wal.durable() == last {
            wal.close();
        }
    }
    assert!(wal.is_closed() && wal.stats().segments > 10);
}

/// Returns a worker that fails with the errno in `error` while that is nonzero.
fn failing(dir: &TempDir, error: &Arc<AtomicU32>) -> Worker {
    let (error, mut real) =
        (Arc::clone(error), worker(dir.path().to_owned(), 64 << 10, Access::Direct));
    Box::new(move |job, stop| match error.load(Ordering::Relaxed) {
        0 => real(job, stop),
        error => Err(io::Error::from_raw_os_error(error as i32)),
    })
}

#[test]
fn a_full_disk_refuses_after_a_while_and_resumes() {
    for (number, full) in [(libc::ENOSPC, true), (libc::EIO, false)] {
        let (dir, mut ring) = (temp_dir(), IoUring::new(8).unwrap());
        let error = Arc::new(AtomicU32::new(if full { number as u32 } else { 0 }));
        let (mut wal, _) =
            Wal::open_with(config(&dir), Access::Direct, failing(&dir, &error)).unwrap();
        error.store(number as u32, Ordering::Relaxed);
        let (mut index, mut last) = (0, Mark(0));
        let refused = loop {
            submit(&mut wal, &mut ring);
            while wal.in_flight() > 0 {
                reap(&mut wal, &mut ring, |result| result);
            }
            index += 1;
            match wal.append(GroupId(1), None, &[entry(index, 40_000)]) {
                Ok(mark) => last = mark,
                Err(refused) => break refused,
            }
            assert!(index < 2000, "appends must end");
            if index > 100 && wal.no_spare.is_none() {
                std::thread::sleep(Duration::from_millis(1));
            }
        };
        assert_eq!(matches!(refused, AppendError::StorageFull { .. }), full, "{refused}");
        assert!(wal.poisoned().is_none() && wal.pending_bytes() < STARVED_BYTES_MAX);
        error.store(0, Ordering::Relaxed);
        while wal.durable() < last {
            turn(&mut wal, &mut ring);
        }
        while wal.no_spare.is_some() {
            submit(&mut wal, &mut ring);
            std::thread::sleep(Duration::from_millis(1));
        }
        append(&mut wal, index, 100);
    }
}

#[test]
fn memory_is_bounded_while_segment_creation_is_slow() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(8).unwrap());
    let go = Arc::new(AtomicU32::new(1));
    let (gate, mut real) =
        (Arc::clone(&go), worker(dir.path().to_owned(), 64 << 10, Access::Direct));
    let slow = move |job, signals: &Signals| {
        while gate.load(Ordering::Relaxed) == 0 && !signals.is_stopped() {
            std::thread::sleep(Duration::from_millis(1));
        }
        real(job, signals)
    };
    let (mut wal, _) = Wal::open_with(config(&dir), Access::Direct, Box::new(slow)).unwrap();
    go.store(0, Ordering::Relaxed);
    let mut last = Mark(0);
    let refused = (1..).find_map(|index| {
        submit(&mut wal, &mut ring);
        while wal.in_flight() > 0 {
            reap(&mut wal, &mut ring, |result| result);
        }
        let appended = wal.append(GroupId(1), None, &[entry(index, 40_000)]);
        appended.map(|mark| last = mark).err()
    });
    let expected = Some(libc::EAGAIN);
    assert!(matches!(refused, Some(AppendError::NoSegment { os_error, .. })
        if Some(os_error) == expected));
    assert!(wal.pending_bytes() < STARVED_BYTES_MAX + (1 << 20));
    go.store(1, Ordering::Relaxed);
    while wal.durable() < last {
        turn(&mut wal, &mut ring);
    }
}

#[test]
fn segment_creation_is_urgent_only_when_a_spare_is_needed_soon() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(8).unwrap());
    let (urgent, urgencies) = std::sync::mpsc::channel();
    let mut real = worker(dir.path().to_owned(), 64 << 10, Access::Direct);
    let mut opened = false;
    let slow = move |job, signals: &Signals| {
        urgent.send(signals.is_urgent()).unwrap();
        while opened && !signals.is_urgent() && !signals.is_stopped() {
            std::thread::sleep(Duration::from_millis(1));
        }
        opened = true;
        real(job, signals)
    };
    let (mut wal, _) = Wal::open_with(config(&dir), Access::Direct, Box::new(slow)).unwrap();
    assert_eq!(urgencies.recv(), Ok(true), "the opening waits");
    // With the second entry the segment is more than half full.
    for (index, len) in [(1, 100), (2, 40_000)] {
        let mark = append(&mut wal, index, len);
        while wal.durable() < mark {
            turn(&mut wal, &mut ring);
        }
        assert_eq!(wal.stats().spares, 0, "{index}");
        submit(&mut wal, &mut ring);
    }
    assert_eq!(urgencies.recv(), Ok(false));
    while wal.stats().spares < 2 {
        submit(&mut wal, &mut ring);
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_full_disk_is_reported_once_and_the_thread_sleeps() {
    let dir = temp_dir();
    let error = Arc::new(AtomicU32::new(libc::ENOSPC as u32));
    let mut spares =
        Spares::start(failing(&dir, &error), Vec::new(), VecDeque::new(), SegmentId(1)).unwrap();
    spares.request(Instant::now());
    assert!(spares.wait().unwrap().is_err());
    std::thread::sleep(Duration::from_millis(350));
    assert!(spares.poll().is_none(), "the same reason again");
    error.store(0, Ordering::Relaxed);
    assert!(spares.wait().unwrap().is_ok());
    // Dropping joins the thread, which must stop retrying.
    error.store(libc::ENOSPC as u32, Ordering::Relaxed);
    spares.request(Instant::now());
    assert!(spares.wait().unwrap().is_err());
    let dropping = std::thread::spawn(move || drop(spares));
    test_support::wait::wait_for("the thread stops", || dropping.is_finished());
}

#[test]
fn unused_files_are_adopted_and_others_removed() {
    let dir = temp_dir();
    let jobs = Arc::new(Mutex::new(Vec::new()));
    drop(Wal::open(config(&dir)).unwrap());
    std::fs::write(dir.path().join(SegmentId(5).to_string()), b"half").unwrap();
    let (seen, mut real) =
        (Arc::clone(&jobs), worker(dir.path().to_owned(), 64 << 10, Access::Direct));
    let spy = move |job, stop: &_| {
        seen.lock().unwrap().push(job);
        real(job, stop)
    };
    drop(Wal::open_with(config(&dir), Access::Direct, Box::new(spy)).unwrap());
    let expected = [Job::Remove(SegmentId(5)), Job::Adopt(SegmentId(1))];
    assert_eq!(*jobs.lock().unwrap(), expected);
}

/// Appends and purges all but the newest entry until three more segments are freed.
fn churn(wal: &mut Wal, ring: &mut IoUring, from: u64) -> u64 {
    let (mut index, freed) = (from, wal.stats().freed + 3);
    while wal.stats().freed < freed {
        append(wal, index, 40_000);
        let mark = wal.purge(GroupId(1), Index(index - 1)).unwrap();
        index += 1;
        while wal.durable() < mark || wal.shared.log.borrow().is_checkpointing() {
            turn(wal, ring);
        }
    }
    index
}

#[test]
fn freed_files_serve_again_unless_another_process_wrote_them() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(8).unwrap());
    let jobs = Arc::new(Mutex::new(Vec::new()));
    let open = || {
        let (seen, mut real) =
            (Arc::clone(&jobs), worker(dir.path().to_owned(), 64 << 10, Access::Direct));
        let spy = move |job, stop: &_| {
            seen.lock().unwrap().push(job);
            real(job, stop)
        };
        Wal::open_with(config(&dir), Access::Direct, Box::new(spy)).unwrap().0
    };
    let recycled = |jobs: &[Job]| {
        let old = |job: &Job| match job {
            Job::Recycle { old, new } => Some((*old, *new)),
            _ => None,
        };
        jobs.iter().filter_map(old).collect::<Vec<_>>()
    };
    let mut wal = open();
    let next = churn(&mut wal, &mut ring, 1);
    let next = churn(&mut wal, &mut ring, next);
    drop(wal);
    let first = std::mem::take(&mut *jobs.lock().unwrap());
    assert!(!recycled(&first).is_empty(), "{first:?}");
    assert!(recycled(&first).iter().all(|(old, new)| old < new));
    let mut wal = open();
    let boundary = wal.shared.log.borrow().writer().tail().segment;
    let end = churn(&mut wal, &mut ring, next);
    submit(&mut wal, &mut ring);
    test_support::wait::wait_for("the boundary segment is removed", || {
        let jobs = jobs.lock().unwrap();
        jobs.contains(&Job::Remove(boundary)).then_some(()).ok_or_else(|| jobs.clone())
    });
    drop(wal);
    let second = std::mem::take(&mut *jobs.lock().unwrap());
    assert!(recycled(&second).iter().all(|(old, _)| *old > boundary), "{second:?}");
    assert_eq!(open().reader().last_index(GroupId(1)), Index(end - 1));
}

/// A segment is freed in steps from its end, so a crash leaves its header followed by holes.
#[test]
fn a_partly_removed_freed_segment_is_harmless() {
    let (dir, mut ring) = (temp_dir(), IoUring::new(8).unwrap());
    let (mut wal, _) = Wal::open(config(&dir)).unwrap();
    append(&mut wal, 1, 40_000);
    let mark = append(&mut wal, 2, 40_000);
    while wal.durable() < mark {
        turn(&mut wal, &mut ring);
    }
    let path = dir.path().join(SegmentId(1).to_string());
    let mut half = std::fs::read(&path).unwrap();
    half[8192..].fill(0);
    let end = churn(&mut wal, &mut ring, 3);
    drop(wal);
    std::fs::write(&path, half).unwrap();
    let mut files = crate::inspect::Files::open(dir.path()).unwrap();
    let report = crate::inspect::verify(&mut files).unwrap();
    assert!(matches!(report.verdict, crate::inspect::Verdict::Sound), "{report:?}");
    drop(files);
    let (wal, _) = Wal::open(config(&dir)).unwrap();
    assert_eq!(wal.reader().last_index(GroupId(1)), Index(end - 1));
}

#[test]
fn a_file_that_cannot_be_recycled_is_replaced() {
    let dir = temp_dir();
    let (old, new) = (SegmentId(3), SegmentId(9));
    std::fs::write(dir.path().join(old.to_string()), vec![7; 5000]).unwrap();
    let mut real = worker(dir.path().to_owned(), 64 << 10, Access::Direct);
    let spare = real(Job::Recycle { old, new }, &Signals::new(false, true)).unwrap().unwrap();
    assert!(!spare.recycled && spare.id == new && spare.file.metadata().unwrap().len() == 64 << 10);
    assert!(!dir.path().join(old.to_string()).exists());
    let spare = real(Job::Recycle { old: new, new: SegmentId(10) }, &Signals::new(false, true));
    assert!(spare.unwrap().unwrap().recycled && !dir.path().join(new.to_string()).exists());
}

#[test]
fn the_probe_measures_something() {
    let dir = temp_dir();
    let median = crate::probe_fsync(dir.path()).unwrap();
    assert!(median > Duration::ZERO && median < Duration::from_secs(5), "{median:?}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

mod fixed;
mod flush;
mod reserve;
