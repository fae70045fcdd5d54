//! Cross-slot transactions on three real nodes.
//!
//! The soak test runs list-append, bank and atomicity clients under kills, pauses, partitions,
//! splits and merges, and takes backups meanwhile.
//!
//! | Variable | Meaning | Default | Full size |
//! |---|---|---|---|
//! | `FLAREDB_TRANSACTIONS_SECONDS` | Minimum duration, with a backup per 6 s or more | 8 | 600 |
//! | `FLAREDB_TRANSACTIONS_SEED` | Seed of the commands, merges and faults | random | |
//!
//! Partitions need root and nftables. Without them, nodes are only killed and paused.

mod atomicity;
mod backups;
mod bank;
mod client;
mod limits;
mod lists;
mod liveness;
mod once;
mod sessions;
mod soak;
mod watch;

use std::collections::BTreeMap;

use crate::support::chaos::eventually;
use crate::support::cluster::Cluster;
use crate::support::node::info_number;
use client::{Client, Request};

/// String keys and their values at one instant.
type Snapshot = BTreeMap<String, String>;

/// Starts the nodes with standalone ports, and waits until each accepts cross-slot commands.
fn start(cluster: Cluster) -> Cluster {
    let mut cluster = cluster.with_standalone();
    cluster.start_all();
    for &node in &cluster.layout.standalone {
        Client::standalone(&[node], 0).retry(&Request::command(["DEL", "a", "b"]));
    }
    cluster
}

/// Waits until no replica has an open transaction or a lock.
fn assert_no_locks(cluster: &Cluster) {
    for node in 1..=3 {
        for field in ["transactions_open", "transactions_blocked", "locked_keys"] {
            eventually(|| match info_number(cluster.client(node), field) {
                0 => Ok(()),
                count => Err(format!("node {node} reports {field}:{count}")),
            });
        }
    }
}
