//! Server child processes, temporary directories and loopback ports.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::error::{BenchError, Context};
use crate::machine;
use crate::wait::poll;

const LOG_TAIL_LINES: usize = 20;

/// A server process; dropping it kills it.
#[derive(Debug)]
pub(crate) struct Server {
    name: &'static str,
    child: Child,
    log: PathBuf,
    is_forking: bool,
}

impl Server {
    /// Starts a program whose output is appended to `log`.
    pub(crate) fn start(
        name: &'static str,
        command: &mut Command,
        log: PathBuf,
    ) -> Result<Self, BenchError> {
        Self::spawn(name, command.stdin(Stdio::null()).stdout(open_log(&log)?), log)
    }

    /// Starts a program that works in child processes, and ends with them upon `SIGQUIT`.
    pub(crate) fn start_forking(
        name: &'static str,
        command: &mut Command,
        log: PathBuf,
    ) -> Result<Self, BenchError> {
        let mut server = Self::start(name, command, log)?;
        server.is_forking = true;
        Ok(server)
    }

    /// Starts a program with pipes as its standard input and output.
    pub(crate) fn start_piped(
        name: &'static str,
        command: &mut Command,
        log: PathBuf,
    ) -> Result<(Self, ChildStdin, ChildStdout), BenchError> {
        let mut server =
            Self::spawn(name, command.stdin(Stdio::piped()).stdout(Stdio::piped()), log)?;
        match server.child.stdin.take().zip(server.child.stdout.take()) {
            Some((input, output)) => Ok((server, input, output)),
            None => Err(server.failed("has no pipes".to_owned())),
        }
    }

    fn spawn(name: &'static str, command: &mut Command, log: PathBuf) -> Result<Self, BenchError> {
        let child = command.stderr(open_log(&log)?).spawn().context(format!("starting {name}"))?;
        Ok(Self { name, child, log, is_forking: false })
    }

    /// Ends the process at once and waits for it, unless it has already exited.
    pub(crate) fn kill(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            let signal = if self.is_forking { Signal::QUIT } else { Signal::KILL };
            let _ = kill_process(Pid::from_child(&self.child), signal);
        }
        let _ = self.child.wait();
    }

    /// Returns its CPU seconds so far.
    pub(crate) fn cpu_seconds(&self) -> f64 {
        let pid = self.child.id();
        let children = if self.is_forking { machine::children_cpu_seconds(pid) } else { 0.0 };
        machine::cpu_seconds(pid) + children
    }

    /// Returns the bytes that it has written to disk so far.
    pub(crate) fn written_bytes(&self) -> u64 {
        machine::written_bytes(self.child.id())
    }

    /// Returns the bytes that it has read from disk so far.
    pub(crate) fn read_bytes(&self) -> u64 {
        machine::read_bytes(self.child.id())
    }

    /// Returns its resident memory, in bytes.
    pub(crate) fn resident_bytes(&self) -> u64 {
        machine::resident_bytes(self.child.id())
    }

    pub(crate) fn peak_resident_bytes(&self) -> u64 {
        machine::proc_number(&format!("{}/status", self.child.id()), "VmHWM") * 1024
    }

    /// Waits until `ready` returns true. Fails if the server exits, or after 30 s.
    pub(crate) fn wait_until(&mut self, mut ready: impl FnMut() -> bool) -> Result<(), BenchError> {
        let until = Instant::now() + Duration::from_secs(30);
        while !ready() {
            self.check_running()?;
            if Instant::now() > until {
                return Err(self.failed("was not ready within 30 s".to_owned()));
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Fails if the server has exited.
    pub(crate) fn check_running(&mut self) -> Result<(), BenchError> {
        match self.exit_status()? {
            Some(status) => Err(self.failed(format!("exited with {status}"))),
            None => Ok(()),
        }
    }

    /// Waits until the process exits with 0. `what` names it in errors.
    pub(crate) fn wait_for_success(
        &mut self,
        what: &str,
        timeout: Duration,
    ) -> Result<(), BenchError> {
        poll(what, Duration::from_millis(10), timeout, || match self.exit_status()? {
            Some(status) if !status.success() => {
                Err(BenchError::Usage(format!("{what} failed with {status}:\n{}", self.log_tail())))
            }
            status => Ok(status.is_some()),
        })
    }

    fn exit_status(&mut self) -> Result<Option<ExitStatus>, BenchError> {
        self.child.try_wait().context("checking whether the server is running")
    }

    /// Returns the last lines of its output.
    pub(crate) fn log_tail(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines = Vec::from_iter(text.lines());
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }

    /// Returns an error that names the log file.
    pub(crate) fn failed(&self, what: String) -> BenchError {
        BenchError::Server { server: self.name, what, log: self.log.clone() }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

fn open_log(path: &Path) -> Result<File, BenchError> {
    File::options()
        .create(true)
        .append(true)
        .open(path)
        .context(format!("opening {}", path.display()))
}

/// A temporary directory, removed on drop.
#[derive(Debug)]
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    /// Creates a uniquely named directory in `parent`.
    pub(crate) fn new(parent: &Path, name: &str) -> Result<Self, BenchError> {
        let stamp = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .map_or(0, |d| d.as_nanos());
        let path = parent.join(format!("bench-{name}-{}-{stamp}", std::process::id()));
        fs::create_dir_all(&path).context(format!("creating {}", path.display()))?;
        Ok(Self(path))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // A failed cleanup must not discard the results.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Finds a program on PATH.
pub(crate) fn on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|candidate| candidate.is_file())
}

/// Returns distinct loopback ports that are currently free.
pub(crate) fn free_ports(count: usize) -> Result<Vec<u16>, BenchError> {
    let held: Result<Vec<TcpListener>, _> =
        (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect();
    let held = held.context("finding free ports")?;
    let ports: Result<Vec<u16>, _> =
        held.iter().map(|l| l.local_addr().map(|a| a.port())).collect();
    ports.context("finding free ports")
}

/// The address of a port on loopback.
pub(crate) fn local(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

pub(crate) fn is_listening(address: SocketAddr) -> bool {
    TcpStream::connect_timeout(&address, Duration::from_millis(200)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_ends_is_noticed() {
        let dir = Scratch::new(&std::env::temp_dir(), "process").unwrap();
        let log = dir.path().join("x.log");
        let mut command = Command::new("false");
        let mut server = Server::start("false", &mut command, log).unwrap();
        let error = server.wait_until(|| false).unwrap_err().to_string();
        assert!(error.contains("exited with"), "{error}");
    }

    #[test]
    fn the_cpu_time_of_a_forking_server_includes_its_children() {
        let dir = Scratch::new(&std::env::temp_dir(), "forking").unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "trap 'kill $!; exit' QUIT; yes > /dev/null & wait"]);
        let mut server = Server::start_forking("sh", &mut command, dir.path().join("x")).unwrap();
        let pid = server.child.id();
        server.wait_until(|| machine::children_cpu_seconds(pid) > 0.05).unwrap();
        assert!(server.cpu_seconds() > machine::cpu_seconds(pid) + 0.05);
    }

    #[test]
    fn scratch_leaves_nothing_behind() {
        let dir = Scratch::new(&std::env::temp_dir(), "scratch").unwrap();
        let path = dir.path().to_owned();
        fs::write(path.join("x"), "y").unwrap();
        drop(dir);
        assert!(!path.exists());
    }

    #[test]
    fn free_ports_differ() {
        let mut ports = free_ports(8).unwrap();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 8);
    }
}
