//! The *control*: a writer that has nothing to do with the system under test, on the same disk. If
//! its longest write is as long as the system's, the machine has stalled, and not the system.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::error::{BenchError, Context};
use crate::files;
use crate::process::Scratch;

const BLOCK: [u8; 4096] = [7; 4096];
/// The pause between two writes. A shorter stall may go unseen.
const INTERVAL: Duration = Duration::from_millis(10);

/// Overwrites and flushes one block until it is stopped or dropped.
pub(crate) struct Control {
    stop: Sender<()>,
    thread: JoinHandle<io::Result<()>>,
    writes: Writes,
}

/// When each write was due, and when it ended. That includes a late wake-up, as the latency of a
/// request does.
#[derive(Clone, Default)]
struct Writes(Arc<Mutex<Vec<(Instant, Instant)>>>);

impl Writes {
    fn longest_millis(&self, counts: impl Fn(Instant, Instant) -> bool) -> f64 {
        let writes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let counted = writes.iter().filter(|(due, ended)| counts(*due, *ended));
        counted.map(|(due, ended)| *ended - *due).max().unwrap_or_default().as_secs_f64() * 1e3
    }
}

impl Control {
    /// Starts writing in `dir`, once `warmup` has passed.
    pub(crate) fn start(dir: &Path, warmup: Duration) -> Result<Self, BenchError> {
        let scratch = Scratch::new(dir, "control")?;
        let path = scratch.path().join("block");
        files::fill(&path, BLOCK.len() as u64, &BLOCK)?;
        let file = File::options().write(true).open(path).context("opening the control's file")?;
        let ((stop, stopped), writes) = (mpsc::channel(), Writes::default());
        let Writes(recorded) = writes.clone();
        let thread = thread::spawn(move || {
            let (_scratch, mut due) = (scratch, Instant::now() + warmup);
            let time_left = |due: Instant| due.saturating_duration_since(Instant::now());
            while stopped.recv_timeout(time_left(due)) == Err(RecvTimeoutError::Timeout) {
                file.write_all_at(&BLOCK, 0).and_then(|()| file.sync_data())?;
                let ended = Instant::now();
                recorded.lock().unwrap_or_else(PoisonError::into_inner).push((due, ended));
                due = ended + INTERVAL;
            }
            Ok(())
        });
        Ok(Self { stop, thread, writes })
    }

    /// Returns its longest completed write that overlaps an interval, in milliseconds.
    pub(crate) fn longest_between(&self, from: Instant, until: Instant) -> f64 {
        self.writes.longest_millis(|due, ended| due <= until && ended >= from)
    }

    /// Returns its longest write, in milliseconds.
    pub(crate) fn stop(self) -> Result<f64, BenchError> {
        drop(self.stop);
        let result = self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        result.context("writing the control's file")?;
        Ok(self.writes.longest_millis(|_, _| true))
    }

    /// Returns the result of `measure`, and the control's longest write meanwhile.
    pub(crate) fn beside<T>(
        dir: &Path,
        measure: impl FnOnce() -> Result<T, BenchError>,
    ) -> Result<(T, f64), BenchError> {
        let control = Self::start(dir, Duration::ZERO)?;
        Ok((measure()?, control.stop()?))
    }
}
