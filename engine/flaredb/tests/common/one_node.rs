//! A real single-node cluster and plain TCP clients.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use flaredb::config::{Config, ConfigError, NodeEntry, NumberOrWord, Partial};
use flaredb::node::Node;
use flaredb::resp::reply::{Reply, put_command};
pub(crate) use test_support::ports::address;
use test_support::wait::wait_for;

/// The settings of node 1 among those whose clients connect here, with these over the usual ones.
pub(crate) fn config(
    folder: &Path,
    clients: &[SocketAddr],
    more: Partial,
) -> Result<Config, ConfigError> {
    let entry =
        |(client, id): (&SocketAddr, u64)| NodeEntry { id, peer: address(), client: *client };
    let usual = Partial {
        node: Some(1),
        cluster: Some("alone".into()),
        nodes: Some(clients.iter().zip(1..).map(entry).collect()),
        data: Some(folder.to_owned()),
        cores: Some(NumberOrWord::Number(2)),
        groups: Some(4),
        pin: Some(false),
        log_sync: Some("dsync".into()),
        segment_bytes: Some(16 << 20),
        ..Partial::default()
    };
    Config::merge(&usual, &Partial::default(), &more)
}

/// Starts a node whose clients connect here.
pub(crate) fn start(folder: &Path, client: SocketAddr, more: Partial) -> Node {
    Node::start(&config(folder, &[client], more).unwrap()).unwrap()
}

/// The reply to a command given as words.
pub(crate) fn ask(stream: &mut TcpStream, words: &str) -> Reply {
    let (mut bytes, mut answer) = (Vec::new(), Vec::new());
    put_command(&mut bytes, &words.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    stream.write_all(&bytes).unwrap();
    loop {
        let mut chunk = [0; 4096];
        let length = stream.read(&mut chunk).unwrap();
        assert!(length > 0, "{words}: the connection ended");
        answer.extend_from_slice(&chunk[..length]);
        if let Some((reply, _)) = Reply::parse(&answer).unwrap() {
            return reply;
        }
    }
}

/// Waits until every slot has a leader.
pub(crate) fn wait_until_ready(stream: &mut TcpStream) {
    let is_ok = |reply| matches!(reply, Reply::Bulk(text) if text.starts_with(b"cluster_state:ok"));
    // An unknown user gets LOADING until the users are confirmed. Unlike GET, AUTH does not wait.
    let is_loading = |reply| matches!(reply, Reply::Error(text) if text.starts_with(b"LOADING"));
    wait_for("the node has leaders and confirmed users", || {
        is_ok(ask(stream, "CLUSTER INFO")) && !is_loading(ask(stream, "AUTH unknown password"))
    });
}

/// Waits until the node has closed the connection.
pub(crate) fn wait_for_end(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    match stream.read_to_end(&mut rest) {
        Ok(_) => assert!(rest.is_empty(), "{}", rest.escape_ascii()),
        Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset),
    }
}
