//! Steady-state costs: no allocation per append, and no CPU time when idle.

use std::time::Duration;

use raft_core::{GroupId, Index, LogId, Term};
use test_support::allocations::{self, Counting};
use wal::WalConfig;

use crate::common::{Driver, config, entry, hard, temp_dir};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[test]
fn an_append_allocates_nothing_but_its_share_of_the_index() {
    const GROUPS: u64 = 50;
    if test_support::ran_in_own_process() {
        return;
    }
    let dir = temp_dir();
    // The cache allocates until it is full, so make it fill before counting starts.
    let (segment_bytes, tail_cache_bytes_max) = (8 << 20, 4 << 20);
    let settings = WalConfig { segment_bytes, tail_cache_bytes_max, ..config(dir.path()) };
    let (mut log, _) = Driver::open(settings).unwrap();
    let mut entries = [entry(1, 1, 1, 1000)];
    let mut run = |from: u64, to: u64| {
        for index in from..to {
            entries[0].id = LogId::new(Term(1), Index(index));
            let mut mark = None;
            for group in 1..=GROUPS {
                let state = Some(hard(1, 1, index));
                mark = Some(log.wal_mut().append(GroupId(group), state, &entries).unwrap());
            }
            log.run_until(mark.unwrap()).unwrap();
        }
    };
    run(1, 300);
    let before = (allocations::count(), allocations::allocated_bytes());
    run(300, 900);
    let appends = (600 * GROUPS) as f64;
    let calls = (allocations::count() - before.0) as f64 / appends;
    let bytes = (allocations::allocated_bytes() - before.1) as f64 / appends;
    println!("{calls:.4} allocations and {bytes:.1} bytes an append, over {appends} appends");
    assert!(calls < 0.02, "{calls} allocations an append");
    assert!(bytes < 24.0, "{bytes} bytes an append");
}

/// Returns the CPU time of this process so far.
fn cpu() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the value outlives the call, which fills it in.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[test]
fn an_idle_wal_uses_no_cpu_time() {
    if test_support::ran_in_own_process() {
        return;
    }
    let dir = temp_dir();
    let (mut log, _) = Driver::open(config(dir.path())).unwrap();
    log.append_durably(GroupId(1), None, &[entry(1, 1, 1, 10)]);
    log.run_until_idle().unwrap();
    assert_eq!((log.wal().has_work(), log.wal().next_deadline()), (false, None));
    std::thread::sleep(Duration::from_millis(100));
    let before = cpu();
    std::thread::sleep(Duration::from_millis(400));
    let used = cpu() - before;
    assert!(used < Duration::from_millis(8), "{used:?} of 400 ms");
}
