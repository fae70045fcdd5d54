//! Connections that the server closes: idle, killed, over the limit or malformed.

use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use test_support::resp::{Connection, Value, connect};
use test_support::wait::wait_for;

use crate::common::one_node::{address, start};

#[test]
fn only_killed_and_idle_clients_are_disconnected() {
    let dir = test_support::temp_dir();
    let addr = address();
    let node = start(dir.path(), addr, "");
    // On both cores.
    let mut clients = [0; 4].map(|_| connect(addr));
    let ids = clients.each_mut().map(|client| client.run("CLIENT ID").integer());
    let [killer, first, second, idle] = &mut clients;
    assert_eq!(killer.run_exact(&format!("CLIENT KILL ID {}", ids[1])), ":1");
    assert_eq!(first.read_until_closed().unwrap(), b"");
    let at = second.local_addr();
    assert_eq!(killer.run_exact(&format!("CLIENT KILL {at}")), "+OK");
    assert_eq!(second.read_until_closed().unwrap(), b"");

    assert_eq!(killer.run_exact("CONFIG SET timeout 1"), "+OK");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| assert_eq!(idle.read_until_closed().unwrap(), b""));
        while !waiting.is_finished() {
            assert_eq!(killer.run_exact("PING"), "+PONG");
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    assert_eq!(killer.run_exact("PING"), "+PONG");
    node.shutdown();
}

#[test]
fn a_client_over_the_limit_gets_an_error() {
    let dir = test_support::temp_dir();
    let addr = address();
    let node = start(dir.path(), addr, "limits.connections_max = 2");
    let mut clients = [0; 2].map(|_| connect(addr));
    for client in &mut clients {
        assert_eq!(client.run_exact("PING"), "+PONG");
    }
    let refusal = io::read_to_string(test_support::connect(addr)).unwrap();
    assert_eq!(refusal, "-ERR max number of clients reached\r\n");
    let Value::Scalar(b'$', info) = clients[0].run_exact("INFO") else { panic!("not a string") };
    let info = String::from_utf8(info).unwrap();
    assert!(info.contains("maxclients:2\r\n") && info.contains("rejected_connections:1\r\n"));
    drop(clients);
    wait_for("a client is accepted again", || {
        !Connection::open(addr, Duration::from_millis(100)).unwrap().is_closed_soon()
    });
    node.shutdown();
}

#[test]
fn a_protocol_error_is_delivered_before_the_connection_closes() {
    let dir = test_support::temp_dir();
    let addr = address();
    let node = start(dir.path(), addr, "");
    let (mut client, mut replies) = (test_support::connect(addr), String::new());
    client.write_all(b"PING\r\n*x\r\nPING\r\n").unwrap();
    client.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, "+PONG\r\n-ERR Protocol error: invalid multibulk length\r\n");
    node.shutdown();
}

#[test]
fn a_command_sent_byte_by_byte_gets_a_reply() {
    let dir = test_support::temp_dir();
    let addr = address();
    let node = start(dir.path(), addr, "");
    let mut client = connect(addr);
    for byte in b"*2\r\n$4\r\nECHO\r\n$5\r\nhello\r\n" {
        client.send(&[*byte]).unwrap();
        std::thread::sleep(Duration::from_millis(2));
    }
    assert_eq!(client.receive_exact().unwrap(), "$hello");
    assert_eq!(client.run_exact("PING"), "+PONG");
    node.shutdown();
}
