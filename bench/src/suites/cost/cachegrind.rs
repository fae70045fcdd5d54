//! Runs a program under cachegrind and reads its counts by function.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use serde::{Deserialize, Serialize};

use crate::error::BenchError;

/// The oldest version that is known to work; 3.19 hangs in io_uring.
const VERSION_MIN: (u32, u32) = (3, 27);
/// The simulated caches are fixed, so that counts do not depend on the processor.
const OPTIONS: [&str; 7] = [
    "--quiet",
    "--tool=cachegrind",
    "--cache-sim=yes",
    "--fair-sched=yes",
    "--I1=32768,8,64",
    "--D1=32768,8,64",
    "--LL=524288,8,64",
];

/// Instructions, and data misses of the 512 KiB cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct Counts {
    pub(super) instructions: f64,
    pub(super) misses: f64,
}

impl Counts {
    fn add(&mut self, other: Self, factor: f64) {
        self.instructions += other.instructions * factor;
        self.misses += other.misses * factor;
    }
}

/// Counts by function, each with the callees that were inlined into it.
#[derive(Debug, Default)]
pub(super) struct Profile {
    functions: BTreeMap<String, Counts>,
    events: Option<Events>,
    path: Option<RequestPath>,
}

/// What a request of `ranges` causes besides instructions.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct RequestPath {
    pub(super) allocations: f64,
    /// The threads of all nodes that a lone request wakes, which are its changes of thread.
    pub(super) wakeups: f64,
}

/// Loop iterations, frames and system calls, in this order.
pub(super) type Events = [f64; 3];

/// Checks that a usable valgrind is on PATH.
pub(super) fn check_version() -> Result<(), BenchError> {
    let output = Command::new("valgrind").arg("--version").output().ok();
    let version = output.and_then(|output| parse_version(&String::from_utf8_lossy(&output.stdout)));
    version.filter(|version| *version >= VERSION_MIN).map(drop).ok_or(BenchError::Missing {
        program: "valgrind 3.27 or later",
        install: "micromamba install -c conda-forge valgrind",
    })
}

