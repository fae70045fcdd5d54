//! A background thread that rereads WAL segments and snapshot files to find corruption early.
//!
//! It reads at a bounded rate, bypasses the page cache and changes nothing. The host acts on its
//! findings: it passes a corrupt segment to [`Wal::retire_segment`], and replaces a corrupt
//! snapshot with a new one.
//!
//! ```
//! use std::{sync::mpsc, time::Duration};
//! use wal::scrub::{ScrubConfig, ScrubEvent, Scrubber};
//! use wal::{WalConfig, blocking::Driver};
//!
//! let dir = tempfile::tempdir()?;
//! let config = WalConfig { segment_bytes: 1 << 20, ..WalConfig::new(dir.path().join("wal")) };
//! let (log, _) = Driver::open(config)?;
//!
//! let (sender, events) = mpsc::channel();
//! let pace = ScrubConfig::new(1 << 20, Duration::from_millis(10));
//! let report = move |event| drop(sender.send(event));
//! let _scrubber = Scrubber::start(log.wal(), dir.path().join("snapshots"), pace, report)?;
//! assert!(matches!(events.recv()?, ScrubEvent::PassCompleted));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use self::paced::{PacedFile, Pacer};
pub(crate) use self::segments::DurableSegments;
use crate::Wal;
use crate::disk::path_of;
use crate::op::SegmentId;
use crate::record::LiveSegment;
use crate::snapshot::{FileError, FileReader};

mod paced;
mod segments;

/// The longest pause after a pass that found corruption, so that a failed repair is retried.
const RETRY_AFTER: Duration = Duration::from_secs(300);

/// The file name extensions of complete snapshots.
const SNAPSHOT_EXTENSIONS: [&str; 2] = ["snap", "snapshot"];

/// The pace of a scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScrubConfig {
    /// The maximum read rate, or 0 to disable the scrub. Default: 8 MiB/s.
    pub bytes_per_second: u64,
    /// The pause before each pass. Default: 6 hours.
    pub interval: Duration,
}

impl ScrubConfig {
    /// Returns a configuration with this rate and pause.
    #[must_use]
    pub const fn new(bytes_per_second: u64, interval: Duration) -> Self {
        Self { bytes_per_second, interval }
    }
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self::new(8 << 20, Duration::from_secs(6 * 3600))
    }
}

/// The progress or a finding of a scrub. Each pass reports a file again while it stays corrupt.
#[derive(Debug)]
#[non_exhaustive]
pub enum ScrubEvent {
    /// A file has been checked.
    Checked {
        /// The bytes read from it.
        bytes: u64,
    },
    /// A segment in use is corrupt, unreadable or missing. The WAL would fail to open.
    CorruptSegment {
        /// The segment.
        segment: SegmentId,
        /// A description for the log.
        cause: String,
    },
    /// A snapshot file is corrupt or unreadable.
    CorruptSnapshot {
        /// The file.
        path: PathBuf,
        /// A description for the log.
        cause: String,
    },
    /// A pass over all files has ended.
    PassCompleted,
}

/// The handle of a scrub thread. Dropping it stops the thread.
#[derive(Debug)]
pub struct Scrubber {
    /// The thread stops when this sender is dropped.
    running: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Scrubber {
    /// Starts scrubbing the durable batches of `wal`, and the files named `*.snap` or `*.snapshot`
    /// in the directory `snapshots`. Such a file may be renamed, replaced or deleted at any time,
    /// but must not be modified under that name. `report` runs on the scrub thread.
    ///
    /// # Errors
    /// The thread could not be started.
    pub fn start(
        wal: &Wal,
        snapshots: PathBuf,
        config: ScrubConfig,
        report: impl FnMut(ScrubEvent) + Send + 'static,
    ) -> io::Result<Self> {
        if config.bytes_per_second == 0 {
            return Ok(Self { running: None });
        }
        let (stop, stopped) = channel();
        let pacer = Pacer::new(config.bytes_per_second, stopped);
        let scrub = Scrub { segments: wal.durable_segments(), snapshots, pacer, report };
        let thread = thread::Builder::new().name("scrub".to_owned());
        Ok(Self { running: Some((stop, thread.spawn(move || scrub.run(config.interval))?)) })
    }
}

impl Drop for Scrubber {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            // A panic of the thread has already been printed.
            let _ = thread.join();
        }
    }
}

