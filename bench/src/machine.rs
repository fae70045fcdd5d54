//! Machine description for reports, and CPU accounting from `/proc`.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::meter;

/// `USER_HZ`, the unit of CPU times in `/proc`.
const PROC_TICKS_PER_SECOND: f64 = 100.0;
/// A machine that uses fewer cores than this is idle.
const QUIET_CORES: f64 = 0.15;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The machine, commit and date of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Machine {
    /// The CPU count and model.
    pub(crate) processors: String,
    pub(crate) kernel: String,
    pub(crate) memory_mib: u64,
    /// Commit of the checkout that the command ran in, with `+` if it had changes.
    pub(crate) commit: String,
    /// Date and time, UTC.
    pub(crate) date: String,
    /// The whole command line.
    pub(crate) command: String,
}

impl Machine {
    /// Describes this machine and the current run.
    pub(crate) fn detect() -> Self {
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model = field(&cpuinfo, "model name").unwrap_or("unknown processor");
        let count = cpuinfo.lines().filter(|line| line.starts_with("processor")).count();
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let command: Vec<String> = std::env::args().collect();
        Self {
            processors: format!("{count} x {model}"),
            kernel: kernel.trim().to_owned(),
            memory_mib: proc_number("meminfo", "MemTotal") / 1024,
            commit: commit(),
            date: output_of(Command::new("date").args(["-u", "+%Y-%m-%d %H:%M UTC"])),
            command: shortened(&command),
        }
    }

    pub(crate) fn print(&self) {
        println!("machine  {} / {} MiB", self.processors, self.memory_mib);
        println!("kernel   {}", self.kernel);
        println!("commit   {}   date {}", self.commit, self.date);
        println!("command  {}\n", self.command);
    }
}

/// The command line with the program's name instead of its path.
fn shortened(args: &[String]) -> String {
    let mut words = args.iter();
    let program = words.next().map(Path::new).and_then(Path::file_name);
    let mut line = program.map_or_else(String::new, |p| p.to_string_lossy().into_owned());
    for word in words {
        line.push(' ');
        line.push_str(word);
    }
    line
}

fn commit() -> String {
    let hash = output_of(Command::new("git").args(["rev-parse", "--short=12", "HEAD"]));
    let changes = output_of(Command::new("git").args(["status", "--porcelain", "-uno"]));
    let changed = if changes.is_empty() { "" } else { "+" };
    if hash.is_empty() { "unknown".to_owned() } else { format!("{hash}{changed}") }
}

fn output_of(command: &mut Command) -> String {
    let output = command.output().map(|o| o.stdout).unwrap_or_default();
    String::from_utf8_lossy(&output).trim().to_owned()
}

fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let line = text.lines().find(|line| line.starts_with(name))?;
    line.split_once(':').map(|(_, value)| value.trim())
}

/// Returns a numeric field of a file under `/proc`, or 0 if there is none.
pub(crate) fn proc_number(file: &str, name: &str) -> u64 {
    let text = fs::read_to_string(format!("/proc/{file}")).unwrap_or_default();
    field(&text, name).and_then(|value| value.split(' ').next()?.parse().ok()).unwrap_or(0)
}

/// Returns the CPU seconds of all threads of a process.
pub(crate) fn cpu_seconds(pid: u32) -> f64 {
    let mut clock = 0;
    // SAFETY: the call writes only to `clock`.
    let failed = unsafe { libc::clock_getcpuclockid(pid as libc::pid_t, &mut clock) };
    if failed == 0 { meter::seconds(clock) } else { 0.0 }
}

/// Returns the CPU seconds of the children of a process, including those that it has reaped.
pub(crate) fn children_cpu_seconds(pid: u32) -> f64 {
    const PARENT: usize = 4;
    const REAPED_TICKS: [usize; 2] = [16, 17];
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let children = processes
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|&other| stat_field(other, PARENT) == Some(pid.into()));
    let running: f64 = children.map(cpu_seconds).sum();
    let reaped: u64 = REAPED_TICKS.into_iter().filter_map(|field| stat_field(pid, field)).sum();
    running + reaped as f64 / PROC_TICKS_PER_SECOND
}

/// Returns a field of `/proc/PID/stat` by its number in proc_pid_stat(5).
fn stat_field(pid: u32, number: usize) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The second field is the name, which may have spaces.
    stat.rsplit_once(") ")?.1.split(' ').nth(number - 3)?.parse().ok()
}

/// Returns the CPU seconds of the whole machine.
pub(crate) fn busy_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    // User, nice and system time. Interrupt time is not charged to any process.
    let ticks = stat.split_whitespace().skip(1).take(3);
    let ticks: u64 = ticks.filter_map(|t| t.parse::<u64>().ok()).sum();
    ticks as f64 / PROC_TICKS_PER_SECOND
}

/// Returns the bytes that a process has written to disk, or 0 if it has exited.
pub(crate) fn written_bytes(pid: u32) -> u64 {
    proc_number(&format!("{pid}/io"), "write_bytes")
}

/// Returns the bytes that a process has read from disk, or 0 if it has exited.
pub(crate) fn read_bytes(pid: u32) -> u64 {
    proc_number(&format!("{pid}/io"), "read_bytes")
}

/// Returns the resident memory of a process in bytes, or 0 if it has exited.
pub(crate) fn resident_bytes(pid: u32) -> u64 {
    proc_number(&format!("{pid}/status"), "VmRSS") * 1024
}

/// Waits until the machine has been idle for a second. Returns false on timeout.
pub(crate) fn wait_until_quiet(timeout: Duration) -> bool {
    let until = Instant::now() + timeout;
    loop {
        let before = busy_seconds();
        thread::sleep(POLL_INTERVAL);
        let cores = (busy_seconds() - before) / POLL_INTERVAL.as_secs_f64();
        if cores < QUIET_CORES {
            return true;
        }
        if Instant::now() > until {
            return false;
        }
    }
}

/// Returns the CPU seconds that the hypervisor has stolen.
pub(crate) fn steal_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let ticks = stat.split_whitespace().nth(8).and_then(|t| t.parse().ok());
    ticks.map_or(0.0, |t: u64| t as f64 / PROC_TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_process_uses_processor_time() {
        let before = cpu_seconds(std::process::id());
        assert!(busy_seconds() >= before);
        let until = std::time::Instant::now() + test_support::wait::TIMEOUT;
        while cpu_seconds(std::process::id()) <= before {
            assert!(std::time::Instant::now() < until, "no processor time seen");
        }
    }

    #[test]
    fn a_command_line_loses_its_folder() {
        let args = ["/a/b/bench".to_owned(), "shards".to_owned()];
        assert_eq!(shortened(&args), "bench shards");
    }
}
