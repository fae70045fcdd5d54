//! Clients that ask for large replies and do not read them.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;

use ranges::remote::{ConnectOptions, connect};
use ranges::{Client, Error, Failure};
use test_support::ports::port_with;
use test_support::process::{Process, peak_bytes};
use test_support::wait::wait_for;

use crate::node::spawn;
use crate::service::{Command, Store};

const VALUE_BYTES: usize = 1 << 20;

/// Starts a node with eight large values, under the keys `0` to `7`.
fn start(dir: &Path, port: u16) -> (Process, Client<Store>) {
    let text = format!("node = 1\ndata = 'data'\ncores = 1\nnodes.1 = '127.0.0.1:{}'", port + 100);
    fs::write(dir.join("node.toml"), text).unwrap();
    let node = spawn(dir, "start --config node.toml", "is up");
    let address = format!("127.0.0.1:{port}");
    let client = wait_for("a client connects", || connect(&address, ConnectOptions::new()).wait());
    for key in 0..8 {
        let put = || client.write(key.to_string(), Command::Put("v".repeat(VALUE_BYTES))).wait();
        wait_for("a value is stored", || put().map(drop));
    }
    (node, client)
}

fn send(port: u16, request: &str, body: &str) -> TcpStream {
    let mut stream = test_support::connect((Ipv4Addr::LOCALHOST, port + 200).into());
    write!(stream, "{request} HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    stream
}

fn status(stream: &TcpStream) -> u16 {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).unwrap();
    line.split(' ').nth(1).unwrap().parse().unwrap()
}

#[test]
fn unsent_http_replies_have_a_budget() {
    let (dir, port) = (test_support::temp_dir(), port_with(&[100, 200]));
    let (node, _) = start(dir.path(), port);
    let before = peak_bytes(node.pid());

    // Together they ask for over 2 GiB.
    let all_keys = Vec::from_iter((0..8).map(|key| format!(r#"{{"key": "{key}"}}"#))).join(",");
    let mut slow = Vec::from_iter((0..500).map(|_| send(port, "GET /v1/scan?timeout=10m", "")));
    let read_all = || send(port, "POST /v1/read?timeout=10m", &format!("[{all_keys}]"));
    let mut statuses = Vec::from_iter(slow.iter().map(status));
    // A scan that is refused frees its part of the budget.
    for _ in 0..40 {
        slow.push(read_all());
        statuses.extend(slow.last().map(status));
    }
    assert!(statuses.iter().all(|status| [200, 429].contains(status)), "{statuses:?}");
    assert!(statuses.contains(&200) && statuses.contains(&429), "{statuses:?}");
    let growth = peak_bytes(node.pid()) - before;
    println!("the node has grown by {} MiB", growth >> 20);
    assert!(growth < 400 << 20);

    // The node closes these connections after 30 s, so they may need replacing.
    for route in ["GET /v1/read/0", "GET /v1/watch/0", "GET /v1/scan"] {
        wait_for(route, || {
            slow.push(read_all());
            slow.last().map(status) == Some(429) && status(&send(port, route, "")) == 429
        });
    }
    assert_eq!(status(&send(port, "GET /v1/read/small", "")), 200);
    assert_eq!(status(&send(port, "POST /v1/write/0", r#"{"append": "v"}"#)), 200);
    drop(slow);
    wait_for("large replies are sent again", || status(&read_all()) == 200);
}

#[test]
fn unsent_replies_to_rust_clients_have_a_budget() {
    let (dir, port) = (test_support::temp_dir(), port_with(&[100, 200]));
    let (_node, client) = start(dir.path(), port);
    // A hello, and 32 reads of the key `0`, as in the protocol's fixture.
    let read =
        |ticket| [b"\x0c\0\0\0\0", &[ticket][..], b"\xff\xff\x7f\0\0\x01\x01\x010\0"].concat();
    let calls = b"ranges\r\n\x02\0\0\0\x02\0".iter().copied().chain((1..=32).flat_map(read));
    let (calls, mut slow) = (Vec::from_iter(calls), Vec::new());
    while client.read("0", ()).wait() != Err(Error::Failed(Failure::Overloaded)) {
        assert!(slow.len() < 40, "the node keeps over 1 GiB of replies");
        let mut stream = test_support::connect((Ipv4Addr::LOCALHOST, port).into());
        stream.write_all(&calls).unwrap();
        slow.push(stream);
    }
    assert_eq!(client.read("small", ()).wait(), Ok(None));
    drop(slow);
    wait_for("large replies are sent again", || client.read("0", ()).wait().map(drop));
}
