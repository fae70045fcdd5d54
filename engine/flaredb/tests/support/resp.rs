//! A Redis connection that knows exactly what it sent and what it got.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use test_support::hosts::PASSWORD;
use test_support::wait::wait_for;

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Text(String),
    Error(String),
    Integer(i64),
    List(Vec<Reply>),
    Nil,
}

impl Reply {
    /// The text of a string reply; panics on any other, naming it.
    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Text(text) => text,
            other => panic!("not a text: {other:?}"),
        }
    }

    /// The items of a list reply; panics on any other, naming it.
    pub(crate) fn list(&self) -> &[Reply] {
        match self {
            Self::List(items) => items,
            other => panic!("not a list: {other:?}"),
        }
    }

    /// The number of an integer reply; panics on any other, naming it.
    pub(crate) fn integer(&self) -> i64 {
        match self {
            Self::Integer(number) => *number,
            other => panic!("not an integer: {other:?}"),
        }
    }
}

/// A connection to one node.
pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
}

impl Connection {
    /// Connects, and gives the password to a node on another host; a reply may take as long as
    /// `timeout`.
    pub(crate) fn open(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        let mut connection = Self { stream: BufReader::new(stream) };
        if !address.ip().is_loopback() {
            let reply = connection.call(&["AUTH", PASSWORD])?;
            assert_eq!(reply, Reply::Text("OK".to_owned()), "AUTH at {address}");
        }
        Ok(connection)
    }

    /// Sends raw bytes.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Waits for the next reply.
    pub(crate) fn receive(&mut self) -> io::Result<Reply> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let line = line.trim_end_matches("\r\n");
        let (kind, rest) = line.split_at_checked(1).unwrap_or(("", ""));
        let number =
            || rest.parse::<i64>().map_err(|_| io::Error::other(format!("reply {line:?}")));
        Ok(match kind {
            "+" => Reply::Text(rest.to_owned()),
            "-" => Reply::Error(rest.to_owned()),
            ":" => Reply::Integer(number()?),
            "_" => Reply::Nil,
            "$" if rest == "-1" => Reply::Nil,
            "*" if rest == "-1" => Reply::Nil,
            "$" => {
                let mut bytes = vec![0; usize::try_from(number()?).unwrap() + 2];
                self.stream.read_exact(&mut bytes)?;
                bytes.truncate(bytes.len() - 2);
                Reply::Text(String::from_utf8_lossy(&bytes).into_owned())
            }
            "*" => Reply::List((0..number()?).map(|_| self.receive()).collect::<Result<_, _>>()?),
            _ => return Err(io::Error::other(format!("reply {line:?}"))),
        })
    }

    /// Sends a command and waits for its reply.
    pub(crate) fn call(&mut self, words: &[&str]) -> io::Result<Reply> {
        self.send(&command(words))?;
        self.receive()
    }

    /// Repeats a command while the cluster is down or loading, and returns the first other reply,
    /// which may be an error. After `UNCERTAIN` it repeats only idempotent commands.
    #[track_caller]
    pub(crate) fn retry(&mut self, words: &[&str]) -> Reply {
        let is_idempotent =
            matches!(words, ["ACL" | "FLARE.ONCE" | "FLUSHALL", ..] | ["SET", _, _]);
        let is_retriable = |error: &str| match error.split(' ').next() {
            Some("CLUSTERDOWN" | "LOADING") => true,
            Some("UNCERTAIN") => is_idempotent,
            _ => false,
        };
        wait_for(&format!("{words:.80?} is served"), || match self.call(words).unwrap() {
            Reply::Error(error) if is_retriable(&error) => Err(error),
            reply => Ok(reply),
        })
    }

    /// Whether the other end closes the connection (after any bytes) before the timeout.
    pub(crate) fn is_closed_soon(&mut self) -> bool {
        let mut rest = Vec::new();
        match self.stream.read_to_end(&mut rest) {
            Ok(_) => true,
            Err(error) => error.kind() == ErrorKind::ConnectionReset,
        }
    }
}

/// A command as RESP bytes.
pub(crate) fn command(words: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
    }
    bytes
}

/// The slot of a key without a tag: CRC-16/XMODEM, bit by bit.
pub(crate) fn slot(key: &str) -> u16 {
    let mut crc = 0u16;
    for byte in key.bytes() {
        crc ^= u16::from(byte) << 8;
        for _ in 0..8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
        }
    }
    crc % 16_384
}
