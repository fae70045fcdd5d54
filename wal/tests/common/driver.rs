//! A WAL on either backend: blocking I/O in the test binary `blocking`, which repeats the WAL
//! tests, and io_uring in all others.

use std::time::{Duration, Instant};

use raft_core::{Entry, GroupId, HardState, Index};
use test_support::wait::TIMEOUT;
use wal::uring::{self, DriverError};
use wal::{Mark, Recovered, Wal, WalConfig, blocking};

/// The driver of the backend under test.
#[allow(clippy::large_enum_variant, reason = "a test has a handful")]
pub enum Driver {
    Ring(uring::Driver),
    Blocking(blocking::Driver),
}

impl Driver {
    pub fn open(config: WalConfig) -> Result<(Self, Recovered), DriverError> {
        if env!("CARGO_CRATE_NAME") == "blocking" {
            let (log, found) = blocking::Driver::open(config)?;
            Ok((Self::Blocking(log), found))
        } else {
            let (log, found) = uring::Driver::open(config)?;
            Ok((Self::Ring(log), found))
        }
    }

    pub fn wal(&self) -> &Wal {
        match self {
            Self::Ring(log) => log.wal(),
            Self::Blocking(log) => log.wal(),
        }
    }

    pub fn wal_mut(&mut self) -> &mut Wal {
        match self {
            Self::Ring(log) => log.wal_mut(),
            Self::Blocking(log) => log.wal_mut(),
        }
    }

    /// Runs one turn, waiting for `wait` if there is nothing to do.
    pub fn turn(&mut self, wait: Duration) -> Result<(), DriverError> {
        match self {
            Self::Ring(log) => log.turn(wait),
            Self::Blocking(log) => {
                if log.turn()? == 0 {
                    std::thread::sleep(wait);
                }
                Ok(())
            }
        }
    }

    pub fn run_until(&mut self, mark: Mark) -> Result<(), DriverError> {
        match self {
            Self::Ring(log) => log.run_until(mark),
            Self::Blocking(log) => Ok(log.run_until(mark)?),
        }
    }

    /// Runs turns until `done` returns true.
    #[track_caller]
    pub fn turn_until(&mut self, mut done: impl FnMut(&mut Self) -> bool) {
        let started = Instant::now();
        while !done(self) {
            assert!(started.elapsed() < TIMEOUT, "timed out: {:?}", self.wal().stats());
            self.turn(Duration::from_millis(1)).unwrap();
        }
    }

    pub fn append_durably(&mut self, group: GroupId, state: Option<HardState>, entries: &[Entry]) {
        let mark = self.wal_mut().append(group, state, entries).unwrap();
        self.run_until(mark).unwrap();
    }

    pub fn purge_durably(&mut self, group: GroupId, up_to: Index) {
        let mark = self.wal_mut().purge(group, up_to).unwrap();
        self.run_until(mark).unwrap();
    }

    pub fn run_until_idle(&mut self) -> Result<(), DriverError> {
        match self {
            Self::Ring(log) => log.run_until_idle(),
            Self::Blocking(log) => Ok(log.run_until_idle()?),
        }
    }

    pub fn close(self) -> Result<(), DriverError> {
        match self {
            Self::Ring(log) => log.close(),
            Self::Blocking(log) => Ok(log.close()?),
        }
    }
}
