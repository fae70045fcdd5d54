//! A client that pipelines without waiting is throttled and still gets every reply.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use flaredb::config::{LimitsEntry, Partial};
use flaredb::resp::reply::{Reply, put_command};

use crate::common::one_node::{address, ask, connect, start, wait_until_ready};

const RATE: u64 = 1 << 20;

/// Says in one go what takes eight seconds at that rate, twice what a core saves, then that this
/// was all; expects every answer in its place. It is little work: a slow disk or processor would be
/// pace enough.
fn flood(addr: SocketAddr) {
    let (mut commands, mut expected) = (Vec::new(), String::from("+OK\r\n"));
    put_command(&mut commands, &[b"SET", b"count", b"0"]);
    for count in 1..=8 {
        while (commands.len() as u64) < count * RATE {
            put_command(&mut commands, &[b"HEXISTS", b"none", &[b'f'; 16_000]]);
            expected.push_str(":0\r\n");
        }
        put_command(&mut commands, &[b"INCR", b"count"]);
        expected.push_str(&format!(":{count}\r\n"));
    }
    // More than is taken in one go, and nothing comes of it.
    commands.extend(b"\r\n".repeat(5000));
    put_command(&mut commands, &[b"PING"]);
    expected.push_str("+PONG\r\n");
    let (mut stream, mut answers) = (connect(addr), String::new());
    stream.write_all(&commands).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream.read_to_string(&mut answers).unwrap();
    assert!(answers == expected, "answers are missing or out of order");
}

#[test]
fn a_flood_is_paced_only_while_others_ask() {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let addr = address();
    let limits = LimitsEntry { flood_bytes_per_second: Some(RATE), ..LimitsEntry::default() };
    let node = start(folder.path(), addr, Partial { limits: Some(limits), ..Partial::default() });
    let pauses = |core: usize| node.view().shards()[core].flood_pauses.read();
    // The cores take turns: this one comes to the first.
    let mut modest = connect(addr);
    wait_until_ready(&mut modest);
    flood(addr);
    assert_eq!(pauses(0) + pauses(1), 0);

    let started = Instant::now();
    while pauses(0) == 0 || pauses(1) == 0 {
        assert!(started.elapsed() < Duration::from_secs(60), "a flood is never paced");
        let flooding = thread::spawn(move || flood(addr));
        while !flooding.is_finished() {
            assert_eq!(ask(&mut modest, "EXISTS none"), Reply::Integer(0));
        }
        flooding.join().unwrap();
    }
    node.shutdown();
}
