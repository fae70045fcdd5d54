//! Cross-slot transactions on three real nodes.
//!
//! The soak test runs list-append, bank and atomicity clients under kills, pauses, partitions,
//! splits and merges, and takes backups meanwhile. `TEST_SCALE` multiplies its faults and
//! backups. An odd seed enables read leases.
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

use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::node::info_number;

/// String keys and their values at one instant.
type Snapshot = BTreeMap<String, String>;

/// Waits until no replica has an open transaction or a lock.
fn assert_no_locks(cluster: &Cluster) {
    for node in 1..=3 {
        for field in ["transactions_open", "transactions_blocked", "locked_keys"] {
            wait_for("no lock remains", || match info_number(cluster.client(node), field) {
                0 => Ok(()),
                count => Err(format!("node {node} reports {field}:{count}")),
            });
        }
    }
}
