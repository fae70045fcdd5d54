//! Input beyond a limit is refused, and the node goes on serving.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use ranges::remote::{ConnectError, ConnectOptions, connect};
use test_support::ports::port_with;
use test_support::wait::wait_for;

use crate::node::{curl, refusal, run, spawn};
use crate::service::Store;

fn open(port: u16, bytes: &[u8]) -> TcpStream {
    let mut stream = test_support::connect((Ipv4Addr::LOCALHOST, port).into());
    stream.write_all(bytes).unwrap();
    stream
}

/// Returns all that the node sends until it closes the connection.
fn rest(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes).into_owned()
}

#[test]
fn each_limit_has_a_clear_refusal() {
    let Some(_) = test_support::find("curl") else { return };
    let (dir, port) = (test_support::temp_dir(), port_with(&[100, 200]));
    let limits = "client_connections_max = 2\nhttp_connections_max = 8\ncores = 1";
    let text = format!("node = 1\ndata = 'data'\n{limits}\nnodes.1 = '127.0.0.1:{}'", port + 100);
    fs::write(dir.path().join("node.toml"), text).unwrap();
    let _node = spawn(dir.path(), "start --config node.toml", "is up");
    assert!(run(dir.path(), "start --config node.toml").unwrap_err().contains("in use"));
    let send =
        |path: &str, more: &[&str]| curl(&format!("http://127.0.0.1:{}{path}", port + 200), more);
    let remote =
        |port| connect::<Store>(&format!("127.0.0.1:{port}"), ConnectOptions::new()).wait();
    wait_for("the node is ready", || send("/readyz", &[]).0 == 200);

    assert!(rest(open(port, b"GET / HTTP/1.1\r\n\r\n")).contains("ranges::remote::connect"));
    assert!(rest(open(port, b"ranges\r\n\xff\xff\xff\xff")).contains("the limit is"));
    assert!(remote(port + 200).unwrap_err().to_string().contains("port for clients"));
    let (silent, client) = (open(port, b"ran"), wait_for("a client fits", || remote(port)));
    let error = remote(port).unwrap_err();
    assert!(
        matches!(&error, ConnectError::Unreachable(it) if it.contains("limit of 2")),
        "{error}"
    );

    let head = |bytes| format!("POST /v1/write/a HTTP/1.1\r\nContent-Length: {bytes}\r\n\r\n");
    assert!(rest(open(port + 200, head(1 << 30).as_bytes())).starts_with("HTTP/1.1 413"));
    let long_key = format!("/v1/read/{}", "k".repeat(5000));
    assert_eq!(refusal(send(&long_key, &[])), (413, "too_large".to_owned()));
    assert_eq!(refusal(send("/v1/write", &["-d", &"[".repeat(50_000)])).0, 400);
    let slow = Vec::from_iter((0..6).map(|_| open(port + 200, head(10).as_bytes())));
    wait_for("all places are taken", || send("/metrics", &[]).1.contains("store_http_requests 6"));
    assert_eq!(refusal(send("/v1/read/a", &[])), (429, "overloaded".to_owned()));
    let idle = Vec::from_iter((0..20).map(|_| open(port + 200, b"GET")));
    assert_eq!(send("/livez", &[]).0, 200);
    drop((slow, idle));
    wait_for("requests are served again", || send("/v1/read/a", &[]).0 == 200);

    assert_eq!(rest(silent), "");
    assert_eq!(client.read("a", ()).wait(), Ok(None));
    assert_eq!(remote(port).unwrap().read("a", ()).wait(), Ok(None));
}