fn parse_version(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.trim().strip_prefix("valgrind-")?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Returns the command that runs `program` and writes its counts to `output`. With
/// `traces_calls`, it lists its system calls on standard error.
pub(super) fn command(program: &Path, output: &Path, traces_calls: bool) -> Command {
    let mut command = Command::new("valgrind");
    command.args(OPTIONS).args(traces_calls.then_some("--trace-syscalls=yes"));
    command.arg(format!("--cachegrind-out-file={}", output.display())).arg(program);
    command
}

/// Whether a line of standard error belongs to the trace of system calls.
pub(super) fn is_trace(line: &str) -> bool {
    line.starts_with("SYSCALL[")
}

/// Counts the system calls of a trace. A blocking call has a second line for its result, and a
/// clock read is a system call only under valgrind.
pub(super) fn count_system_calls(trace: &str) -> usize {
    let is_start = |line: &&str| is_trace(line) && !line.contains(") ... [async]");
    trace.lines().filter(is_start).filter(|line| !line.contains("clock_gettime")).count()
}

impl Profile {
    /// Parses the output file of cachegrind. Returns `None` if it is incomplete.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let events = text.lines().find_map(|line| line.strip_prefix("events: "))?;
        let column = |name| events.split(' ').position(|event| event == name);
        let (executed, read, written) = (column("Ir")?, column("DLmr")?, column("DLmw")?);
        let (mut profile, mut function) = (Self::default(), "");
        for line in text.lines() {
            if let Some(name) = line.strip_prefix("fn=") {
                function = name;
            } else if line.starts_with(|c: char| c.is_ascii_digit()) {
                let values = line.split(' ').skip(1).map(|value| value.parse().ok());
                let values: Vec<f64> = values.collect::<Option<_>>()?;
                let misses = values.get(read)? + values.get(written)?;
                let counts = Counts { instructions: *values.get(executed)?, misses };
                profile.functions.entry(function.to_owned()).or_default().add(counts, 1.0);
            } else if line.starts_with("summary:") {
                return Some(profile);
            }
        }
        None
    }

    /// Subtracts `base`, a run with `requests` fewer requests, and divides by that number.
    pub(super) fn per_request(&self, base: &Self, requests: u64) -> Self {
        let mut difference = Self::default();
        for (profile, sign) in [(self, 1.0), (base, -1.0)] {
            for (function, counts) in &profile.functions {
                let sum = difference.functions.entry(function.clone()).or_default();
                sum.add(*counts, sign / requests as f64);
            }
        }
        difference.events = self.events.zip(base.events).map(|(all, base)| {
            std::array::from_fn(|at| {
                (100.0 * (all[at] - base[at]) / requests as f64).round() / 100.0
            })
        });
        difference
    }

    pub(super) fn with_events(self, events: Events) -> Self {
        Self { events: Some(events), ..self }
    }

    pub(super) fn with_path(self, path: RequestPath) -> Self {
        Self { path: Some(path), ..self }
    }

    pub(super) fn path(&self) -> Option<RequestPath> {
        self.path
    }

    pub(super) fn events(&self) -> Option<Events> {
        self.events
    }

    pub(super) fn total(&self) -> Counts {
        let mut total = Counts::default();
        self.functions.values().for_each(|counts| total.add(*counts, 1.0));
        total
    }

    /// Returns the functions in descending order of instructions.
    pub(super) fn functions(&self) -> Vec<(&str, Counts)> {
        let mut all =
            Vec::from_iter(self.functions.iter().map(|(name, counts)| (&name[..], *counts)));
        all.sort_by(|a, b| b.1.instructions.total_cmp(&a.1.instructions));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVENTS: &str = "events: Ir I1mr ILmr Dr D1mr DLmr Dw D1mw DLmw\n";

    #[test]
    fn a_function_is_summed_over_its_files_and_the_base_is_subtracted() {
        let long = "fl=a.rs\nfn=step\n1 100 9 9 9 9 4 9 9 2\nfn=poll\n2 500 0 0 0 0 0 0 0 0\n\
                    fl=b.rs\nfn=step\n7 20 0 0 0 0 4 0 0 0\nsummary: 620\n";
        let base = "fl=a.rs\nfn=step\n1 40 0 0 0 0 2 0 0 0\nsummary: 40\n";
        let [long, base] = [long, base].map(|text| Profile::parse(&[EVENTS, text].concat()));
        let each = long.unwrap().per_request(&base.unwrap(), 4);
        let counts = |instructions, misses| Counts { instructions, misses };
        assert_eq!(each.functions(), [("poll", counts(125.0, 0.0)), ("step", counts(20.0, 2.0))]);
        assert_eq!(each.total(), counts(145.0, 2.0));
    }

    #[test]
    fn a_blocking_call_counts_once_and_a_clock_read_not_at_all() {
        let trace = "SYSCALL[9,2](1) sys_write ( 5, 0x1, 8 ) --> [async] ... \n\
                     SYSCALL[9,3](228) sys_clock_gettime( 1, 0x1 )[sync] --> Success(0x0) \n\
                     SYSCALL[9,2](1) ... [async] --> Success(0x8) \na warning\n";
        assert_eq!(count_system_calls(trace), 1);
    }

    #[test]
    fn a_truncated_file_is_refused() {
        assert!(Profile::parse(&[EVENTS, "fn=step\n1 40 0 0 0 0 2 0 0 0\n"].concat()).is_none());
    }

    #[test]
    fn versions_compare_by_number() {
        assert!(parse_version("valgrind-3.19.0\n").unwrap() < VERSION_MIN);
        assert!(parse_version("valgrind-3.100.1\n").unwrap() > VERSION_MIN);
    }
}
