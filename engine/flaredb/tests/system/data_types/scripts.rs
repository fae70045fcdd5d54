//! Lua scripts.

mod cache;
mod commands;
mod faults;
mod interpreter;
mod queues;

use std::net::SocketAddr;

use test_support::wait::TIMEOUT;

use crate::support::cluster::Cluster;
use crate::support::resp::{Connection, Reply};

fn start(name: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name).with_standalone();
    cluster.layout.groups = 3;
    cluster.start_all();
    cluster
}

fn connect(address: SocketAddr) -> Connection {
    Connection::open(address, TIMEOUT).unwrap()
}

/// A reply on one line. Errors start with a minus sign.
fn show(reply: &Reply) -> String {
    match reply {
        Reply::Text(text) => text.clone(),
        Reply::Error(text) => format!("-{text}"),
        Reply::Integer(number) => number.to_string(),
        Reply::List(items) => format!("[{}]", Vec::from_iter(items.iter().map(show)).join(" ")),
        Reply::Nil => "nil".to_owned(),
    }
}

/// Sends a command whose words are separated by spaces. A word `_` stands for `script`.
fn run(connection: &mut Connection, words: &str, script: &str) -> String {
    let words =
        Vec::from_iter(words.split(' ').map(|word| if word == "_" { script } else { word }));
    show(&connection.call(&words).unwrap())
}

fn call(connection: &mut Connection, words: &str) -> String {
    run(connection, words, "")
}

#[track_caller]
fn assert_has(reply: &str, part: &str) {
    assert!(reply.contains(part), "{reply:.300} lacks {part}");
}
