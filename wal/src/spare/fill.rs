//! Decides when spare segments are zero-filled, and writes the zeros.
//!
//! An allocated block reads as zeros, but its first write also updates file system metadata.
//! Zero-filling saves that update and writes every byte twice, so it pays only for small batches.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::thread;
use std::time::{Duration, Instant};

use super::signals::{FillPacer, Signals};
use crate::arena::{Blocks, HUGE_BYTES};
use crate::disk::Access;

/// The bytes of the first segment that are zero-filled on open, before the load is known.
pub(super) const INITIAL_BYTES: u64 = 24 << 20;

/// No spare is zero-filled until the WAL has written this many bytes, more than a start takes.
const LOAD_BYTES_MIN: u64 = 8 << 20;

/// The bytes of batches over which their mean size is taken.
const WINDOW_BYTES: u64 = 4 << 20;

/// Spares are zero-filled while the mean batch is smaller than this.
const SMALL_BATCH_BYTES: u64 = 32 << 10;

/// When throttled, each write is followed by a pause this many times as long. Otherwise a slow disk
/// would have no bandwidth left for appends.
const PAUSE_FACTOR: u32 = 3;

/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Returns the pause after background I/O that took `work`.
pub(super) fn pause_after(work: Duration) -> Duration {
    (work * PAUSE_FACTOR).min(PAUSE_MAX)
}

/// The WAL's counters at the start of the current window.
#[derive(Default)]
pub(super) struct LoadWindow {
    bytes: u64,
    writes: u64,
}

impl LoadWindow {
    /// Takes the WAL's counters. At the end of a window, returns whether zero-filling pays.
    pub(super) fn advance(&mut self, bytes: u64, writes: u64) -> Option<bool> {
        (bytes >= self.bytes + WINDOW_BYTES).then(|| {
            let is_small = bytes - self.bytes < (writes - self.writes) * SMALL_BATCH_BYTES;
            *self = Self { bytes, writes };
            is_small && bytes >= LOAD_BYTES_MIN
        })
    }
}

/// Writes zeros to `range`, throttled unless the spare is urgent. From offset `required` on, it
/// continues only while [`Signals::wants_zeros`]. Returns whether it reached the end.
pub(super) fn fill(
    file: &File,
    range: Range<u64>,
    required: u64,
    access: Access,
    signals: &Signals,
) -> io::Result<bool> {
    // A concurrent append queues behind each write, but a buffered write also costs a flush.
    let paced_bytes = if access == Access::Buffered { 1 << 20 } else { 256 << 10 };
    let zeros = Blocks::zeroed(HUGE_BYTES);
    let (mut at, mut pacer) = (range.start, FillPacer::new(signals));
    while at < range.end && (at < required || signals.wants_zeros()) {
        if signals.is_stopped() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let begun = Instant::now();
        let is_awaited = at < required && signals.is_urgent();
        let wanted = if is_awaited { required - at } else { paced_bytes };
        let len = zeros.len().min(wanted.min(range.end - at) as usize);
        file.write_all_at(&zeros.bytes()[..len], at)?;
        at += len as u64;
        if at < range.end && !signals.is_urgent() {
            if access == Access::Buffered {
                // Otherwise all the data would be written back in one burst at the end.
                file.sync_data()?;
            }
            thread::sleep(pause_after(begun.elapsed()));
            pacer.wait(len as u64);
        }
    }
    Ok(at >= range.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_required_zeros_are_written_to_an_urgent_spare() {
        let dir = test_support::temp_dir();
        let (path, required, end) = (dir.path().join("file"), 1 << 20, (2 << 20) + 4096);
        for access in [Access::Flushed, Access::Buffered] {
            for (is_urgent, expected) in [(true, required), (false, end)] {
                std::fs::write(&path, vec![7; 3 << 20]).unwrap();
                let (file, signals) = (access.open(&path).unwrap(), Signals::new(false, is_urgent));
                signals.set_zeros_pay(true);
                assert_eq!(fill(&file, 0..end, required, access, &signals).unwrap(), !is_urgent);
                let found = std::fs::read(&path).unwrap();
                let (zeros, rest) = found.split_at(expected as usize);
                assert!(zeros.iter().all(|&byte| byte == 0) && rest.iter().all(|&byte| byte == 7));
            }
        }
    }

    #[test]
    fn a_stopped_fill_ends_early_and_errors_are_reported() {
        let read_only = File::open("/dev/null").unwrap();
        let run = |stop| fill(&read_only, 0..4096, 4096, Access::Direct, &Signals::new(stop, true));
        assert_eq!(run(true).unwrap_err().kind(), io::ErrorKind::Interrupted);
        assert_eq!(run(false).unwrap_err().raw_os_error(), Some(libc::EBADF));
    }
}
