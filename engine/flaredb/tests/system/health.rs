//! What a cluster of real processes reports about its health, and expiry in idle groups.

mod alerts;
mod causes;
mod check;
mod expiry;
mod failover;
mod full_disks;
mod key_names;
mod local_reads;
mod memory;
mod operations;
mod readiness;
mod replay;
mod sentinel;
mod sentinel_port;

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use test_support::disks::Disk;
use test_support::resp::{Reply, ask};
use test_support::wait::wait_for;

use crate::support::background::repeating;
use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::monitored::{Monitored, wait_for_text};
use crate::support::tools::flaredb;

/// The error with which a node replies, or an empty text.
fn error_of(client: SocketAddr, words: &[&str]) -> String {
    match ask(client, words) {
        Ok(Reply::Error(text)) => text,
        _ => String::new(),
    }
}

#[test]
fn status_shows_the_work_across_groups() {
    let nodes = Monitored::start(Cluster::prepare("crossing").with_standalone(), &[]);
    let mset = ["MSET", &nodes.cluster.key_of(1), "1", &nodes.cluster.key_of(2), "2"];
    assert_eq!(ask(nodes.cluster.standalone_addr(2), &mset).unwrap(), Reply::Text("OK".into()));
    let status = nodes.console(&["status"]).unwrap_or_else(|output| output);
    let (_, work) = status.split_once("work across groups").expect(&status);
    let line = work.lines().nth(1).unwrap();
    assert!(line.starts_with("  node 2: ") && !line.contains(" 0.0% of commands"), "{status}");
    assert!(line.ends_with(" 0.0% of transactions had a lock conflict"), "{status}");
}
