//! Lua scripts.

mod cache;
mod commands;
mod faults;
mod interpreter;
mod queues;

use test_support::resp::Connection;

use crate::support::cluster::Cluster;

fn start(name: &str) -> Cluster {
    Cluster::prepare(name).with_standalone().with_groups(3).started()
}

/// Sends a command whose words are separated by spaces. A word `_` stands for `script`.
fn run(connection: &mut Connection, words: &str, script: &str) -> String {
    let words =
        Vec::from_iter(words.split(' ').map(|word| if word == "_" { script } else { word }));
    connection.call(&words).unwrap().to_string()
}

fn call(connection: &mut Connection, words: &str) -> String {
    run(connection, words, "")
}

#[track_caller]
fn assert_has(reply: &str, part: &str) {
    assert!(reply.contains(part), "{reply:.300} lacks {part}");
}
