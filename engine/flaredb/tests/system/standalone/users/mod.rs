//! Users and their permissions, on both ports of real processes.

mod audit;
mod cluster;
mod revocations;
mod sessions;
mod table;
mod tools;

use std::net::SocketAddr;

use test_support::resp::{Connection, Reply, text};
use test_support::wait::{TIMEOUT, wait_for};

use crate::support::cluster::Cluster;
use crate::support::files::offset_of;

fn is_error(reply: &Reply, part: &str) -> bool {
    matches!(reply, Reply::Error(text) if text.contains(part))
}

fn set_user(admin: &mut Connection, rules: &str) {
    let words = Vec::from_iter(["ACL", "SETUSER"].into_iter().chain(rules.split(' ')));
    assert_eq!(admin.retry(&words), text("OK"), "{rules}");
}

/// Waits until a node's file has a user. The reply to a change does not wait for one slow disk.
fn wait_until_stored(cluster: &Cluster, node: usize, user: &str) {
    wait_for("the user is stored", || offset_of(&cluster.data(node).join("USERS"), user));
}

/// Connects as a user whose password is its name followed by `-secret`.
fn log_in(addr: SocketAddr, user: &str) -> Connection {
    let mut client = wait_for("the node listens", || Connection::open(addr, TIMEOUT));
    assert_eq!(client.retry(&["AUTH", user, &format!("{user}-secret")]), text("OK"), "{user}");
    client
}
