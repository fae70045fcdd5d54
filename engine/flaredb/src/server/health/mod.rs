//! A node's assessment of the cluster's health: its readiness, log warnings and error causes.

pub(crate) mod causes;
pub(crate) mod warnings;

use engine::{Client, ClusterHealth};
use server_common::http::readiness::REPLY_TIMEOUT;
pub(crate) use server_common::text::{NAMED_MAX, named};

/// Asks all nodes about their replicas. Blocks.
pub(crate) fn collect(client: &Client) -> ClusterHealth {
    client.health(REPLY_TIMEOUT)
}
