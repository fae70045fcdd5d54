//! The memory of this process and of its machine, from `/proc`. An unavailable value is 0.

use std::fs::read_to_string;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit};

/// A cgroup's limit can change, but finding it takes several files.
const CGROUP_CACHE_TIME: Duration = Duration::from_secs(5);

/// Returns the bytes that this process uses: its resident memory without the pages of files.
#[must_use]
pub fn used_bytes() -> u64 {
    bytes("/proc/self/status", "RssAnon:")
}

/// Returns the peak of [`resident_bytes`].
#[must_use]
pub fn resident_peak_bytes() -> u64 {
    bytes("/proc/self/status", "VmHWM:")
}

/// Returns the resident memory of this process, in bytes.
#[must_use]
pub fn resident_bytes() -> u64 {
    bytes("/proc/self/status", "VmRSS:")
}

/// Returns the memory of the machine, in bytes.
#[must_use]
pub fn machine_bytes() -> u64 {
    bytes("/proc/meminfo", "MemTotal:")
}

/// Returns the memory limit of this process's cgroup, in bytes, if the machine has more.
pub fn cgroup_bytes() -> Option<u64> {
    static CACHE: Mutex<Option<(Instant, Option<u64>)>> = Mutex::new(None);
    let cache = &mut *CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    cache.take_if(|(read_at, _)| read_at.elapsed() > CGROUP_CACHE_TIME);
    let read = || crate::cgroup::memory_limit().filter(|limit| *limit < machine_bytes());
    cache.get_or_insert_with(|| (Instant::now(), read())).1
}

/// Returns how much more this process can use before the kernel ends it or refuses, in bytes.
#[must_use]
pub fn available_bytes() -> u64 {
    let of_cgroup = cgroup_bytes().map_or(u64::MAX, |limit| limit.saturating_sub(used_bytes()));
    let of_process =
        [(Resource::As, "VmSize:"), (Resource::Data, "VmData:")].map(|(kind, name)| {
            Some(getrlimit(kind).current?.saturating_sub(bytes("/proc/self/status", name)))
        });
    let of_machine = field("/proc/meminfo", "MemAvailable:").unwrap_or(u64::MAX);
    of_process.into_iter().flatten().fold(of_machine.min(of_cgroup), u64::min)
}

fn bytes(file: &str, name: &str) -> u64 {
    field(file, name).unwrap_or(0)
}

fn field(file: &str, name: &str) -> Option<u64> {
    let text = read_to_string(file).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}
