//! Client TLS: redis-cli connects; plaintext clients and those without a required certificate fail.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;

use flaredb::config::{ClientTlsEntry, Partial};
use flaredb::node::Node;
use test_support::ports::address;
use test_support::{connect, temp_dir};

use crate::common::one_node;
use crate::support::files::write_certificates;
use crate::support::tools::{self, flaredb_command};

/// A node whose clients speak TLS, and where they reach it.
fn start(folder: &Path, ca: Option<PathBuf>) -> (Node, SocketAddr) {
    let addr = address();
    let tls = ClientTlsEntry { cert: folder.join("own.pem"), key: folder.join("own.key"), ca };
    let more = Partial { client_tls: Some(tls), ..Partial::default() };
    (one_node::start(&folder.join(addr.port().to_string()), addr, more), addr)
}

/// What redis-cli prints; none if it is not there or has no TLS.
fn redis_cli(folder: &Path, addr: SocketAddr, certificate: bool, words: &[&str]) -> Option<String> {
    let help = Command::new("redis-cli").arg("--help").output().ok()?;
    if !tools::text(&help).contains("--tls") {
        return None;
    }
    let mut command = Command::new("redis-cli");
    command.args(["-h", "127.0.0.1", "-p", &addr.port().to_string(), "--tls", "--cacert"]);
    command.arg(folder.join("ca.pem"));
    if certificate {
        command.arg("--cert").arg(folder.join("own.pem"));
        command.arg("--key").arg(folder.join("own.key"));
    }
    let output = command.args(words).output().unwrap();
    Some(tools::text(&output).trim().to_owned())
}

#[test]
fn clients_speak_tls_where_it_is_wanted() {
    let folder = temp_dir();
    write_certificates(folder.path());
    let (open, addr) = start(folder.path(), None);
    // Several connections, so that both cores hold some.
    for n in 0..4 {
        let Some(said) = redis_cli(folder.path(), addr, false, &["SET", "key", &n.to_string()])
        else {
            test_support::skip("redis-cli with TLS support is not installed");
            break;
        };
        assert_eq!(said, "OK");
        let long = "x".repeat(100_000);
        assert_eq!(redis_cli(folder.path(), addr, false, &["ECHO", &long]).unwrap(), long);
    }
    let mut plain = connect(addr);
    plain.write_all(b"PING\r\n").unwrap();
    let mut said = Vec::new();
    // The end may come as a reset.
    let _ = plain.read_to_end(&mut said);
    assert!(!said.starts_with(b"+"), "plain words were answered: {}", said.escape_ascii());
    open.shutdown();

    let (closed, addr) = start(folder.path(), Some(folder.path().join("ca.pem")));
    if let Some(said) = redis_cli(folder.path(), addr, false, &["PING"]) {
        assert!(!said.contains("PONG"), "{said}");
        assert_eq!(redis_cli(folder.path(), addr, true, &["PING"]).unwrap(), "PONG");
    }
    closed.shutdown();
}

/// Python's clients say that they close, and wait until the server has said so too.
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

/// A last command and the goodbye in one packet. More than a goodbye must come back.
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
    let folder = temp_dir();
    write_certificates(folder.path());
    let (node, addr) = start(folder.path(), None);
    for (program, expected) in [(CLOSES, "b'+PONG\\r\\n'\nclosed\n"), (CLOSES_AT_ONCE, "True\n")] {
        let mut python = Command::new("python3");
        python.args(["-c", program, &addr.port().to_string()]).arg(folder.path().join("ca.pem"));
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
    let folder = temp_dir();
    write_certificates(folder.path());
    let run = |args: &[&str], flags: &str| {
        let mut command = flaredb_command(args);
        tools::try_run(command.args(flags.split_whitespace()).current_dir(&folder), "")
    };
    let ca = "--cacert ca.pem";
    let (open, addr) = start(folder.path(), None);
    let at = addr.to_string();
    let status = ["admin", "--at", &at, "status"];
    let said = run(&status, ca).unwrap();
    assert!(said.contains(&at), "{said}");
    let said = run(&["selftest", "net", &at], ca).unwrap();
    assert!(said.contains("round trip") && !said.contains(" 0 us"), "{said}");
    let said = run(&status, "").unwrap_err();
    assert!(said.contains("requires TLS") && said.contains("--cacert"), "{said}");
    open.shutdown();

    let (closed, addr) = start(folder.path(), Some(folder.path().join("ca.pem")));
    let status = ["admin", "--at", &addr.to_string(), "status"];
    let said = run(&status, ca).unwrap_err();
    assert!(said.contains("CertificateRequired"), "{said}");
    run(&status, "--cacert ca.pem --cert own.pem --key own.key").unwrap();
    closed.shutdown();

    let plain = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = plain.local_addr().unwrap().to_string();
    let node = std::thread::spawn(move || {
        let (mut stream, _) = plain.accept().unwrap();
        stream.write_all(b"-ERR unknown command\r\n").unwrap();
        // Until the other side has read it and left.
        let _ = stream.read_to_end(&mut Vec::new());
    });
    let said = run(&["admin", "--at", &at, "status"], ca).unwrap_err();
    assert!(said.contains("no TLS") && said.contains("--cacert"), "{said}");
    node.join().unwrap();
}
