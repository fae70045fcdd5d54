//! Zero-fills files, at a throttled rate unless the file is urgently needed.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::thread;
use std::time::{Duration, Instant};

use io_uring::{IoUring, opcode, types};

use crate::arena::Blocks;
use crate::spare::{FillPacer, Signals};

/// The size of one write in bytes. A concurrent append queues behind it.
const CHUNK_BYTES: usize = 256 << 10;

/// The number of writes in flight for an urgent file, enough to keep a disk busy.
const DEPTH_MAX: u32 = 8;

/// When throttled, each write is followed by a pause this many times as long. Otherwise a slow disk
/// would have no bandwidth left for appends.
const PAUSE_FACTOR: u32 = 3;

/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Returns the pause after background I/O that took `work`.
pub(crate) fn pause_after(work: Duration) -> Duration {
    (work * PAUSE_FACTOR).min(PAUSE_MAX)
}

/// The buffer and ring for zero-filling files with direct writes.
pub(crate) struct Filler {
    ring: IoUring,
    zeros: Blocks,
    in_flight: u32,
    /// The ring has failed, so the state of the writes in flight is unknown.
    broken: bool,
}

impl Filler {
    /// Fails if io_uring is unavailable.
    pub(crate) fn new() -> io::Result<Self> {
        let ring = IoUring::new(DEPTH_MAX)?;
        Ok(Self { ring, zeros: Blocks::zeroed(CHUNK_BYTES), in_flight: 0, broken: false })
    }

    pub(crate) const fn is_usable(&self) -> bool {
        !self.broken
    }

    /// Writes `bytes` zeros from the start of the file: one write at a time with pauses, or many at
    /// once while urgent. Fails with `Interrupted` if the thread must stop.
    pub(crate) fn fill(&mut self, file: &File, bytes: u64, signals: &Signals) -> io::Result<()> {
        let (mut at, mut pacer) = (0, FillPacer::new(signals));
        let mut filled = Ok(());
        while at < bytes && filled.is_ok() {
            let depth = if signals.is_urgent() { DEPTH_MAX } else { 1 };
            let begun = Instant::now();
            while at < bytes && self.in_flight < depth {
                let len = (bytes - at).min(CHUNK_BYTES as u64) as u32;
                let fd = types::Fd(file.as_raw_fd());
                let write = opcode::Write::new(fd, self.zeros.bytes().as_ptr(), len).offset(at);
                let write = write.build().user_data(u64::from(len));
                // SAFETY: the zero buffer is never written, and is freed only when nothing is in
                // flight. The kernel holds its own reference to the file once the write is
                // submitted, which happens before this function returns.
                if unsafe { self.ring.submission().push(&write) }.is_err() {
                    break;
                }
                self.in_flight += 1;
                at += u64::from(len);
            }
            filled = self.wait();
            if signals.is_stopped() {
                filled = filled.and(Err(io::ErrorKind::Interrupted.into()));
            } else if at < bytes && !signals.is_urgent() {
                thread::sleep(pause_after(begun.elapsed()));
                pacer.wait(CHUNK_BYTES as u64);
            }
        }
        while self.in_flight > 0 && !self.broken {
            let ended = self.wait();
            filled = filled.and(ended);
        }
        filled
    }

    /// Waits for at least one write. Fails if any completed write failed or was short.
    fn wait(&mut self) -> io::Result<()> {
        while let Err(error) = self.ring.submit_and_wait(1) {
            if error.kind() != io::ErrorKind::Interrupted {
                self.broken = true;
                return Err(error);
            }
        }
        let mut whole = Ok(());
        for done in self.ring.completion() {
            self.in_flight -= 1;
            if done.result() < 0 {
                whole = Err(io::Error::from_raw_os_error(-done.result()));
            } else if done.result() as u64 != done.user_data() {
                whole = Err(io::ErrorKind::WriteZero.into());
            }
        }
        whole
    }
}

impl Drop for Filler {
    fn drop(&mut self) {
        if self.in_flight > 0 {
            // Leak the buffer, because the kernel may still read it.
            std::mem::forget(std::mem::replace(&mut self.zeros, Blocks::zeroed(0)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;
    use std::os::unix::fs::OpenOptionsExt;

    use super::*;

    #[test]
    fn throttled_and_urgent_fills_write_the_whole_range() {
        let dir = test_support::temp_dir();
        let path = dir.path().join("file");
        let mut filler = Filler::new().unwrap();
        for (bytes, is_urgent) in [(4096, false), (3 << 20, true), ((1 << 20) + 4096, false)] {
            std::fs::write(&path, vec![7; 4 << 20]).unwrap();
            let mut options = OpenOptions::new();
            let file = options.write(true).custom_flags(libc::O_DIRECT).open(&path).unwrap();
            filler.fill(&file, bytes, &Signals::new(false, is_urgent)).unwrap();
            drop(file);
            let found = std::fs::read(&path).unwrap();
            let (zeros, rest) = found.split_at(bytes as usize);
            assert!(zeros.iter().all(|&byte| byte == 0) && rest.iter().all(|&byte| byte == 7));
        }
    }

    #[test]
    fn a_stopped_fill_ends_early_and_errors_are_reported() {
        let dir = test_support::temp_dir();
        let path = dir.path().join("file");
        let file = File::create(&path).unwrap();
        let mut filler = Filler::new().unwrap();
        let error = filler.fill(&file, 1 << 30, &Signals::new(true, true)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::Interrupted);
        assert!(file.metadata().unwrap().len() <= 2 << 20);
        let read_only = File::open(&path).unwrap();
        let error = filler.fill(&read_only, 1 << 20, &Signals::new(false, true)).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EBADF));
        assert!(filler.is_usable());
        filler.fill(&file, 1 << 20, &Signals::new(false, false)).unwrap();
    }
}
