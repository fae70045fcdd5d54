//! Connections that the server closes: idle, killed, over the limit or malformed.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use flaredb::config::{LimitsEntry, Partial};
use flaredb::resp::reply::Reply;
use test_support::connect;
use test_support::wait::wait_for;

use crate::common::one_node::{address, ask, start, wait_for_end};

#[test]
fn only_killed_and_idle_clients_are_disconnected() {
    let folder = test_support::temp_dir();
    let addr = address();
    let node = start(folder.path(), addr, Partial::default());
    // On both cores.
    let mut clients = [0; 4].map(|_| connect(addr));
    let ids = clients.each_mut().map(|client| match ask(client, "CLIENT ID") {
        Reply::Integer(id) => id,
        other => panic!("{other:?}"),
    });
    let [killer, first, second, idle] = &mut clients;
    assert_eq!(ask(killer, &format!("CLIENT KILL ID {}", ids[1])), Reply::Integer(1));
    wait_for_end(first);
    let at = second.local_addr().unwrap();
    assert_eq!(ask(killer, &format!("CLIENT KILL {at}")), Reply::Status(b"OK".into()));
    wait_for_end(second);

    assert_eq!(ask(killer, "CONFIG SET timeout 1"), Reply::Status(b"OK".into()));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| wait_for_end(idle));
        while !waiting.is_finished() {
            assert_eq!(ask(killer, "PING"), Reply::Status(b"PONG".into()));
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    assert_eq!(ask(killer, "PING"), Reply::Status(b"PONG".into()));
    node.shutdown();
}

#[test]
fn a_client_over_the_limit_gets_an_error() {
    let folder = test_support::temp_dir();
    let addr = address();
    let limits = LimitsEntry { connections_max: Some(2), ..LimitsEntry::default() };
    let node = start(folder.path(), addr, Partial { limits: Some(limits), ..Partial::default() });
    let mut clients = [0; 2].map(|_| connect(addr));
    for client in &mut clients {
        assert_eq!(ask(client, "PING"), Reply::Status(b"PONG".into()));
    }
    let mut told = String::new();
    connect(addr).read_to_string(&mut told).unwrap();
    assert_eq!(told, "-ERR max number of clients reached\r\n");
    let Reply::Bulk(info) = ask(&mut clients[0], "INFO") else { panic!("no text") };
    let info = String::from_utf8(info).unwrap();
    assert!(info.contains("maxclients:2\r\n") && info.contains("rejected_connections:1\r\n"));
    drop(clients);
    wait_for("a client is accepted again", || {
        let stream = connect(addr);
        stream.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        (&stream).read_to_string(&mut String::new()).is_err()
    });
    node.shutdown();
}

#[test]
fn a_protocol_error_is_delivered_before_the_connection_closes() {
    let folder = test_support::temp_dir();
    let addr = address();
    let node = start(folder.path(), addr, Partial::default());
    let (mut client, mut told) = (connect(addr), String::new());
    client.write_all(b"PING\r\n*x\r\nPING\r\n").unwrap();
    client.read_to_string(&mut told).unwrap();
    assert_eq!(told, "+PONG\r\n-ERR Protocol error: invalid multibulk length\r\n");
    node.shutdown();
}

#[test]
fn a_command_sent_byte_by_byte_gets_a_reply() {
    let folder = test_support::temp_dir();
    let addr = address();
    let node = start(folder.path(), addr, Partial::default());
    let mut client = connect(addr);
    for byte in b"*2\r\n$4\r\nECHO\r\n$5\r\nhello\r\n" {
        client.write_all(&[*byte]).unwrap();
        std::thread::sleep(Duration::from_millis(2));
    }
    let mut answer = [0; 11];
    client.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"$5\r\nhello\r\n");
    assert_eq!(ask(&mut client, "PING"), Reply::Status(b"PONG".into()));
    node.shutdown();
}
