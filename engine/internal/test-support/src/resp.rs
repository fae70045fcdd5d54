//! The RESP client of the tests, and Redis processes to compare FlareDB with.
//!
//! The client shares no code with the server, and never reconnects or follows a redirect. Most
//! tests read replies as [`Reply`]. Those that check the wire format read them as [`Value`].

mod redis;
mod reply;
mod value;

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

pub use self::redis::Redis;
pub use self::reply::{Reply, text};
pub use self::value::Value;
use crate::hosts::PASSWORD;
use crate::wait::{TIMEOUT, wait_for};

/// A connection to one server. Methods that return no `Result` panic on an I/O error.
pub struct Connection {
    stream: BufReader<TcpStream>,
}

impl Connection {
    /// Connects, and authenticates if the server is on another host. `timeout` limits each read
    /// and write.
    pub fn open(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        let mut connection = Self { stream: BufReader::new(stream) };
        if !address.ip().is_loopback() {
            assert_eq!(connection.call(&["AUTH", PASSWORD])?, text("OK"), "AUTH at {address}");
        }
        Ok(connection)
    }

    /// Returns the client's own address.
    pub fn local_addr(&self) -> SocketAddr {
        self.stream.get_ref().local_addr().unwrap()
    }

    /// Sends raw bytes.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Waits for the next reply.
    pub fn receive(&mut self) -> io::Result<Reply> {
        self.receive_exact()?.try_into()
    }

    /// Like [`Self::receive`], but keeps the wire format.
    pub fn receive_exact(&mut self) -> io::Result<Value> {
        Value::read(&mut self.stream)
    }

    /// Sends a command and waits for its reply.
    pub fn call(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        self.send(&command(words))?;
        self.receive()
    }

    /// Like [`Self::call`], but keeps the wire format.
    #[track_caller]
    pub fn call_exact(&mut self, words: &[&[u8]]) -> Value {
        self.send(&command(words)).and_then(|()| self.receive_exact()).unwrap()
    }

    /// Sends a command whose words are separated by spaces, and waits for its reply.
    #[track_caller]
    pub fn run(&mut self, line: &str) -> Reply {
        self.run_exact(line).try_into().unwrap()
    }

    /// Like [`Self::run`], but keeps the wire format.
    #[track_caller]
    pub fn run_exact(&mut self, line: &str) -> Value {
        self.send(&commands([line])).and_then(|()| self.receive_exact()).unwrap()
    }

    /// Like [`Self::run`], but panics if the reply contains an error.
    #[track_caller]
    pub fn run_ok(&mut self, line: &str) -> Reply {
        let reply = self.run(line);
        assert!(!reply.contains_error(), "{line:.100}: {reply}");
        reply
    }

    /// Like [`Self::run`], but sends all lines before it reads any reply.
    #[track_caller]
    pub fn pipeline(&mut self, lines: &[impl AsRef<str>]) -> Vec<Reply> {
        self.send(&commands(lines)).unwrap();
        lines.iter().map(|_| self.receive().unwrap()).collect()
    }

    /// Repeats a command while the cluster is down or loading, and returns the first other reply,
    /// which may be an error. After `UNCERTAIN` it repeats only idempotent commands.
    #[track_caller]
    pub fn retry(&mut self, words: &[&str]) -> Reply {
        let is_idempotent =
            matches!(words, ["ACL" | "FLARE.ONCE" | "FLUSHALL", ..] | ["SET", _, _]);
        wait_for(&format!("{words:.80?} is served"), || {
            let reply = self.call(words).unwrap();
            match reply.error_code() {
                Some("CLUSTERDOWN" | "LOADING") => Err(reply),
                Some("UNCERTAIN") if is_idempotent => Err(reply),
                _ => Ok(reply),
            }
        })
    }

    /// Returns the bytes that arrive until the server closes or resets the connection.
    pub fn read_until_closed(&mut self) -> io::Result<Vec<u8>> {
        let mut rest = Vec::new();
        match self.stream.read_to_end(&mut rest) {
            Err(error) if error.kind() != ErrorKind::ConnectionReset => Err(error),
            _ => Ok(rest),
        }
    }

    /// Returns whether the server closes the connection, after any bytes, before the timeout.
    pub fn is_closed_soon(&mut self) -> bool {
        self.read_until_closed().is_ok()
    }
}

/// Opens a connection with the default timeout, or panics.
#[track_caller]
pub fn connect(address: SocketAddr) -> Connection {
    Connection::open(address, TIMEOUT).unwrap()
}

/// Sends one command on a new connection.
pub fn ask(address: SocketAddr, words: &[&str]) -> io::Result<Reply> {
    Connection::open(address, Duration::from_secs(5))?.call(words)
}

/// Encodes a command.
pub fn command(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        write!(bytes, "${}\r\n", word.len()).unwrap();
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Encodes each line as a command whose words are separated by spaces.
pub fn commands(lines: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<u8> {
    let encode = |line: &str| command(&Vec::from_iter(line.split(' ')));
    Vec::from_iter(lines.into_iter().map(|line| encode(line.as_ref()))).concat()
}

/// Returns the slot of a key without a hash tag: CRC-16/XMODEM, bit by bit.
pub fn slot(key: &str) -> u16 {
    let mut crc = 0u16;
    for byte in key.bytes() {
        crc ^= u16::from(byte) << 8;
        for _ in 0..8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
        }
    }
    crc % 16_384
}
