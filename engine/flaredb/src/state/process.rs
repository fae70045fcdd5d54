//! Process and machine statistics from `/proc`. Unavailable values are reported as 0.

use std::fs::read_to_string;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::sync::lock;

/// A cgroup's limit can change, but finding it takes several files.
const CGROUP_CACHE_TIME: Duration = Duration::from_secs(5);
/// In these the kernel gives times to processes, whatever its own are.
const TICKS_PER_SECOND: f64 = 100.0;
/// Places of the times in user mode and in the kernel, counted behind the program's name.
const TIMES: [usize; 2] = [11, 12];

/// Memory that this process uses, in bytes: what is resident without the pages of files.
pub(crate) fn used_bytes() -> u64 {
    bytes("/proc/self/status", "RssAnon:")
}

/// The most that was resident of this process, in bytes.
pub(crate) fn resident_peak_bytes() -> u64 {
    bytes("/proc/self/status", "VmHWM:")
}

/// Memory of this process that is resident, in bytes.
pub(crate) fn resident_bytes() -> u64 {
    bytes("/proc/self/status", "VmRSS:")
}

/// Memory of the machine, in bytes.
pub(crate) fn machine_bytes() -> u64 {
    bytes("/proc/meminfo", "MemTotal:")
}

/// The memory limit of this process's cgroup, in bytes, if it is below the machine's memory.
pub(crate) fn cgroup_bytes() -> Option<u64> {
    static CACHE: Mutex<Option<(Instant, Option<u64>)>> = Mutex::new(None);
    let cache = &mut *lock(&CACHE);
    cache.take_if(|(read_at, _)| read_at.elapsed() > CGROUP_CACHE_TIME);
    let read = || server_common::cgroup::memory_limit().filter(|limit| *limit < machine_bytes());
    cache.get_or_insert_with(|| (Instant::now(), read())).1
}

fn bytes(file: &str, name: &str) -> u64 {
    let text = read_to_string(file).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let kibibytes = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kibibytes.unwrap_or(0) << 10
}

/// How long processors worked for this process, in user mode and in the kernel, in seconds.
pub(crate) fn cpu_seconds() -> [f64; 2] {
    let text = read_to_string("/proc/self/stat").unwrap_or_default();
    let fields: Vec<&str> =
        text.rsplit(')').next().unwrap_or_default().split(' ').skip(1).collect();
    TIMES.map(|place| {
        let ticks = fields.get(place).and_then(|ticks| ticks.parse::<u32>().ok());
        f64::from(ticks.unwrap_or(0)) / TICKS_PER_SECOND
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_works_takes_time_and_memory() {
        let started = Instant::now();
        while cpu_seconds()[0] + cpu_seconds()[1] == 0.0 {
            assert!(started.elapsed().as_secs() < 20, "{:?}", cpu_seconds());
        }
        assert!(cpu_seconds()[0] < 10_000.0, "{:?}", cpu_seconds());
        assert!((1 << 20..machine_bytes()).contains(&resident_bytes()));
        assert!((1 << 18..=resident_peak_bytes()).contains(&used_bytes()));
    }
}
