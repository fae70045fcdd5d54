//! Runs the WAL tests on the blocking backend, along with tests specific to it.

#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

#[path = "integration/cold.rs"]
mod cold;
#[path = "integration/damage.rs"]
mod damage;
#[path = "integration/inspect.rs"]
mod inspect;
#[path = "integration/kill.rs"]
mod kill;
#[path = "integration/large.rs"]
mod large;
#[path = "integration/log.rs"]
mod log;
#[path = "integration/recycle.rs"]
mod recycle;
#[path = "integration/space.rs"]
mod space;

mod common;

use std::time::Instant;

use raft_core::GroupId;
use test_support::seccomp::deny_on_this_thread;
use wal::inspect::{Files, Verdict, verify};
use wal::{WalConfig, blocking, uring};

use common::{Driver, check, config, entry, fill, temp_dir, write_and_read};

fn open_uring(config: WalConfig) -> Driver {
    Driver::Ring(uring::Driver::open(config).unwrap().0)
}

fn open_blocking(config: WalConfig) -> Driver {
    Driver::Blocking(blocking::Driver::open(config).unwrap().0)
}

#[test]
fn this_binary_uses_the_blocking_backend() {
    let dir = temp_dir();
    let (log, _) = Driver::open(config(dir.path())).unwrap();
    assert!(matches!(log, Driver::Blocking(_)));
}

#[test]
fn a_wal_written_by_one_backend_opens_with_the_other() {
    for is_unclean in [false, true] {
        let dir = temp_dir();
        let mut next = 1;
        for open in
            [open_uring, open_blocking, open_blocking, open_uring, open_uring, open_blocking]
        {
            let mut log = open(config(dir.path()));
            check(&log.wal().reader(), 1, &vec![1; next as usize - 1], 900);
            fill(&mut log, 1, 1, next..next + 90, 900);
            next += 90;
            if is_unclean {
                drop(log);
            } else {
                log.close().unwrap();
            }
        }
        let report = verify(&mut Files::open(dir.path()).unwrap()).unwrap();
        assert!(matches!(report.verdict, Verdict::Sound), "{report:?}");
    }
}

#[test]
fn a_kernel_without_io_uring_is_supported() {
    let dir = temp_dir();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            deny_on_this_thread(libc::SYS_io_uring_setup, libc::ENOSYS).unwrap();
            let refused = io_uring::IoUring::new(2).map(drop).unwrap_err();
            assert_eq!(refused.raw_os_error(), Some(libc::ENOSYS));
            write_and_read(dir.path());
        });
    });
}

#[test]
fn an_idle_wal_writes_a_beacon_at_its_deadline() {
    let dir = temp_dir();
    let (mut log, _) = blocking::Driver::open(config(dir.path())).unwrap();
    assert_eq!((log.turn(), log.wal().next_deadline()), (Ok(0), None));
    let mark = log.wal_mut().append(GroupId(1), None, &[entry(1, 1, 1, 10)]).unwrap();
    assert_eq!((log.turn(), log.wal().durable()), (Ok(2), mark));
    let due = log.wal().next_deadline().unwrap();
    // On a busy machine, the deadline may already have passed.
    let early = log.turn().unwrap();
    assert!(early == 0 || Instant::now() >= due, "the BEACON was written early");
    std::thread::sleep(due.saturating_duration_since(Instant::now()));
    assert_eq!(early + log.turn().unwrap(), 1);
    assert_eq!((log.turn(), log.wal().next_deadline()), (Ok(0), None));
    assert_eq!(log.wal().stats().writes, 2);
}
