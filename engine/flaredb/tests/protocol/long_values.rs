//! Large values are delivered in request order over real sockets.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::LazyLock;
use std::time::Duration;

use flaredb::resp::reply::put_command;
use test_support::connect;

use crate::common::one_node::{address, start, wait_until_ready};

/// Lengths around the thresholds at which replies share a value and are sent in chunks.
const LENGTHS: [usize; 7] = [5, 16_300, 16_384, 65_536, 65_537, 262_144, 1 << 20];

/// Commands and their expected replies.
#[derive(Default)]
struct Transcript {
    sent: Vec<u8>,
    expected: Vec<u8>,
}

impl Transcript {
    fn push(&mut self, words: &[&[u8]], reply: &[u8]) {
        put_command(&mut self.sent, words);
        self.expected.extend_from_slice(reply);
    }

    /// Sends the commands from another thread, and compares the replies.
    fn verify(self, mut stream: TcpStream, pause: Duration) {
        let mut writer = stream.try_clone().unwrap();
        let sent = self.sent;
        let sender = std::thread::spawn(move || {
            writer.write_all(&sent).unwrap();
            writer.shutdown(Shutdown::Write).unwrap();
        });
        let (mut got, mut chunk) = (Vec::new(), vec![0; 100_000]);
        loop {
            std::thread::sleep(pause);
            match stream.read(&mut chunk).unwrap() {
                0 => break,
                length => got.extend_from_slice(&chunk[..length]),
            }
        }
        sender.join().unwrap();
        let differs = || got.iter().zip(&self.expected).position(|(a, b)| a != b);
        let lengths = (got.len(), self.expected.len());
        assert!(got == self.expected, "{:?} {lengths:?}", differs());
    }
}

fn value(length: usize) -> &'static [u8] {
    static BYTES: LazyLock<Vec<u8>> = LazyLock::new(|| {
        (0..1u32 << 20).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect()
    });
    &BYTES[..length]
}

fn bulk(value: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat()
}

/// A node that has a value of each length.
fn node(dir: &tempfile::TempDir) -> (flaredb::server::node::Node, SocketAddr) {
    let client = address();
    let node = start(dir.path(), client, "");
    let mut transcript = Transcript::default();
    for length in LENGTHS {
        transcript.push(&[b"SET", format!("{{x}}{length}").as_bytes(), value(length)], b"+OK\r\n");
    }
    wait_until_ready(&mut test_support::resp::connect(client));
    transcript.verify(connect(client), Duration::ZERO);
    (node, client)
}

#[test]
fn long_values_come_whole_and_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let (_node, client) = node(&dir);
    // A fast reader and a slow one. Both half-close after their last command.
    for pause in [Duration::ZERO, Duration::from_millis(2)] {
        let mut transcript = Transcript::default();
        for round in 0..3 {
            for length in LENGTHS {
                let key = format!("{{x}}{length}");
                let long = bulk(value(length));
                transcript.push(&[b"GET", key.as_bytes()], &long);
                transcript.push(&[b"PING"], b"+PONG\r\n");
                let note = format!("{round}-{length}");
                transcript.push(&[b"SET", b"{x}note", note.as_bytes()], b"+OK\r\n");
                transcript.push(&[b"GET", b"{x}note"], &bulk(note.as_bytes()));
                transcript.push(&[b"MULTI"], b"+OK\r\n");
                transcript.push(&[b"GET", key.as_bytes()], b"+QUEUED\r\n");
                transcript.push(&[b"EXEC"], &[b"*1\r\n", &long[..]].concat());
            }
        }
        transcript.push(&[b"QUIT"], b"+OK\r\n");
        transcript.verify(connect(client), pause);
    }
}

#[test]
fn many_long_values_are_not_too_many_for_who_takes_them() {
    let dir = tempfile::tempdir().unwrap();
    let (_node, client) = node(&dir);
    let mut transcript = Transcript::default();
    // Short replies make the server underestimate the long ones that follow.
    for _ in 0..300 {
        transcript.push(&[b"GET", b"{x}5"], &bulk(value(5)));
    }
    let long = bulk(value(1 << 20));
    for _ in 0..128 {
        transcript.push(&[b"GET", b"{x}1048576"], &long);
    }
    transcript.verify(connect(client), Duration::ZERO);
}
