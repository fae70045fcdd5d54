//! A WAL with its own ring, for tests, tools and benchmarks.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use io_uring::IoUring;
use io_uring::types::{SubmitArgs, Timespec};
use rustix::event::{EventfdFlags, eventfd};

use super::Wal;
use crate::config::{Recovered, WalConfig};
use crate::error::{OpenError, WalError};
use crate::op::Mark;

/// The longest wait per turn if the WAL has no deadline.
const IDLE: Duration = Duration::from_millis(100);

/// With this many pending bytes, at least one batch of the default size is full.
const FULL_BYTES: usize = 1 << 20;

/// A WAL with its own io_uring and a blocking interface.
pub struct Driver {
    /// Dropped only after all completions have been reaped.
    wal: Wal,
    ring: IoUring,
}

/// A [`Driver`] operation failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DriverError {
    /// The WAL has stopped.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The ring failed. State unknown.
    #[error("io_uring failed: {0}; restart the process")]
    Ring(#[from] io::Error),
    /// The WAL could not be opened. State unchanged.
    #[error(transparent)]
    Open(#[from] OpenError),
}

impl Driver {
    /// Opens a WAL and creates a ring for it.
    ///
    /// # Errors
    /// [`DriverError::Open`] and [`DriverError::Ring`].
    pub fn open(config: WalConfig) -> Result<(Self, Recovered), DriverError> {
        let (wal, recovered) = Wal::open(config)?;
        Ok((Self::over(wal)?, recovered))
    }

    /// Creates a ring for an open WAL.
    pub(crate) fn over(wal: Wal) -> io::Result<Self> {
        let ring = IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(128)?;
        Ok(Self { wal, ring })
    }

    /// Registers the WAL's files and buffers with the ring; see [`Wal::register`].
    #[cfg(test)]
    pub(crate) fn register(&mut self, bytes_max: usize) -> super::Registered {
        self.wal.register(&self.ring.submitter(), bytes_max)
    }

    /// Returns an eventfd that is signalled on completions. An async runtime can wait on it and
    /// then call [`Driver::turn`] with a zero timeout. Spurious wakeups are possible.
    ///
    /// # Errors
    /// The OS error from creating or registering the eventfd, typically too many open files.
    pub fn alarm(&self) -> io::Result<OwnedFd> {
        let alarm = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        self.ring.submitter().register_eventfd(alarm.as_raw_fd())?;
        Ok(alarm)
    }

    /// Returns the WAL.
    #[must_use]
    pub const fn wal(&self) -> &Wal {
        &self.wal
    }

    /// Returns the WAL for appending.
    #[must_use]
    pub const fn wal_mut(&mut self) -> &mut Wal {
        &mut self.wal
    }

    /// Submits pending operations and processes completions, waiting at most `wait` or until the
    /// WAL's next deadline.
    ///
    /// # Errors
    /// [`DriverError::Wal`] if the WAL has stopped, [`DriverError::Ring`] if io_uring fails.
    pub fn turn(&mut self, wait: Duration) -> Result<(), DriverError> {
        self.wal.submit(Instant::now(), &mut self.ring.submission());
        // The next deadline, such as that for a spare segment, is known only after the submit.
        self.enter(self.wait().map_or(wait, |due| due.min(wait)))?;
        // Submit a full batch now instead of after the next append. A segment switch does not wait
        // for another turn either.
        if self.wal.pending_bytes() >= FULL_BYTES || self.wal.is_newest_due() {
            self.wal.submit(Instant::now(), &mut self.ring.submission());
            self.ring.submit()?;
        }
        self.wal.poisoned().map_or(Ok(()), |error| Err(DriverError::Wal(*error)))
    }

    fn enter(&mut self, wait: Duration) -> io::Result<()> {
        let timeout = Timespec::from(wait);
        let args = SubmitArgs::new().timespec(&timeout);
        match self.ring.submitter().submit_with_args(1, &args) {
            Err(error)
                if !matches!(
                    error.raw_os_error(),
                    Some(libc::ETIME | libc::EINTR | libc::EBUSY)
                ) =>
            {
                return Err(error);
            }
            _ => {}
        }
        for done in self.ring.completion() {
            self.wal.complete(done.user_data(), done.result());
        }
        Ok(())
    }

    /// Runs until everything up to `mark` is durable.
    ///
    /// # Errors
    /// As [`Driver::turn`].
    pub fn run_until(&mut self, mark: Mark) -> Result<(), DriverError> {
        while self.wal.durable() < mark {
            self.turn(IDLE)?;
        }
        Ok(())
    }

    /// Blocks until all appends are durable and confirmed by a BEACON batch.
    ///
    /// # Errors
    /// See [`Driver::turn`].
    pub fn run_until_idle(&mut self) -> Result<(), DriverError> {
        while !self.wal.is_idle() {
            self.turn(IDLE)?;
        }
        Ok(())
    }

    /// Makes pending appends and the CLOSE batch durable, then closes the WAL.
    ///
    /// # Errors
    /// See [`Driver::turn`].
    pub fn close(mut self) -> Result<(), DriverError> {
        self.wal.close();
        while !self.wal.is_closed() {
            self.turn(IDLE)?;
        }
        Ok(())
    }

    fn wait(&self) -> Option<Duration> {
        let due = self.wal.next_deadline();
        due.map(|at| at.saturating_duration_since(Instant::now()))
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        while self.wal.in_flight() > 0 {
            if self.enter(IDLE).is_err() {
                // `Wal` leaks the buffers that the kernel may still read.
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Entry, EntryKind, GroupId, Index, LogId, Term};

    use super::*;
    use crate::disk::Access;
    use crate::spare::worker;

    #[test]
    fn the_eventfd_signals_completions() {
        let dir = test_support::temp_dir();
        let (mut log, _) = Driver::open(WalConfig::new(dir.path())).unwrap();
        let alarm = log.alarm().unwrap();
        for index in 1..=3 {
            let id = LogId::new(Term(1), Index(index));
            let entry = Entry { id, kind: EntryKind::Normal, data: "x".into() };
            let mark = log.wal_mut().append(GroupId(1), None, &[entry]).unwrap();
            log.turn(Duration::ZERO).unwrap();
            while log.wal().durable() < mark {
                let mut wait =
                    libc::pollfd { fd: alarm.as_raw_fd(), events: libc::POLLIN, revents: 0 };
                // SAFETY: the pointer refers to one valid `pollfd`, matching the count.
                let woken = unsafe { libc::poll(&mut wait, 1, 30_000) };
                assert_eq!(woken, 1, "nobody was woken");
                let mut count = 0_u64;
                // SAFETY: the pointer refers to the eight bytes that are read.
                unsafe { libc::read(alarm.as_raw_fd(), (&raw mut count).cast(), 8) };
                log.turn(Duration::ZERO).unwrap();
            }
        }
    }

    #[test]
    fn a_turn_wakes_to_poll_for_a_spare_segment() {
        let dir = test_support::temp_dir();
        let config = WalConfig { segment_bytes: 64 << 10, ..WalConfig::new(dir.path()) };
        let mut real = worker(dir.path().to_owned(), 64 << 10, Access::Direct);
        let slow = Box::new(move |job, signals: &crate::spare::Signals| {
            std::thread::sleep(Duration::from_millis(30));
            real(job, signals)
        });
        let (wal, _) = Wal::open_with(config, Access::Direct, slow).unwrap();
        let mut log = Driver { wal, ring: IoUring::new(8).unwrap() };
        let (started, long) = (Instant::now(), Duration::from_secs(60));
        for index in 1..=12 {
            let id = LogId::new(Term(1), Index(index));
            let entry = Entry { id, kind: EntryKind::Normal, data: vec![7; 20_000].into() };
            let mark = log.wal_mut().append(GroupId(1), None, &[entry]).unwrap();
            while log.wal().durable() < mark {
                log.turn(long).unwrap();
            }
        }
        assert!(log.wal().stats().spare_misses > 0, "nothing was waited for");
        assert!(started.elapsed() < long, "a turn slept through");
    }
}
