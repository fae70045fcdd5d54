//! Registered files and buffers, and failures to register them.

use super::*;
use crate::op::SyncMethod;

/// Appends and purges across many segments, and checks that the remaining entries are readable.
fn through_segments(log: &mut Driver, rounds: u64) {
    let entry_of = |index: u64| entry(index, 100 + (index as usize * 7919) % 30_000);
    for index in 1..=rounds {
        let mark = log.wal_mut().append(GroupId(1), None, &[entry_of(index)]).unwrap();
        if index % 3 == 0 {
            log.wal_mut().purge(GroupId(1), Index(index.saturating_sub(20))).unwrap();
        }
        log.run_until(mark).unwrap();
    }
    log.run_until_idle().unwrap();
    let check = |wal: &Wal| {
        let (reader, mut out) = (wal.reader(), Vec::new());
        let (first, end) = (reader.first_index(GroupId(1)), Index(rounds + 1));
        reader.entries(GroupId(1), first, end, usize::MAX, &mut out).unwrap();
        assert_eq!(out, (first.0..end.0).map(entry_of).collect::<Vec<_>>());
    };
    check(log.wal());
}

#[test]
fn registered_files_and_buffers_write_the_same_data() {
    for sync in [SyncMethod::Dsync, SyncMethod::Flush] {
        let dir = temp_dir();
        let settings = WalConfig {
            batch_bytes_max: 16 << 10,
            tail_cache_bytes_max: 64 << 10,
            ..config(&dir).synced_by(sync)
        };
        let (mut log, _) = Driver::open(settings.clone()).unwrap();
        let took = log.register(usize::MAX);
        assert_eq!(took, Registered { files: true, buffer_bytes: 64 << 10, os_error: None });
        through_segments(&mut log, 400);
        let stats = log.wal().stats();
        assert!(stats.segments > 20 && stats.freed > 10, "{stats:?}");
        // The active segment is registered.
        let tail = log.wal().shared.log.borrow().writer().tail().segment;
        assert!(log.wal().place_of(tail).is_some());
        log.close().unwrap();
        let (mut log, found) = Driver::open(settings).unwrap();
        assert_eq!((found.torn_tail, found.groups[&GroupId(1)].last.index), (None, Index(400)));
        assert!(log.register(16 << 10).buffer_bytes == 16 << 10, "one slab");
    }
}

#[test]
fn writes_continue_after_a_failed_file_table_update() {
    let dir = temp_dir();
    let (mut log, _) = Driver::open(config(&dir)).unwrap();
    assert!(log.register(usize::MAX).files);
    let mark = append(log.wal_mut(), 1, 100);
    log.run_until(mark).unwrap();
    log.run_until_idle().unwrap();
    // Begin to unregister the active segment, and fail that update.
    log.wal_mut().fixed.as_mut().unwrap().next(&[].into()).unwrap();
    let update = 9 << 56 | 1 << 54;
    log.wal_mut().complete(update, -libc::EBADF);
    assert!(log.wal().fixed.is_none());
    through_segments(&mut log, 1);
}

/// Runs `act` on a thread without `CAP_IPC_LOCK`. Returns `None` if that cannot be dropped.
fn without_ipc_lock<R: Send>(act: impl FnOnce() -> R + Send) -> Option<R> {
    const CAP_IPC_LOCK: u32 = 14;
    #[repr(C)]
    struct Header(u32, i32);
    std::thread::scope(|scope| {
        let limited = scope.spawn(|| {
            let (header, mut sets) = (Header(0x2008_0522, 0), [0_u32; 6]);
            // SAFETY: both pointers refer to valid values of the sizes that this ABI version
            // requires.
            let read = unsafe { libc::syscall(libc::SYS_capget, &header, sets.as_mut_ptr()) };
            sets[0] &= !(1 << CAP_IPC_LOCK);
            // SAFETY: as above.
            let set = unsafe { libc::syscall(libc::SYS_capset, &header, sets.as_ptr()) };
            (read == 0 && set == 0).then(act)
        });
        limited.join().unwrap()
    })
}

#[test]
fn writes_work_when_buffers_exceed_the_memlock_limit() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer refers to a valid `rlimit`.
    unsafe { libc::getrlimit(libc::RLIMIT_MEMLOCK, &mut limit) };
    let slab = (limit.rlim_cur.min(64 << 20) as usize / 2).next_multiple_of(4096);
    let ran = without_ipc_lock(|| {
        let dir = temp_dir();
        let settings = WalConfig {
            segment_bytes: 128 << 20,
            batch_bytes_max: slab,
            tail_cache_bytes_max: 4 * slab,
            ..config(&dir)
        };
        let (mut log, _) = Driver::open(settings).unwrap();
        let took = log.register(usize::MAX);
        if limit.rlim_cur <= 64 << 20 {
            assert_eq!(took.os_error, Some(libc::ENOMEM), "{took:?}");
            assert!(took.buffer_bytes < 4 * slab && took.files, "{took:?}");
        }
        println!("of {} bytes {took:?}", 4 * slab);
        through_segments(&mut log, 40);
    });
    assert!(ran.is_some(), "rights cannot be given up");
}
