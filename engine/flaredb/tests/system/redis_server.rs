//! A real Redis, for tests that hold FlareDB against it.

use std::ffi::OsStr;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use flaredb::resp::reply::{Reply, put_command};
use tempfile::TempDir;
use test_support::process::Process;
use test_support::wait::wait_for;
use test_support::{find, ports};

use crate::support::node::ask;
use crate::support::resp;

/// A process, and a connection to it.
pub(crate) struct Redis {
    _process: Process,
    stream: TcpStream,
    input: Vec<u8>,
    /// Whether it is newer than the version that FlareDB says it is.
    pub(crate) is_newer: bool,
    /// Where its files are.
    pub(crate) directory: TempDir,
}

impl Redis {
    /// Starts one that works in this directory, and saves nothing by itself; none if it is not
    /// installed.
    pub(crate) fn start(directory: TempDir, arguments: &[&str]) -> Option<Self> {
        let (program, [address, bus]) = (find("redis-server")?, [(); 2].map(|()| ports::address()));
        let bus = bus.port().to_string();
        let arguments = [&["--cluster-port", &bus], arguments].concat();
        let _process = spawn(program, directory.path(), address, &arguments);
        let stream = test_support::connect(address);
        stream.set_nodelay(true).unwrap();
        let mut redis = Self { _process, stream, input: Vec::new(), is_newer: false, directory };
        let told = redis.ask(&[b"INFO", b"server"]);
        redis.is_newer = !told.windows(16).any(|part| part == b"redis_version:7.");
        Some(redis)
    }

    /// The reply to a command, as it came.
    pub(crate) fn ask(&mut self, args: &[&[u8]]) -> Vec<u8> {
        let mut command = Vec::new();
        put_command(&mut command, args);
        self.send(&command)
    }

    /// The reply to a command that is written in a protocol already.
    pub(crate) fn send(&mut self, command: &[u8]) -> Vec<u8> {
        self.stream.write_all(command).unwrap();
        loop {
            if let Some((_, length)) = Reply::parse(&self.input).unwrap() {
                return self.input.drain(..length).collect();
            }
            let mut buffer = [0; 65_536];
            let length = self.stream.read(&mut buffer).unwrap();
            assert_ne!(length, 0, "Redis closed the connection");
            self.input.extend_from_slice(&buffer[..length]);
        }
    }
}

/// Starts Redis or Valkey without automatic saves, and waits until it has loaded its `dump.rdb`.
pub(crate) fn spawn(
    program: impl AsRef<OsStr>,
    directory: &Path,
    address: SocketAddr,
    arguments: &[&str],
) -> Process {
    let mut command = Command::new(program);
    command.args(["--bind", "127.0.0.1", "--save", "", "--port", &address.port().to_string()]);
    command.args(arguments).current_dir(directory);
    let mut process = Process::spawn(command, &directory.join("redis.log"));
    wait_for("Redis replies", || {
        assert!(process.is_running(), "Redis has exited");
        ask(address, &["PING"]).is_ok_and(|reply| reply == resp::Reply::Text("PONG".into()))
    });
    process
}
