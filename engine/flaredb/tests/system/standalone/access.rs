//! The standalone port has the password, TLS, protected mode and limits of the cluster port.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;
use test_support::hosts::Hosts;
use test_support::ports::{address, port_with};
use test_support::process::Process;
use test_support::resp::{Reply, connect, text};
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::files::write_certificates;
use crate::support::node::PROGRAM;
use crate::support::tools::{self, without_settings};

/// A cluster of one node with two cores, configured by flags and some lines of TOML.
struct Node {
    process: Process,
    client: SocketAddr,
    _directory: TempDir,
}

impl Node {
    fn spawn(mut command: Command, standalone: SocketAddr, toml: &str) -> Self {
        let directory = temp_dir();
        let client = SocketAddr::from(([127, 0, 0, 1], port_with(&[1])));
        let config = directory.path().join("node.toml");
        fs::write(&config, format!("log_sync = 'dsync'\nsegment_bytes = '16MB'\n{toml}")).unwrap();
        command.args(["start", "--node=1", "--cluster=access", "--cores=2", "--pin=false"]);
        command.arg(format!("--nodes=1={}/{client}", address()));
        command.arg(format!("--standalone={standalone}")).arg("--config").arg(config);
        command.arg("--data").arg(directory.path().join("data"));
        let process = Process::spawn(without_settings(command), &directory.path().join("log"));
        Self { process, client, _directory: directory }
    }

    /// Starts a node on a free standalone port, and returns that port too.
    fn start(toml: &str) -> (Self, SocketAddr) {
        let node = Self::spawn(Command::new(PROGRAM), ([127, 0, 0, 1], 0).into(), toml);
        let addr = node.standalone_addr();
        (node, addr)
    }

    /// Waits for the address in the start banner.
    fn standalone_addr(&self) -> SocketAddr {
        wait_for("the node prints its standalone port", || {
            let output = self.process.output();
            output.split_once("standalone port: ")?.1.split_once('\n')?.0.parse().ok()
        })
    }
}

/// Everything that the node sends before it closes the connection.
fn read_until_closed(addr: SocketAddr, request: &[u8]) -> String {
    let mut stream = test_support::connect(addr);
    stream.write_all(request).unwrap();
    let mut reply = Vec::new();
    if let Err(error) = stream.read_to_end(&mut reply) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
    String::from_utf8_lossy(&reply).into_owned()
}

#[test]
fn the_password_is_required() {
    let (_node, addr) = Node::start("password = 'secret'");
    let mut client = connect(addr);
    for (line, code) in [("GET a", "NOAUTH"), ("FLUSHALL", "NOAUTH"), ("AUTH x", "WRONGPASS")] {
        let reply = client.run(line);
        assert!(matches!(&reply, Reply::Error(e) if e.starts_with(code)), "{line}: {reply:?}");
    }
    assert_eq!(client.run("AUTH secret"), text("OK"));
    assert_eq!(client.run("GET a"), Reply::Nil);
}

#[test]
fn an_unauthenticated_client_is_disconnected() {
    let (node, _) = Node::start("password = 'secret'");
    let mut known = connect(node.client);
    assert_eq!(known.run("AUTH secret"), text("OK"));
    assert_eq!(read_until_closed(node.client, b""), "");
    assert_eq!(known.run("PING"), text("PONG"));
}

#[test]
fn without_a_password_other_hosts_are_denied() {
    let Some(hosts) = Hosts::enter() else { return };
    let [standalone, client, sentinel, replica] =
        [6379, 7000, 26379, 6380].map(|port| SocketAddr::new(Hosts::clients()[0].ip(), port));
    let settings = format!(
        "listen_client = '{client}'\nsentinel = '{sentinel}'\nsentinel_replica = '{replica}'"
    );
    let node = Node::spawn(hosts.at(1, Path::new(PROGRAM)), standalone, &settings);
    for port in [node.standalone_addr(), client, sentinel, replica] {
        let reply = read_until_closed(port, b"PING\r\n");
        assert!(reply.starts_with("-DENIED ") && reply.lines().count() == 1, "{port}: {reply}");
    }
}

#[test]
fn an_empty_password_opens_nothing() {
    for variable in ["FLAREDB_PASSWORD", "FLAREDB_PASSWORD_FILE", "FLAREDB_HTTP_PASSWORD"] {
        let mut command = Command::new("env");
        command.args([&format!("{variable}="), PROGRAM]);
        let mut node = Node::spawn(command, address(), "");
        assert_eq!(node.process.wait().code(), Some(2), "{variable}");
    }
    let (_node, addr) = Node::start("");
    let mut client = connect(addr);
    assert_eq!(client.retry(&["GET", "a"]), Reply::Nil);
    let reply = client.run("ACL SETUSER default >");
    assert!(matches!(&reply, Reply::Error(text) if text.contains("is empty")), "{reply:?}");
}

#[test]
fn tls_is_required() {
    let directory = temp_dir();
    let [ca, cert, key] = write_certificates(directory.path());
    let (_node, addr) = Node::start(&format!("[client_tls]\ncert = '{cert}'\nkey = '{key}'"));
    assert!(!read_until_closed(addr, b"PING\r\n").contains("PONG"));
    let Some(cli) = tools::find("redis-cli") else { return };
    // One connection for each core.
    for _ in 0..2 {
        let mut command = Command::new(&cli);
        command.args(["-p", &addr.port().to_string(), "--tls", "--cacert", &ca, "INFO"]);
        let output = tools::text(&tools::run(&mut command, "", TIMEOUT));
        assert!(output.contains("redis_mode:standalone"), "{output}");
    }
}

#[test]
fn both_ports_share_the_client_limit_and_the_idle_timeout() {
    let (node, addr) = Node::start("limits.connections_max = 2");
    let mut clients = [node.client, addr].map(connect);
    for client in &mut clients {
        // The count of connections is published after the first reply.
        (0..2).for_each(|_| assert_eq!(client.run("PING"), text("PONG")));
    }
    for port in [node.client, addr] {
        assert_eq!(read_until_closed(port, b""), "-ERR max number of clients reached\r\n");
    }
    assert_eq!(clients[0].run("CONFIG SET timeout 1"), text("OK"));
    assert!(clients[1].is_closed_soon());
}

#[test]
fn clients_are_spread_over_the_cores_even_if_each_core_has_a_port() {
    let (_node, addr) = Node::start("client_endpoint = 'core'");
    let mut clients = [addr; 4].map(connect);
    clients.iter_mut().for_each(|client| assert_eq!(client.run("PING"), text("PONG")));
    let info = clients[0].run("INFO cores");
    assert_eq!(info.text().matches(",connections_accepted=2,").count(), 2, "{info:?}");
}

#[test]
fn a_port_in_use_stops_the_start() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = taken.local_addr().unwrap();
    let mut node = Node::spawn(Command::new(PROGRAM), addr, "");
    assert_eq!(node.process.wait().code(), Some(1));
    let (output, port) = (node.process.output(), addr.port());
    assert!(output.contains(&format!("port {port} on 127.0.0.1 is already in use")), "{output}");
}
