//! A node's assessment of the cluster's health: its readiness, log warnings and error causes.

pub(crate) mod causes;
pub(crate) mod warnings;

use std::time::Duration;

use engine::{Client, ClusterHealth};
pub(crate) use server_common::text::{NAMED_MAX, named};

/// How long to wait for the other nodes' reports. Probes commonly time out after a second.
const REPLY_TIMEOUT: Duration = Duration::from_millis(800);

/// Asks all nodes about their replicas. Blocks.
pub(crate) fn collect(client: &Client) -> ClusterHealth {
    client.health(REPLY_TIMEOUT)
}
