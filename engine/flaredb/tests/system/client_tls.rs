//! Client TLS: redis-cli connects; plaintext clients and those without a required certificate fail.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;

use flaredb::server::node::Node;
use test_support::ports::address;
use test_support::{connect, temp_dir};

use crate::common::one_node;
use crate::support::files::write_certificates;
use crate::support::tools::{self, flaredb_command};

/// Starts a node that requires client TLS, and returns its address too.
fn start(dir: &Path, ca: Option<PathBuf>) -> (Node, SocketAddr) {
    let addr = address();
    let [cert, key] = ["own.pem", "own.key"].map(|name| dir.join(name));
    let ca = ca.map_or(String::new(), |ca| format!("ca = {ca:?}"));
    let more = format!("[client_tls]\ncert = {cert:?}\nkey = {key:?}\n{ca}");
    (one_node::start(&dir.join(addr.port().to_string()), addr, &more), addr)
}

/// Returns the output of redis-cli, or `None` if it is missing or lacks TLS.
fn redis_cli(dir: &Path, addr: SocketAddr, certificate: bool, words: &[&str]) -> Option<String> {
    let help = Command::new("redis-cli").arg("--help").output().ok()?;
    if !tools::text(&help).contains("--tls") {
        return None;
    }
    let mut command = Command::new("redis-cli");
    command.args(["-h", "127.0.0.1", "-p", &addr.port().to_string(), "--tls", "--cacert"]);
    command.arg(dir.join("ca.pem"));
    if certificate {
        command.arg("--cert").arg(dir.join("own.pem"));
        command.arg("--key").arg(dir.join("own.key"));
    }
    let output = command.args(words).output().unwrap();
    Some(tools::text(&output).trim().to_owned())
}

#[test]
fn clients_speak_tls_where_it_is_wanted() {
    let dir = temp_dir();
    write_certificates(dir.path());
    let (open, addr) = start(dir.path(), None);
    // Several connections, so that both cores hold some.
    for n in 0..4 {
        let Some(printed) = redis_cli(dir.path(), addr, false, &["SET", "key", &n.to_string()])
        else {
            test_support::skip("redis-cli with TLS support is not installed");
            break;
        };
        assert_eq!(printed, "OK");
        let long = "x".repeat(100_000);
        assert_eq!(redis_cli(dir.path(), addr, false, &["ECHO", &long]).unwrap(), long);
    }
    let mut plain = connect(addr);
    plain.write_all(b"PING\r\n").unwrap();
    let mut printed = Vec::new();
    // The server may reset the connection.
    let _ = plain.read_to_end(&mut printed);
    assert!(!printed.starts_with(b"+"), "plaintext was served: {}", printed.escape_ascii());
    open.shutdown();

    let (closed, addr) = start(dir.path(), Some(dir.path().join("ca.pem")));
    if let Some(printed) = redis_cli(dir.path(), addr, false, &["PING"]) {
        assert!(!printed.contains("PONG"), "{printed}");
        assert_eq!(redis_cli(dir.path(), addr, true, &["PING"]).unwrap(), "PONG");
    }
    closed.shutdown();
}

/// Python sends `close_notify`, and waits for that of the server.
const CLOSES: &str = "
import socket, ssl, sys
context = ssl.create_default_context(cafile=sys.argv[2])
stream = socket.create_connection(('127.0.0.1', int(sys.argv[1])), timeout=10)
client = context.wrap_socket(stream, server_hostname='localhost')
client.sendall(b'PING\\r\\n')
print(client.recv(7))
client.unwrap()
print('closed')
";

/// Sends a command and `close_notify` in one packet. The reply must still arrive.
const CLOSES_AT_ONCE: &str = "
import contextlib, socket, ssl, sys
context = ssl.create_default_context(cafile=sys.argv[2])
stream = socket.create_connection(('127.0.0.1', int(sys.argv[1])), timeout=10)
client = context.wrap_socket(stream, server_hostname='localhost')
client.sendall(b'PING\\r\\n')
client.recv(7)
raw = socket.fromfd(client.fileno(), socket.AF_INET, socket.SOCK_STREAM)
raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
client.sendall(b'ECHO ' + b'x' * 1000 + b'\\r\\n')
client.setblocking(False)
with contextlib.suppress(ssl.SSLWantReadError):
    client.unwrap()
raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)
raw.settimeout(10)
print(len(raw.makefile('rb').read()) > 1000)
";

#[test]
fn a_client_that_says_goodbye_is_answered() {
    let dir = temp_dir();
    write_certificates(dir.path());
    let (node, addr) = start(dir.path(), None);
    for (program, expected) in [(CLOSES, "b'+PONG\\r\\n'\nclosed\n"), (CLOSES_AT_ONCE, "True\n")] {
        let mut python = Command::new("python3");
        python.args(["-c", program, &addr.port().to_string()]).arg(dir.path().join("ca.pem"));
        let Ok(output) = python.output() else {
            test_support::skip("python3 is not installed");
            break;
        };
        let failed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{failed}");
    }
    node.shutdown();
}

#[test]
fn an_operators_programs_speak_tls_as_well() {
    let dir = temp_dir();
    write_certificates(dir.path());
    let run = |args: &[&str], flags: &str| {
        let mut command = flaredb_command(args);
        tools::try_run(command.args(flags.split_whitespace()).current_dir(&dir), "")
    };
    let ca = "--cacert ca.pem";
    let (open, addr) = start(dir.path(), None);
    let at = addr.to_string();
    let status = ["admin", "--at", &at, "status"];
    let printed = run(&status, ca).unwrap();
    assert!(printed.contains(&at), "{printed}");
    let printed = run(&["selftest", "net", &at], ca).unwrap();
    assert!(printed.contains("round trip") && !printed.contains(" 0 us"), "{printed}");
    let printed = run(&status, "").unwrap_err();
    assert!(printed.contains("requires TLS") && printed.contains("--cacert"), "{printed}");
    open.shutdown();

    let (closed, addr) = start(dir.path(), Some(dir.path().join("ca.pem")));
    let status = ["admin", "--at", &addr.to_string(), "status"];
    let printed = run(&status, ca).unwrap_err();
    assert!(printed.contains("requires a client certificate"), "{printed}");
    run(&status, "--cacert ca.pem --cert own.pem --key own.key").unwrap();
    closed.shutdown();

    let plain = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = plain.local_addr().unwrap().to_string();
    let node = std::thread::spawn(move || {
        let (mut stream, _) = plain.accept().unwrap();
        stream.write_all(b"-ERR unknown command\r\n").unwrap();
        // Waits until the client disconnects.
        let _ = stream.read_to_end(&mut Vec::new());
    });
    let printed = run(&["admin", "--at", &at, "status"], ca).unwrap_err();
    assert!(printed.contains("no TLS") && printed.contains("--cacert"), "{printed}");
    node.join().unwrap();
}
