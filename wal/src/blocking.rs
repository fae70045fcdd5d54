//! The blocking backend: each turn writes, flushes once and waits for both. Use it on a dedicated
//! thread, on kernels without io_uring or on file systems without direct I/O.
//!
//! It drives the same [`Wal`] as the io_uring backend, and either can open the other's files.
//!
//! Nothing is durable on an in-memory file system or one that ignores flushes, even if
//! acknowledged.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::FileExt;
use std::thread;
use std::time::{Duration, Instant};

use crate::config::{Recovered, WalConfig};
use crate::disk::Access;
use crate::error::{OpenError, WalError};
use crate::op::Mark;
use crate::uring::{Queue, Wal, Write, is_full};

#[cfg(test)]
mod tests;

/// The longest sleep while there is nothing to write.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// A WAL that writes and flushes on the calling thread.
///
/// It is not `Send`. In an async program, open it on a dedicated thread and use a channel.
pub struct Driver {
    wal: Wal,
    device: Box<dyn Device>,
    /// The `user_data` and result of each write in the current turn.
    written: Vec<(u64, i32)>,
}

impl Driver {
    /// Locks the directory, recovers the WAL and prepares the first new segment.
    ///
    /// # Errors
    /// See [`Wal::open`]. Never returns [`OpenError::NoDirectIo`].
    pub fn open(config: WalConfig) -> Result<(Self, Recovered), OpenError> {
        let (wal, recovered) = Wal::open_for(config, Access::Buffered)?;
        Ok((Self { wal, device: Box::new(Disk), written: Vec::new() }, recovered))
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

    /// Writes and flushes pending batches, and returns the number of writes made durable. Call it
    /// after appending and when [`Wal::next_deadline`] has passed.
    ///
    /// # Errors
    /// [`WalError`] if the WAL has stopped. A write that lacks space is repeated later. Any other
    /// failed write or flush stops the WAL permanently, and nothing from that turn is acknowledged.
    pub fn turn(&mut self) -> Result<usize, WalError> {
        let (files, failed) = (Vec::new(), None);
        let (device, written) = (&mut *self.device, &mut self.written);
        let mut round = Round { device, written, files, failed, lacks_space: false };
        let taken = self.wal.start(Instant::now(), &mut round);
        round.flush();
        // Report the failure first, so that no other write of this turn is acknowledged.
        if let Some((user_data, result)) = round.failed {
            self.wal.complete_without_retry(user_data, result);
        }
        for (user_data, result) in self.written.drain(..) {
            self.wal.complete(user_data, result);
        }
        self.wal.poisoned().map_or(Ok(taken), |error| Err(*error))
    }

    /// Runs until everything up to `mark` is durable.
    ///
    /// # Errors
    /// As [`Driver::turn`].
    pub fn run_until(&mut self, mark: Mark) -> Result<(), WalError> {
        while self.wal.durable() < mark {
            self.turn_or_wait()?;
        }
        Ok(())
    }

    /// Blocks until all appends are durable and confirmed by a BEACON batch.
    ///
    /// # Errors
    /// See [`Driver::turn`].
    pub fn run_until_idle(&mut self) -> Result<(), WalError> {
        while !self.wal.is_idle() {
            self.turn_or_wait()?;
        }
        Ok(())
    }

    /// Makes pending appends and the CLOSE batch durable, then closes the WAL.
    ///
    /// # Errors
    /// See [`Driver::turn`].
    pub fn close(mut self) -> Result<(), WalError> {
        self.wal.close();
        while !self.wal.is_closed() {
            self.turn_or_wait()?;
        }
        Ok(())
    }

    fn turn_or_wait(&mut self) -> Result<(), WalError> {
        if self.turn()? == 0 {
            let due = self.wal.next_deadline();
            let wait = due.map(|at| at.saturating_duration_since(Instant::now()));
            thread::sleep(wait.map_or(WAIT_MAX, |wait| wait.min(WAIT_MAX)));
        }
        Ok(())
    }
}

/// File I/O, which tests replace to inject faults.
trait Device {
    /// Writes a prefix of `bytes` and returns its length.
    fn write_at(&mut self, file: &File, bytes: &[u8], offset: u64) -> io::Result<usize>;

    /// Makes earlier writes durable.
    fn sync(&mut self, file: &File) -> io::Result<()>;
}

/// The real file system.
struct Disk;

impl Device for Disk {
    fn write_at(&mut self, file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
        file.write_at(bytes, offset)
    }

    fn sync(&mut self, file: &File) -> io::Result<()> {
        file.sync_data()
    }
}

/// The writes of one turn. Each is executed when pushed, and is durable after the final flush.
struct Round<'a> {
    device: &'a mut dyn Device,
    written: &'a mut Vec<(u64, i32)>,
    /// The files to flush, each with the descriptor that it was written through.
    files: Vec<(RawFd, File)>,
    /// The first failure; nothing is written after it.
    failed: Option<(u64, i32)>,
    /// A write has found no space. It ends the turn, but the earlier ones are flushed.
    lacks_space: bool,
}

impl Round<'_> {
    /// Continues after short writes, and returns the total number of bytes written.
    fn write(&mut self, write: &Write<'_>) -> io::Result<usize> {
        let mut done = 0;
        while done < write.bytes.len() {
            let (rest, at) = (&write.bytes[done..], write.offset + done as u64);
            match self.device.write_at(write.file, rest, at) {
                Ok(0) => break,
                Ok(more) => done += more.min(rest.len()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        let fd = write.file.as_raw_fd();
        if self.files.iter().all(|&(known, _)| known != fd) {
            self.files.push((fd, write.file.try_clone()?));
        }
        Ok(done)
    }

    /// Flushes each file once. A failed flush is fatal: the kernel may have dropped the dirty
    /// pages, so a retry would falsely succeed.
    fn flush(&mut self) {
        for (_, file) in &self.files {
            if self.failed.is_some() {
                return;
            }
            if let Err(error) = self.device.sync(file) {
                let first = self.written.first().map_or(0, |&(user_data, _)| user_data);
                self.failed = Some((first, negative(&error)));
            }
        }
    }
}

impl Queue for Round<'_> {
    fn has_room(&mut self) -> bool {
        self.failed.is_none() && !self.lacks_space
    }

    fn push(&mut self, write: &Write<'_>) -> bool {
        // A batch is never larger than a segment.
        let result = match self.write(write) {
            Ok(written) => written as i32,
            Err(error) => {
                self.lacks_space = is_full(&error);
                negative(&error)
            }
        };
        if result != write.bytes.len() as i32 && !self.lacks_space {
            self.failed = Some((write.user_data, result));
        }
        self.written.push((write.user_data, result));
        true
    }

    /// Never called: a write completes only after the flush at the end of the turn.
    fn flush(&mut self, _user_data: u64, _file: &File) -> bool {
        false
    }
}

/// Returns the negative errno, as in an io_uring completion.
fn negative(error: &io::Error) -> i32 {
    -error.raw_os_error().unwrap_or(libc::EIO)
}