struct Scrub<R> {
    segments: Weak<DurableSegments>,
    snapshots: PathBuf,
    pacer: Pacer,
    report: R,
}

impl<R: FnMut(ScrubEvent)> Scrub<R> {
    fn run(mut self, interval: Duration) {
        let mut pause = interval;
        while self.pacer.sleep(pause) {
            let Some(corrupt) = self.pass() else { return };
            (self.report)(ScrubEvent::PassCompleted);
            pause = if corrupt { interval.min(RETRY_AFTER) } else { interval };
        }
    }

    /// Returns whether any file is corrupt, or `None` if the scrubber or the WAL was dropped.
    fn pass(&mut self) -> Option<bool> {
        let (dir, ends) = self.segments.upgrade()?.list();
        let mut corrupt = false;
        for end in ends {
            let finding = self.check_segment(&dir, end);
            corrupt |= self.finish_file(finding)?;
        }
        let entries = fs::read_dir(&self.snapshots).into_iter().flatten().flatten();
        let paths: Vec<_> = entries.map(|entry| entry.path()).filter(|p| is_snapshot(p)).collect();
        for path in paths {
            let finding = self.check_snapshot(path);
            corrupt |= self.finish_file(finding)?;
        }
        Some(corrupt)
    }

    /// Reports a checked file. Returns whether it is corrupt, or `None` if the scrub must stop.
    fn finish_file(&mut self, finding: Option<ScrubEvent>) -> Option<bool> {
        if self.pacer.is_stopped() {
            return None;
        }
        (self.report)(ScrubEvent::Checked { bytes: self.pacer.take_bytes() });
        Some(finding.map(&mut self.report).is_some())
    }

    fn check_segment(&mut self, dir: &Path, end: LiveSegment) -> Option<ScrubEvent> {
        let segment = SegmentId(end.segment_id);
        let cause = match PacedFile::open(&path_of(dir, segment), end.end, &mut self.pacer) {
            Ok(mut file) => segments::verify(&mut file, end).err()?,
            Err(error) if is_file_fault(&error) => error.to_string(),
            Err(_) => return None,
        };
        // A segment leaves the list before its file is recycled or removed.
        let in_use = self.segments.upgrade()?.contains(segment);
        in_use.then_some(ScrubEvent::CorruptSegment { segment, cause })
    }

    fn check_snapshot(&mut self, path: PathBuf) -> Option<ScrubEvent> {
        let mut file = match PacedFile::open(&path, u64::MAX, &mut self.pacer) {
            Ok(file) => file,
            // A snapshot that is not found has become obsolete since it was listed.
            Err(error) if error.kind() != io::ErrorKind::NotFound && is_file_fault(&error) => {
                return Some(ScrubEvent::CorruptSnapshot { path, cause: error.to_string() });
            }
            Err(_) => return None,
        };
        let cause = verify_snapshot(&mut file).err()?.to_string();
        // An obsolete snapshot loses its name before it is truncated.
        let in_use = fs::metadata(&path).ok()?.ino() == file.inode().ok()?;
        in_use.then_some(ScrubEvent::CorruptSnapshot { path, cause })
    }
}

fn is_snapshot(path: &Path) -> bool {
    path.extension().is_some_and(|found| SNAPSHOT_EXTENSIONS.iter().any(|known| found == *known))
}

/// Whether a failure to open is about the file, and not about a limit of the process.
fn is_file_fault(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EIO | libc::EUCLEAN))
}

fn verify_snapshot(file: &mut PacedFile<'_>) -> Result<(), FileError> {
    let (mut reader, mut chunk) = (FileReader::new(file)?, Vec::new());
    while reader.next(&mut chunk)? {}
    Ok(())
}
