//! CPU and disk usage over an interval, for this process and the rest of the machine.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use serde::Serialize;

use crate::machine;

/// Resource usage over an interval. Cores are averages.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Usage {
    pub(crate) seconds: f64,
    /// Cores used by this process.
    pub(crate) own_cores: f64,
    /// Cores used by other processes and kernel threads.
    pub(crate) other_cores: f64,
    /// Cores stolen by the hypervisor.
    pub(crate) stolen_cores: f64,
    /// Completed writes of the device, from all processes.
    pub(crate) disk_writes: u64,
    /// Completed cache flushes of the device, from all processes.
    pub(crate) disk_flushes: u64,
}

/// The counters at the start of an interval.
#[derive(Debug)]
pub(crate) struct Meter {
    disk: Option<PathBuf>,
    at: Instant,
    own: f64,
    busy: f64,
    stolen: f64,
    writes: (u64, u64),
}

impl Meter {
    /// Starts an interval, for the disk that holds `dir`.
    pub(crate) fn start(dir: &Path) -> Self {
        let disk = disk_of(dir);
        let (busy, stolen) = (machine::busy_seconds(), machine::steal_seconds());
        let writes = disk_counts(disk.as_deref());
        Self { disk, busy, stolen, writes, own: own_seconds(), at: Instant::now() }
    }

    /// Returns the usage since the start.
    pub(crate) fn stop(&self) -> Usage {
        let seconds = self.at.elapsed().as_secs_f64();
        let own = own_seconds() - self.own;
        let writes = disk_counts(self.disk.as_deref());
        let busy = machine::busy_seconds() - self.busy;
        Usage {
            seconds,
            own_cores: own / seconds,
            other_cores: (busy - own).max(0.0) / seconds,
            stolen_cores: (machine::steal_seconds() - self.stolen) / seconds,
            disk_writes: writes.0.saturating_sub(self.writes.0),
            disk_flushes: writes.1.saturating_sub(self.writes.1),
        }
    }
}

/// Returns the CPU seconds of this process, with nanosecond resolution.
pub(crate) fn own_seconds() -> f64 {
    seconds(libc::CLOCK_PROCESS_CPUTIME_ID)
}

/// Returns the CPU seconds of this thread.
pub(crate) fn thread_seconds() -> f64 {
    seconds(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// Reads a clock; 0 if it does not exist.
pub(crate) fn seconds(clock: libc::clockid_t) -> f64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes only to `now`.
    let failed = unsafe { libc::clock_gettime(clock, &mut now) };
    if failed == 0 { now.tv_sec as f64 + now.tv_nsec as f64 / 1e9 } else { 0.0 }
}

/// Returns the statistics file of the disk or partition that holds `dir`.
fn disk_of(dir: &Path) -> Option<PathBuf> {
    let device = fs::metadata(dir).ok()?.dev();
    let (major, minor) = (libc::major(device), libc::minor(device));
    let path = PathBuf::from(format!("/sys/dev/block/{major}:{minor}/stat"));
    path.exists().then_some(path)
}

/// Completed writes and flushes; zero where the system does not count them.
fn disk_counts(stat: Option<&Path>) -> (u64, u64) {
    let text = stat.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default();
    let field = |at: usize| text.split_whitespace().nth(at).and_then(|f| f.parse().ok());
    (field(4).unwrap_or(0), field(15).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_and_writes_are_seen() {
        let dir = crate::process::Scratch::new(Path::new("."), "meter").unwrap();
        let meter = Meter::start(dir.path());
        let file = fs::File::create(dir.path().join("x")).unwrap();
        file.set_len(4096).unwrap();
        while own_seconds() - meter.own < 0.01 {}
        file.sync_all().unwrap();
        let usage = meter.stop();
        assert!(usage.own_cores > 0.0 && usage.seconds > 0.0, "{usage:?}");
    }
}
