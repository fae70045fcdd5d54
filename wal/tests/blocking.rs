//! Runs the WAL tests on the blocking backend, along with tests specific to it.

#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

#[path = "integration/cold.rs"]
mod cold;
#[path = "integration/damage.rs"]
mod damage;
#[path = "integration/full.rs"]
mod full;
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

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use raft_core::{GroupId, Index};
use tempfile::TempDir;
use wal::inspect::{Files, Verdict, verify};
use wal::{OpenError, WalConfig, blocking, uring};

use common::{Driver, check, config, entry, fill, hard, test_dir};

fn open_uring(config: WalConfig) -> Driver {
    Driver::Ring(uring::Driver::open(config).unwrap().0)
}

fn open_blocking(config: WalConfig) -> Driver {
    Driver::Blocking(blocking::Driver::open(config).unwrap().0)
}

#[test]
fn this_binary_uses_the_blocking_backend() {
    let dir = test_dir();
    let (log, _) = Driver::open(config(dir.path())).unwrap();
    assert!(matches!(log, Driver::Blocking(_)));
}

#[test]
fn a_wal_written_by_one_backend_opens_with_the_other() {
    for cut_short in [false, true] {
        let dir = test_dir();
        let mut next = 1;
        for open in
            [open_uring, open_blocking, open_blocking, open_uring, open_uring, open_blocking]
        {
            let mut log = open(config(dir.path()));
            check(&log.wal().reader(), 1, &vec![1; next as usize - 1], 900);
            fill(&mut log, 1, 1, next..next + 90, 900);
            next += 90;
            if cut_short {
                drop(log);
            } else {
                log.close().unwrap();
            }
        }
        let report = verify(&mut Files::open(dir.path()).unwrap()).unwrap();
        assert!(matches!(report.verdict, Verdict::Sound), "{report:?}");
    }
}

/// Writes a WAL, then reopens and reads it.
fn write_and_read(dir: &Path) {
    let mut log = open_blocking(config(dir));
    fill(&mut log, 1, 1, 1..301, 2000);
    let state = Some(hard(1, 2, 300));
    let mark = log.wal_mut().append(GroupId(2), state, &[entry(2, 1, 1, 0)]).unwrap();
    log.run_until(mark).unwrap();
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

#[test]
fn a_wal_on_tmpfs_is_written_and_read_back() {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    if !mounts.lines().any(|line| line.contains(" /dev/shm tmpfs ")) {
        test_support::skip("/dev/shm is not a tmpfs");
        return;
    }
    write_and_read(&TempDir::new_in("/dev/shm").unwrap().path().join("wal"));
}

/// A mounted file system without direct I/O, unmounted on drop.
struct Ramfs(PathBuf);

impl Ramfs {
    fn mounted(point: &Path) -> Option<Self> {
        let mut mount = Command::new("mount");
        let mount = mount.args(["-t", "ramfs", "none"]).arg(point).stderr(Stdio::null());
        let mounted = mount.status().is_ok_and(|status| status.success());
        mounted.then(|| Self(point.to_owned()))
    }
}

impl Drop for Ramfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

#[test]
fn a_file_system_without_direct_io_will_do() {
    let dir = test_dir();
    let Some(ramfs) = Ramfs::mounted(dir.path()) else {
        test_support::skip("cannot mount a file system");
        return;
    };
    let home = ramfs.0.join("wal");
    let Err(uring::DriverError::Open(refused)) = uring::Driver::open(config(&home)) else {
        panic!("the ring needs direct I/O")
    };
    assert!(matches!(refused, OpenError::NoDirectIo { .. }), "{refused}");
    write_and_read(&home);
}

/// Makes `io_uring_setup` fail with `ENOSYS` on this thread and those that it spawns.
fn refuse_rings() {
    const LOAD: u16 = 0x20;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    let step = |code, jf, k| libc::sock_filter { code, jt: 0, jf, k };
    let mut steps = [
        step(LOAD, 0, 0),
        step(JUMP_IF_EQUAL, 1, libc::SYS_io_uring_setup as u32),
        step(RETURN, 0, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32),
        step(RETURN, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let filter = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // SAFETY: the filter outlives the calls, which affect only this thread.
    unsafe {
        assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
        assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &filter), 0);
    }
}

#[test]
fn a_kernel_without_io_uring_is_supported() {
    let dir = test_dir();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            refuse_rings();
            let refused = io_uring::IoUring::new(2).map(drop).unwrap_err();
            assert_eq!(refused.raw_os_error(), Some(libc::ENOSYS));
            write_and_read(dir.path());
        });
    });
}

#[test]
fn an_idle_wal_writes_a_beacon_at_its_deadline() {
    let dir = test_dir();
    let (mut log, _) = blocking::Driver::open(config(dir.path())).unwrap();
    assert_eq!((log.turn(), log.wal().next_deadline()), (Ok(0), None));
    let mark = log.wal_mut().append(GroupId(1), None, &[entry(1, 1, 1, 10)]).unwrap();
    assert_eq!((log.turn(), log.wal().durable()), (Ok(2), mark));
    let due = log.wal().next_deadline().unwrap();
    // On a busy machine, the deadline may already have passed.
    let early = log.turn().unwrap();
    assert!(early == 0 || Instant::now() >= due, "not yet");
    std::thread::sleep(due.saturating_duration_since(Instant::now()));
    assert_eq!(early + log.turn().unwrap(), 1);
    assert_eq!((log.turn(), log.wal().next_deadline()), (Ok(0), None));
    assert_eq!(log.wal().stats().writes, 2);
}
