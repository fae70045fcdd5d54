//! Users and their permissions, on both ports of real processes.

mod audit;
mod cluster;
mod revocations;
mod sessions;
mod table;
mod tools;

use std::net::SocketAddr;

use super::{TIMEOUT, call, connect, text};
use crate::support::cluster::{Cluster, is_ready};
use crate::support::node::wait_for;
use crate::support::resp::{Connection, Reply, command};

/// Starts a cluster of one node, so that the cluster port redirects nothing.
fn start_single(name: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name).with_standalone();
    (cluster.layout.replicas, cluster.layout.groups) = (1, 2);
    cluster.layout.peers.truncate(1);
    cluster.start_node(1);
    wait_for("the node is ready", TIMEOUT, || is_ready(cluster.client(1)));
    cluster
}

fn is_error(reply: &Reply, part: &str) -> bool {
    matches!(reply, Reply::Error(text) if text.contains(part))
}

/// Sends a command until it meets no election. It may be applied more than once.
fn retry(client: &mut Connection, line: &str) -> Reply {
    let mut reply = Reply::Nil;
    wait_for(line, TIMEOUT, || {
        reply = call(client, line);
        !["CLUSTERDOWN", "LOADING", "UNCERTAIN"].iter().any(|code| is_error(&reply, code))
    });
    reply
}

fn set_user(admin: &mut Connection, rules: &str) {
    assert_eq!(retry(admin, &format!("ACL SETUSER {rules}")), text("OK"), "{rules}");
}

/// Waits until a node's file has a user. The reply to a change does not wait for one slow disk.
fn wait_until_stored(cluster: &Cluster, node: usize, user: &str) {
    wait_for("the user is stored", TIMEOUT, || {
        let file = std::fs::read(cluster.data(node).join("USERS"));
        file.is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(user))
    });
}

/// Connects as a user whose password is its name followed by `-secret`.
fn log_in(addr: SocketAddr, user: &str) -> Connection {
    wait_for("the node listens", TIMEOUT, || Connection::open(addr, TIMEOUT).is_ok());
    let mut client = connect(addr);
    assert_eq!(retry(&mut client, &format!("AUTH {user} {user}-secret")), text("OK"), "{user}");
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
