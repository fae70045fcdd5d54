//! Writes the Raft log to the WAL, through a dedicated io_uring polled by the node's runtime, or
//! through buffered files where io_uring or direct I/O is unavailable.
//!
//! A full disk is not fatal: batches queue in order until the WAL accepts them. Their receipts are
//! held back too, so no message that depends on them is sent.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use raft_core::{Entry, GroupId, HardState, Index, LogId, Receipt};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use wal::uring::DriverError;
use wal::{AppendError, Mark, OpenError, Recovered, Wal, WalConfig, WalError, blocking, uring};

use super::replica_io::Batch;

/// Maximum bytes per WAL append, further capped at half a segment so that it fits in any. Larger
/// batches are split, which is safe because any prefix is a valid log.
const APPEND_BYTES_MAX: usize = 1 << 20;
/// Upper bound on per-entry overhead, in bytes.
const ENTRY_OVERHEAD: usize = 64;
/// Retry interval while the WAL is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

enum Disk {
    Ring { driver: Box<uring::Driver>, alarm: AsyncFd<OwnedFd> },
    Files(Box<blocking::Driver>),
}

/// One WAL append. The last one of a batch carries the receipt.
struct Append {
    restart: Option<LogId>,
    hard_state: Option<HardState>,
    entries: Vec<Entry>,
    receipt: Option<Receipt>,
}

pub(crate) struct Log {
    disk: Disk,
    group: GroupId,
    append_bytes_max: usize,
    /// Appends that the WAL has not yet accepted.
    waiting: VecDeque<Append>,
    /// When to retry them.
    retry_at: Option<Instant>,
    /// The last append was rejected for lack of disk space.
    is_full: bool,
    /// Whether a write that the WAL has accepted waits for space.
    awaits_space: bool,
    /// Receipts of accepted batches, with the WAL position at which each is durable.
    in_flight: VecDeque<(Mark, Receipt)>,
    /// The WAL position after the last accepted append.
    appended: Mark,
}

impl Log {
    /// Opens the WAL. Blocks; call it in the runtime that will poll it.
    pub(crate) fn open(
        config: WalConfig,
        group: GroupId,
    ) -> Result<(Self, Recovered), DriverError> {
        let append_bytes_max = APPEND_BYTES_MAX.min(config.segment_bytes as usize / 2);
        let data = config.dir.parent().unwrap_or(&config.dir);
        for hazard in wal::hazards(data) {
            tracing::warn!(dir = %data.display(), "{hazard}");
        }
        let support = uring::check_support().map_err(DriverError::Ring);
        let (disk, recovered) = match support.and_then(|()| uring::Driver::open(config.clone())) {
            Ok((driver, recovered)) => {
                let alarm = driver.alarm()?;
                // SAFETY: the descriptor is open, and owned by what is registered.
                let alarm = unsafe { AsyncFd::register_with_interest(alarm, Interest::READABLE) };
                let alarm = alarm.map_err(io::Error::from)?;
                (Disk::Ring { driver: Box::new(driver), alarm }, recovered)
            }
            Err(e @ (DriverError::Open(OpenError::NoDirectIo { .. }) | DriverError::Ring(_))) => {
                let cause = match e {
                    DriverError::Ring(e) => {
                        format!("io_uring is not available ({e}); {}", uring::REQUIREMENTS)
                    }
                    e => e.to_string(),
                };
                tracing::warn!("the WAL uses slow blocking writes: {cause}");
                let (files, recovered) = blocking::Driver::open(config)?;
                (Disk::Files(Box::new(files)), recovered)
            }
            Err(error) => return Err(error),
        };
        let (waiting, in_flight) = (VecDeque::new(), VecDeque::new());
        let log = Self {
            disk,
            group,
            append_bytes_max,
            waiting,
            retry_at: None,
            is_full: false,
            awaits_space: false,
            in_flight,
            appended: Mark(0),
        };
        Ok((log, recovered))
    }

    pub(crate) fn wal(&mut self) -> &mut Wal {
        match &mut self.disk {
            Disk::Ring { driver, .. } => driver.wal_mut(),
            Disk::Files(driver) => driver.wal_mut(),
        }
    }

    /// Queues a batch for writing.
    pub(crate) fn persist(&mut self, batch: Batch) {
        let Batch { snapshot, mut hard_state, entries, receipt } = batch;
        let mut restart = snapshot.map(|snapshot| snapshot.last);
        let (mut append, mut bytes) = (Vec::with_capacity(entries.len()), 0);
        for entry in entries {
            let weight = entry.data.len() + ENTRY_OVERHEAD;
            if bytes > 0 && bytes + weight > self.append_bytes_max {
                let entries = std::mem::take(&mut append);
                let (restart, hard_state) = (restart.take(), hard_state.take());
                self.waiting.push_back(Append { restart, hard_state, entries, receipt: None });
                bytes = 0;
            }
            bytes += weight;
            append.push(entry);
        }
        self.waiting.push_back(Append {
            restart,
            hard_state,
            entries: append,
            receipt: Some(receipt),
        });
    }

