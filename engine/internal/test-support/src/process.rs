//! Child processes that write to a log file and never outlive their test.

use std::fs::{self, File};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::{io, thread};

use crate::wait::wait_for;

/// A child process. It is killed on drop, which also prints its log if the test is failing.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts a command whose output replaces the file `log`. It dies with the calling thread.
    #[must_use]
    pub fn spawn(command: Command, log: &Path) -> Self {
        File::create(log).unwrap();
        Self::spawn_appending(command, log)
    }

    /// Like [`Self::spawn`], but keeps what `log` holds.
    #[must_use]
    pub fn spawn_appending(mut command: Command, log: &Path) -> Self {
        let file = File::options().create(true).append(true).open(log).unwrap();
        die_with_thread(&mut command);
        command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        let child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        Self { child, log: log.to_owned() }
    }

    /// Returns the process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGKILL and waits for the exit. Panics if the process had already exited.
    #[track_caller]
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        let status = self.child.wait().unwrap();
        assert_eq!(status.signal(), Some(libc::SIGKILL), "the process had exited: {status}");
    }

    /// Sends SIGTERM and waits for a successful exit.
    #[track_caller]
    pub fn terminate(&mut self) {
        self.signal(libc::SIGTERM);
        let status = self.wait();
        assert!(status.success(), "{status}");
    }

    /// Sends a signal. Panics if the process has exited, since its ID may have been reused.
    #[track_caller]
    pub fn signal(&mut self, signal: libc::c_int) {
        assert!(self.is_running(), "the process has exited");
        // SAFETY: `kill` accesses no memory.
        let result = unsafe { libc::kill(self.pid().try_into().unwrap(), signal) };
        assert_eq!(result, 0, "kill: {}", io::Error::last_os_error());
    }

    /// Sends SIGSTOP.
    #[track_caller]
    pub fn pause(&mut self) {
        self.signal(libc::SIGSTOP);
    }

    /// Sends SIGCONT.
    #[track_caller]
    pub fn resume(&mut self) {
        self.signal(libc::SIGCONT);
    }

    /// Returns whether the process has not exited.
    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Waits for the exit.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        wait_for("the process exits", || self.child.try_wait().unwrap())
    }

    /// Returns the content of the log file.
    #[must_use]
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Waits until the log contains `text`. Panics at once if the process exits without that.
    #[track_caller]
    pub fn wait_for_output(&mut self, text: &str) {
        wait_for(&format!("the process prints `{text}`"), || {
            let is_running = self.is_running();
            let is_printed = self.output().contains(text);
            assert!(is_printed || is_running, "the process exited without printing `{text}`");
            is_printed
        });
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail harmlessly if the process has exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            eprintln!("--- {}\n{}", self.log.display(), self.output());
        }
    }
}

/// Makes the kernel kill the child when the thread that spawns it ends, even if the test aborts.
pub fn die_with_thread(command: &mut Command) {
    // SAFETY: the closure makes one system call, which is safe between fork and exec.
    unsafe {
        command.pre_exec(|| {
            match libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong) {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            }
        });
    }
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
pub fn run(command: &mut Command) -> String {
    try_run(command).unwrap_or_else(|error| panic!("{error}"))
}

/// Like [`run`], but returns the command, its status and its output as an error.
pub fn try_run(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{command:?}: {}\n{stdout}{}", output.status, stderr.trim()));
    }
    Ok(stdout)
}

/// Returns the CPU time that all threads of a process have used.
#[must_use]
pub fn cpu_seconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let (_, fields) = stat.rsplit_once(") ").unwrap();
    let ticks = fields.split(' ').skip(11).take(2);
    ticks.map(|ticks| ticks.parse::<u64>().unwrap()).sum::<u64>() as f64 / 100.0
}

/// Returns the resident memory of a process, or 0 if it has exited.
#[must_use]
pub fn resident_bytes(pid: u32) -> u64 {
    memory_bytes(pid, "VmRSS:")
}

/// Returns the peak of [`resident_bytes`].
#[must_use]
pub fn peak_bytes(pid: u32) -> u64 {
    memory_bytes(pid, "VmHWM:")
}

/// Returns a field of `/proc/<pid>/status`, such as `VmPin:`, or 0 if the process has exited.
#[must_use]
pub fn memory_bytes(pid: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kilobytes = line.and_then(|line| line.trim().strip_suffix(" kB"));
    kilobytes.map_or(0, |text| text.trim().parse::<u64>().unwrap() << 10)
}
