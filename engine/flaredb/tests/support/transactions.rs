//! Clients of cross-slot transactions, and the checks of their results.

mod atomicity;
mod backups;
mod bank;
pub(crate) mod client;
mod lists;
pub(crate) mod soak;

use std::collections::BTreeMap;

use test_support::wait::wait_for;

use super::cluster::Cluster;
use super::node::info_number;

/// String keys and their values at one instant.
pub(crate) type Snapshot = BTreeMap<String, String>;

/// Waits until no replica has an open transaction or a lock.
pub(crate) fn assert_no_locks(cluster: &Cluster) {
    for node in 1..=3 {
        for field in ["transactions_open", "transactions_blocked", "locked_keys"] {
            wait_for("no lock remains", || match info_number(cluster.client(node), field) {
                0 => Ok(()),
                count => Err(format!("node {node} reports {field}:{count}")),
            });
        }
    }
}
