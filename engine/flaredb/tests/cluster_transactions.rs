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

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "cluster_transactions/atomicity.rs"]
mod atomicity;
#[path = "cluster_transactions/backups.rs"]
mod backups;
#[path = "cluster_transactions/bank.rs"]
mod bank;
#[path = "cluster_transactions/client.rs"]
mod client;
#[path = "cluster_transactions/limits.rs"]
mod limits;
#[path = "cluster_transactions/lists.rs"]
mod lists;
#[path = "cluster_transactions/liveness.rs"]
mod liveness;
#[path = "cluster_transactions/once.rs"]
mod once;
#[path = "cluster_transactions/sessions.rs"]
mod sessions;
#[path = "cluster_transactions/soak.rs"]
mod soak;
mod support;

use std::collections::BTreeMap;

use client::{Client, Request};
use support::chaos::eventually;
use support::cluster::Cluster;
use support::node::info_number;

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
