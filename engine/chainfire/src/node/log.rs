//! The group's log on its way to the disk: on a ring of its own, which the runtime of the node
//! watches, or through plain files where there is no direct I/O.
//!
//! A full disk is no failure: batches wait here, in order, until the log takes them again. Their
//! receipts wait with them, so nothing that depends on them leaves.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use raft_core::{Entry, GroupId, HardState, Index, LogId, Receipt};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use wal::uring::DriverError;
use wal::{AppendError, Mark, OpenError, Recovered, Wal, WalConfig, WalError, blocking, uring};

use super::replica::Batch;

/// One unit of the log at most, in bytes, or half a segment: it must fit into the room of any. A
/// longer run of entries becomes several: a prefix of it is as good a log as any.
const APPEND_BYTES_MAX: usize = 1 << 20;
/// What an entry takes beside its payload, in bytes, rounded up.
const ENTRY_OVERHEAD: usize = 64;
/// Time between tries while the log takes nothing.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

enum Disk {
    Ring { driver: Box<uring::Driver>, alarm: AsyncFd<OwnedFd> },
    Files(Box<blocking::Driver>),
}

/// A part of a batch; the last one carries its receipt.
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
    /// Not yet taken by the log.
    waiting: VecDeque<Append>,
    /// When to offer them again.
    retry_at: Option<Instant>,
    /// Taken, and durable at this mark.
    in_flight: VecDeque<(Mark, Receipt)>,
}

impl Log {
    /// Opens it; to be called within the runtime that will watch it. Blocks.
    pub(crate) fn open(
        config: WalConfig,
        group: GroupId,
    ) -> Result<(Self, Recovered), DriverError> {
        let append_bytes_max = APPEND_BYTES_MAX.min(config.segment_bytes as usize / 2);
        let (disk, recovered) = match uring::Driver::open(config.clone()) {
            Ok((driver, recovered)) => {
                let alarm = driver.alarm()?;
                // SAFETY: the descriptor is open, and owned by what is registered.
                let alarm = unsafe { AsyncFd::register_with_interest(alarm, Interest::READABLE) };
                let alarm = alarm.map_err(io::Error::from)?;
                (Disk::Ring { driver: Box::new(driver), alarm }, recovered)
            }
            Err(DriverError::Open(OpenError::NoDirectIo { .. }) | DriverError::Ring(_)) => {
                tracing::warn!(
                    dir = %config.dir.display(),
                    "the log is written through the page cache, and the node waits for every \
                     flush: that is slow; better is a folder on ext4 or xfs, and Linux 6.1 or later"
                );
                let (files, recovered) = blocking::Driver::open(config)?;
                (Disk::Files(Box::new(files)), recovered)
            }
            Err(error) => return Err(error),
        };
        let (waiting, in_flight) = (VecDeque::new(), VecDeque::new());
        let log = Self { disk, group, append_bytes_max, waiting, retry_at: None, in_flight };
        Ok((log, recovered))
    }

    pub(crate) fn wal(&mut self) -> &mut Wal {
        match &mut self.disk {
            Disk::Ring { driver, .. } => driver.wal_mut(),
            Disk::Files(driver) => driver.wal_mut(),
        }
    }

    /// Takes a batch, in order.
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

    /// Writes what can be written now; returns the newest receipt of what has become durable. With
    /// plain files it waits for the disk.
    ///
    /// # Errors
    /// The log has stopped for good.
    pub(crate) fn poll(&mut self) -> Result<Option<Receipt>, DriverError> {
        self.submit()?;
        match &mut self.disk {
            Disk::Ring { driver, .. } => driver.turn(Duration::ZERO)?,
            Disk::Files(driver) => drop(driver.turn()?),
        }
        let (durable, mut newest) = (self.wal().durable(), None);
        while self.in_flight.front().is_some_and(|(mark, _)| *mark <= durable) {
            newest = self.in_flight.pop_front().map(|(_, receipt)| receipt);
        }
        Ok(newest)
    }

    /// Hands what waits to the log, as far as that takes it.
    fn submit(&mut self) -> Result<(), DriverError> {
        let now = Instant::now();
        if self.retry_at.is_some_and(|at| now < at) {
            return Ok(());
        }
        let was_full = self.retry_at.take().is_some();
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
                    let receipt = self.waiting.pop_front().and_then(|append| append.receipt);
                    self.in_flight.extend(receipt.map(|receipt| (mark, receipt)));
                }
                Err(AppendError::Poisoned(error)) => return Err(error.into()),
                Err(error @ (AppendError::StorageFull { .. } | AppendError::NoSegment { .. })) => {
                    if !was_full {
                        tracing::warn!(%error, "the log takes nothing");
                    }
                    self.retry_at = Some(now + RETRY_INTERVAL);
                    break;
                }
                Err(error) => {
                    tracing::error!(%error, "the log refuses what the core hands it");
                    return Err(WalError::Ring.into());
                }
            }
        }
        Ok(())
    }

    /// Brings entries into memory.
    pub(crate) fn fetch(&mut self, from: Index, to: Index) {
        let group = self.group;
        self.wal().fetch(group, from, to, u64::MAX);
    }

    /// Whether what was wanted last is there.
    pub(crate) fn take_fetched(&mut self) -> bool {
        self.wal().take_fetched().is_some()
    }

    /// Gives up the entries up to `through`.
    pub(crate) fn purge(&mut self, through: Index) {
        let group = self.group;
        // A log that has stopped says so at the next turn.
        let _ = self.wal().purge(group, through);
    }

    /// When the next turn is due though nothing happens.
    pub(crate) fn next_deadline(&mut self) -> Option<Instant> {
        self.retry_at.into_iter().chain(self.wal().next_deadline()).min()
    }

    /// Waits until a turn has something to digest.
    pub(crate) async fn ready(&self) -> io::Result<()> {
        match &self.disk {
            Disk::Ring { alarm, .. } => {
                // The alarm rings anew with every write to it: there is nothing to be read.
                alarm.readable().await?.clear_ready();
                Ok(())
            }
            Disk::Files(_) => std::future::pending().await,
        }
    }

    /// Writes what is left and ends.
    pub(crate) fn close(self) -> Result<(), DriverError> {
        match self.disk {
            Disk::Ring { driver, .. } => driver.close(),
            Disk::Files(driver) => Ok(driver.close()?),
        }
    }
}
