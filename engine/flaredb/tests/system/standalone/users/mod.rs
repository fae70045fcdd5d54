//! Users and their permissions, on both ports of real processes.

mod audit;
mod cluster;
mod revocations;
mod sessions;
mod table;
mod tools;

use std::net::SocketAddr;

use test_support::wait::wait_for;

use super::{TIMEOUT, start_single, text};
use crate::support::cluster::Cluster;
use crate::support::resp::{Connection, Reply, command};

fn is_error(reply: &Reply, part: &str) -> bool {
    matches!(reply, Reply::Error(text) if text.contains(part))
}

fn set_user(admin: &mut Connection, rules: &str) {
    let words = Vec::from_iter(["ACL", "SETUSER"].into_iter().chain(rules.split(' ')));
    assert_eq!(admin.retry(&words), text("OK"), "{rules}");
}

/// Waits until a node's file has a user. The reply to a change does not wait for one slow disk.
fn wait_until_stored(cluster: &Cluster, node: usize, user: &str) {
    wait_for("the user is stored", || {
        let file = std::fs::read(cluster.data(node).join("USERS"));
        file.is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(user))
    });
}

/// Connects as a user whose password is its name followed by `-secret`.
fn log_in(addr: SocketAddr, user: &str) -> Connection {
    let mut client = wait_for("the node listens", || Connection::open(addr, TIMEOUT));
    assert_eq!(client.retry(&["AUTH", user, &format!("{user}-secret")]), text("OK"), "{user}");
    client
}

fn pipeline(client: &mut Connection, lines: &[impl AsRef<str>]) -> Vec<Reply> {
    let encode = |line: &str| command(&Vec::from_iter(line.split(' ')));
    client.send(&Vec::from_iter(lines.iter().flat_map(|line| encode(line.as_ref())))).unwrap();
    lines.iter().map(|_| client.receive().unwrap()).collect()
}

/// Returns a field of a map.
fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    map.list().chunks(2).find(|pair| pair[0].text() == name).map(|pair| &pair[1])
}
