//! One node that is configured as an operator would, and the commands that run against it.

use std::fs;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::process::Stdio;

use tempfile::TempDir;
use test_support::ports;
use test_support::process::Process;
use test_support::resp::{Connection, Reply, ask, connect};
use test_support::wait::wait_for;

use super::node::PROGRAM;
use super::tools;

/// The files and addresses of a one-node cluster.
pub(crate) struct Site {
    pub(crate) dir: TempDir,
    pub(crate) client: SocketAddr,
    pub(crate) peer: SocketAddr,
}

impl Site {
    pub(crate) fn new() -> Self {
        let dir = test_support::temp_dir();
        Self { dir, client: ports::address(), peer: ports::address() }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Adds `start` to `command`, with a file that has `settings` and defaults for the others.
    pub(crate) fn command(&self, mut command: Command, settings: &str) -> Command {
        let Self { client, peer, .. } = self;
        let defaults = format!(
            "node = 1\ncluster = 'site'\ndata = {:?}\ncores = 1\ngroups = 1\npin = false\n\
             log_sync = 'dsync'\nsegment_bytes = 8388608\n\
             nodes = [{{ id = 1, peer = '{peer}', client = '{client}' }}]",
            self.path("data")
        );
        let key = |line: &str| line.split(' ').next().map(str::to_owned);
        let kept = defaults.lines().filter(|line| settings.lines().all(|l| key(l) != key(line)));
        let text = Vec::from_iter(kept.chain(settings.lines())).join("\n");
        fs::write(self.path("node.toml"), text).unwrap();
        command.args(["start", "--config"]).arg(self.path("node.toml"));
        command
    }

    /// Starts the node and waits until it serves.
    pub(crate) fn start(&self, command: Command, settings: &str) -> Process {
        let mut node = Process::spawn(self.command(command, settings), &self.path("log"));
        wait_for("the node serves", || {
            assert!(node.is_running(), "the node exited");
            ask(self.client, &["GET", "absent"]).is_ok_and(|reply| reply == Reply::Nil)
        });
        node
    }

    pub(crate) fn connect(&self) -> Connection {
        connect(self.client)
    }

    pub(crate) fn call(&self, line: &str) -> Reply {
        self.connect().run(line)
    }
}

pub(crate) fn flaredb() -> Command {
    Command::new(PROGRAM)
}

pub(crate) fn flaredb_in(dir: &Path) -> Command {
    let mut command = flaredb();
    command.current_dir(dir);
    command
}

/// Runs a command to its end. Returns its exit code and output.
pub(crate) fn run(command: &mut Command) -> (i32, String) {
    let output = command.output().unwrap();
    (output.status.code().unwrap(), tools::text(&output))
}

/// Asserts that `output` has `expected`, and prints the line.
#[track_caller]
pub(crate) fn shows(output: &str, expected: &str) {
    let line = output.lines().find(|line| line.contains(expected));
    println!("{}", line.unwrap_or_else(|| panic!("no `{expected}` in:\n{output}")));
}

/// Restores `dump` from a file (`dump.rdb`), standard input (`-`) or a pipe (`/dev/stdin`).
pub(crate) fn restore(site: &Site, source: &str, dump: &[u8], flags: &[&str]) -> (i32, String) {
    fs::write(site.path("dump.rdb"), dump).unwrap();
    let mut restore = flaredb_in(site.dir.path());
    restore.args(["restore", "--at", &site.client.to_string(), source]).args(flags);
    restore.env("TMPDIR", site.dir.path()).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = restore.spawn().unwrap();
    // It need not read all of its input.
    let _ = child.stdin.take().unwrap().write_all(dump);
    let output = child.wait_with_output().unwrap();
    (output.status.code().unwrap(), tools::text(&output))
}
