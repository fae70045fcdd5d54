//! Redis and Valkey processes.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::{Reply, ask, connect, text};
use crate::process::Process;
use crate::wait::wait_for;
use crate::{find, ports, temp_dir};

/// A server on a loopback port, with its own directory and no automatic saves.
pub struct Redis {
    process: Option<Process>,
    program: PathBuf,
    options: String,
    address: SocketAddr,
    directory: TempDir,
}

impl Redis {
    /// Starts `redis-server` with options that are separated by spaces, or [skips](crate::skip).
    pub fn start(options: &str) -> Option<Self> {
        Some(Self::start_program(&find("redis-server")?, options))
    }

    /// Like [`Self::start`], with another program.
    pub fn start_program(program: &Path, options: &str) -> Self {
        // The second port is the cluster bus.
        let address = (Ipv4Addr::LOCALHOST, ports::port_with(&[10_000])).into();
        let (program, options) = (program.to_owned(), options.to_owned());
        let mut redis = Self { process: None, program, options, address, directory: temp_dir() };
        redis.restart();
        redis
    }

    /// Returns the client address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the path of the RDB file that the server saves and loads.
    pub fn dump_file(&self) -> PathBuf {
        self.directory.path().join("dump.rdb")
    }

    /// Kills the process.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Kills the process, starts it again, and waits until it has loaded its RDB file.
    pub fn restart(&mut self) {
        assert!(self.try_restart(), "Redis has exited");
    }

    /// Like [`Self::restart`], but returns `false` if the new process exits.
    pub fn try_restart(&mut self) -> bool {
        self.kill();
        let (mut command, port) = (Command::new(&self.program), self.address.port().to_string());
        command.args(["--bind", "127.0.0.1", "--save", "", "--port", &port]);
        command.args(self.options.split_whitespace()).current_dir(&self.directory);
        let log = self.directory.path().join("redis.log");
        let process = self.process.insert(Process::spawn(command, &log));
        let replies = || ask(self.address, &["PING"]).is_ok_and(|reply| reply == text("PONG"));
        wait_for("Redis replies or exits", || !process.is_running() || replies());
        process.is_running()
    }

    /// Runs commands that are separated by commas and must succeed, as one pipeline on a new
    /// connection. Returns the last reply.
    #[track_caller]
    pub fn run(&self, lines: &str) -> Reply {
        let lines = Vec::from_iter(lines.split_terminator(','));
        let mut replies = connect(self.address).pipeline(&lines);
        assert_eq!(replies.iter().find(|reply| reply.contains_error()), None);
        replies.pop().unwrap()
    }

    /// Waits until the reply to `line` contains `part`.
    #[track_caller]
    pub fn wait_for_reply(&self, line: &str, part: &str) {
        wait_for(&format!("{line} has `{part}`"), || self.run(line).text().contains(part));
    }
}
