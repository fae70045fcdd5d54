//! A real Redis, for tests that hold FlareDB against it.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use flaredb::resp::reply::{Reply, put_command};
use tempfile::TempDir;
use test_support::ports;

/// A process, and a connection to it.
pub(crate) struct Redis {
    process: Child,
    stream: TcpStream,
    input: Vec<u8>,
    /// Whether it is newer than the version that FlareDB says it is.
    pub(crate) is_newer: bool,
    /// Where its files are.
    pub(crate) folder: TempDir,
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Redis {
    /// Starts one that works in this folder, and saves nothing by itself; none if it is not
    /// installed.
    pub(crate) fn start(folder: TempDir, arguments: &[&str]) -> Option<Self> {
        let Ok((process, stream)) = spawn(folder.path(), arguments) else {
            test_support::skip("redis-server is not installed");
            return None;
        };
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let mut redis = Self { process, stream, input: Vec::new(), is_newer: false, folder };
        while redis.ask(&[b"PING"]).starts_with(b"-LOADING") {
            std::thread::sleep(Duration::from_millis(5));
        }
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

/// A process that listens, with a connection.
fn spawn(folder: &Path, arguments: &[&str]) -> std::io::Result<(Child, TcpStream)> {
    let [port, bus] = [ports::address(), ports::address()];
    let mut process = Command::new("redis-server")
        .args(["--port", &port.port().to_string(), "--cluster-port", &bus.port().to_string()])
        .args(["--save", "", "--bind", "127.0.0.1"])
        .args(arguments)
        .arg("--dir")
        .arg(folder)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let started = Instant::now();
    loop {
        if let Ok(stream) = TcpStream::connect(port) {
            return Ok((process, stream));
        }
        if process.try_wait()?.is_some() || started.elapsed() > Duration::from_secs(20) {
            let _ = process.kill();
            let _ = process.wait();
            panic!("redis-server does not stay up");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}
