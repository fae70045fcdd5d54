//! A client that pipelines without waiting is throttled and still gets every reply.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr};
use std::thread;

use flaredb::resp::reply::put_command;
use test_support::resp::{Reply, connect};
use test_support::wait::wait_for;

use crate::common::one_node::{address, start, wait_until_ready};

/// A core saves up to four seconds of this rate.
const RATE: u64 = 1 << 20;

/// Sends `seconds` times the rate in one write, half-closes the connection, and expects every reply
/// in order. The commands are cheap, or a slow disk or CPU would set the pace.
fn flood(addr: SocketAddr, counter: &[u8], seconds: u64) {
    let (mut commands, mut expected) = (Vec::new(), String::from("+OK\r\n"));
    put_command(&mut commands, &[b"SET", counter, b"0"]);
    for count in 1..=seconds {
        while (commands.len() as u64) < count * RATE {
            put_command(&mut commands, &[b"HEXISTS", b"none", &[b'f'; 16_000]]);
            expected.push_str(":0\r\n");
        }
        put_command(&mut commands, &[b"INCR", counter]);
        expected.push_str(&format!(":{count}\r\n"));
    }
    // More empty lines than the server parses at once. They get no reply.
    commands.extend(b"\r\n".repeat(5000));
    put_command(&mut commands, &[b"PING"]);
    expected.push_str("+PONG\r\n");
    let (mut stream, mut replies) = (test_support::connect(addr), String::new());
    stream.write_all(&commands).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream.read_to_string(&mut replies).unwrap();
    assert!(replies == expected, "replies are missing or out of order");
}

#[test]
fn a_flood_is_paced_only_while_others_ask() {
    let dir = test_support::temp_dir();
    let addr = address();
    let node = start(dir.path(), addr, &format!("limits.throttle_bytes_per_second = {RATE}"));
    let pauses = |core: usize| node.view().shards()[core].throttle_pauses.read();
    // Connections are assigned round-robin, so this one goes to core 0.
    let mut interactive = connect(addr);
    wait_until_ready(&mut interactive);
    flood(addr, b"a", 8);
    assert_eq!(pauses(0) + pauses(1), 0);

    // Each round floods both cores, so that neither saves up while the other is paced.
    wait_for("both cores pace a flood", || {
        let floods = [b"a", b"b"].map(|counter| thread::spawn(move || flood(addr, counter, 2)));
        while !floods.iter().all(thread::JoinHandle::is_finished) {
            assert_eq!(interactive.run("EXISTS none"), Reply::Integer(0));
        }
        floods.into_iter().for_each(|flood| flood.join().unwrap());
        pauses(0) > 0 && pauses(1) > 0
    });
    node.shutdown();
}
