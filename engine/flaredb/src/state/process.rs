//! Process and machine statistics from `/proc`. Unavailable values are reported as 0.

use std::fs::read_to_string;

pub(crate) use flaredb_settings::memory::{
    cgroup_bytes, machine_bytes, resident_bytes, resident_peak_bytes, used_bytes,
};

/// In these the kernel gives times to processes, whatever its own are.
const TICKS_PER_SECOND: f64 = 100.0;
/// Places of the times in user mode and in the kernel, counted behind the program's name.
const TIMES: [usize; 2] = [11, 12];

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
    use std::time::Instant;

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