    /// Submits queued writes and returns the newest receipt that became durable. Blocks on the disk
    /// when using buffered files.
    ///
    /// # Errors
    /// The WAL has failed permanently.
    pub(crate) fn poll(&mut self) -> Result<Option<Receipt>, DriverError> {
        self.submit()?;
        match &mut self.disk {
            Disk::Ring { driver, .. } => driver.turn(Duration::ZERO)?,
            Disk::Files(driver) => drop(driver.turn()?),
        }
        let was_full = self.is_full();
        self.awaits_space = self.wal().awaits_space();
        if self.is_full() && !was_full {
            tracing::warn!("WAL has no space; writes wait until it does");
        }
        let (durable, mut newest) = (self.wal().durable(), None);
        while self.in_flight.front().is_some_and(|(mark, _)| *mark <= durable) {
            newest = self.in_flight.pop_front().map(|(_, receipt)| receipt);
        }
        Ok(newest)
    }

    /// Submits queued appends until the WAL is full.
    fn submit(&mut self) -> Result<(), DriverError> {
        let now = Instant::now();
        if self.retry_at.is_some_and(|at| now < at) {
            return Ok(());
        }
        self.retry_at = None;
        let was_full = std::mem::take(&mut self.is_full);
        while let Some(append) = self.waiting.front() {
            let (group, hard, entries) = (self.group, append.hard_state, &append.entries);
            let wal = match &mut self.disk {
                Disk::Ring { driver, .. } => driver.wal_mut(),
                Disk::Files(driver) => driver.wal_mut(),
            };
            let taken = match append.restart {
                Some(last) => wal.restart(group, last, hard, entries),
                None => wal.append(group, hard, entries),
            };
            match taken {
                Ok(mark) => {
                    self.appended = mark;
                    let receipt = self.waiting.pop_front().and_then(|append| append.receipt);
                    self.in_flight.extend(receipt.map(|receipt| (mark, receipt)));
                }
                Err(AppendError::Poisoned(error)) => return Err(error.into()),
                Err(error @ (AppendError::StorageFull { .. } | AppendError::NoSegment { .. })) => {
                    self.is_full = !is_segment_in_preparation(&error);
                    if self.is_full && !was_full {
                        tracing::warn!(%error, "WAL has no space; writes wait until it does");
                    }
                    self.retry_at = Some(now + RETRY_INTERVAL);
                    break;
                }
                Err(error) => {
                    tracing::error!(%error, "WAL rejected an append");
                    return Err(WalError::Ring.into());
                }
            }
        }
        Ok(())
    }

    pub(crate) const fn appended(&self) -> Mark {
        self.appended
    }

    /// Writes the durable hard state again, so that the disk can be timed.
    pub(crate) fn probe(&mut self, hard_state: HardState) {
        if self.waiting.is_empty() && self.in_flight.is_empty() {
            let (hard_state, entries) = (Some(hard_state), Vec::new());
            self.waiting.push_back(Append { restart: None, hard_state, entries, receipt: None });
        }
    }

    /// Returns whether writes are waiting for disk space.
    pub(crate) const fn is_full(&self) -> bool {
        self.is_full || self.awaits_space
    }

    /// Starts loading entries into memory.
    pub(crate) fn fetch(&mut self, from: Index, to: Index) {
        let group = self.group;
        self.wal().fetch(group, from, to, u64::MAX);
    }

    /// Returns whether the last fetch has completed.
    pub(crate) fn take_fetched(&mut self) -> bool {
        self.wal().take_fetched().is_some()
    }

    /// Purges entries up to and including `through`.
    pub(crate) fn purge(&mut self, through: Index) {
        let group = self.group;
        // A failed WAL reports its error at the next poll.
        let _ = self.wal().purge(group, through);
    }

    /// Returns when to poll next if no I/O completes.
    pub(crate) fn next_deadline(&mut self) -> Option<Instant> {
        self.retry_at.into_iter().chain(self.wal().next_deadline()).min()
    }

    /// Waits for an I/O completion.
    pub(crate) async fn ready(&self) -> io::Result<()> {
        match &self.disk {
            Disk::Ring { alarm, .. } => {
                // Every write to the descriptor triggers readiness, so it need not be read.
                alarm.readable().await?.clear_ready();
                Ok(())
            }
            Disk::Files(_) => std::future::pending().await,
        }
    }

    /// Completes accepted writes and closes the WAL.
    pub(crate) fn close(self) -> Result<(), DriverError> {
        match self.disk {
            Disk::Ring { driver, .. } => driver.close(),
            Disk::Files(driver) => Ok(driver.close()?),
        }
    }
}

/// Returns whether an append only waits for a segment that is being created.
fn is_segment_in_preparation(error: &AppendError) -> bool {
    let AppendError::NoSegment { os_error, .. } = error else { return false };
    io::Error::from_raw_os_error(*os_error).kind() == io::ErrorKind::WouldBlock
}
