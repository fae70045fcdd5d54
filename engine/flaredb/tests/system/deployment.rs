//! Runs nodes as operators deploy them, and moves data in and out.

mod backup_users;
mod backups;
mod certificates;
mod data;
mod file_systems;
mod host;
mod kubernetes;
mod memory;
mod round_trip;
mod security;
mod settings;
mod strangers;

use std::fs;
use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use test_support::ports;
use test_support::process::Process;
use test_support::resp::{Connection, Reply, ask, connect};
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::node::PROGRAM;
use crate::support::tools;

/// The files and addresses of a one-node cluster.
struct Site {
    dir: TempDir,
    client: SocketAddr,
    peer: SocketAddr,
}

impl Site {
    fn new() -> Self {
        let dir = test_support::temp_dir();
        Self { dir, client: ports::address(), peer: ports::address() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Adds `start` to `command`, with a file that has `settings` and defaults for the others.
    fn command(&self, mut command: Command, settings: &str) -> Command {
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
    fn start(&self, command: Command, settings: &str) -> Process {
        let mut node = Process::spawn(self.command(command, settings), &self.path("log"));
        wait_for("the node serves", || {
            assert!(node.is_running(), "the node exited");
            ask(self.client, &["GET", "absent"]).is_ok_and(|reply| reply == Reply::Nil)
        });
        node
    }

    fn connect(&self) -> Connection {
        connect(self.client)
    }

    fn call(&self, line: &str) -> Reply {
        self.connect().run(line)
    }
}

fn flaredb() -> Command {
    Command::new(PROGRAM)
}

fn flaredb_in(dir: &Path) -> Command {
    let mut command = flaredb();
    command.current_dir(dir);
    command
}

/// Runs a command to its end. Returns its exit code and output.
fn run(command: &mut Command) -> (i32, String) {
    let output = command.output().unwrap();
    (output.status.code().unwrap(), tools::text(&output))
}

/// Asserts that `output` has `expected`, and prints the line.
#[track_caller]
fn shows(output: &str, expected: &str) {
    let line = output.lines().find(|line| line.contains(expected));
    println!("{}", line.unwrap_or_else(|| panic!("no `{expected}` in:\n{output}")));
}
