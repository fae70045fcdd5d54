//! The controls and counts of a workload that measures the time of requests on healthy nodes.

use std::time::Duration;

use ranges::{Client, Service};

use super::{World, nanos};
use crate::NANOS_PER_MS;

/// The time for a write to the WAL or the database. Short enough that a commit is mostly its round
/// trip.
const WRITE_TIME: Duration = Duration::from_micros(100);

impl<S: Service> World<S> {
    /// Returns the client of the node with this index.
    pub(crate) fn client_of(&self, node: usize) -> Client<S> {
        self.clients.borrow()[node].clone()
    }

    /// Sets the delay of all links, and makes the disks fast and the clocks equal.
    pub(crate) fn set_round_trip(&self, time: Duration) {
        let cluster = &mut *self.runtime.cluster();
        let nodes = cluster.plan.nodes;
        for (from, to) in (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))) {
            let link = cluster.network.link(from, to);
            (link.delay, link.jitter) = (nanos(time / 2), NANOS_PER_MS / 50);
        }
        cluster.plan.write_nanos = nanos(WRITE_TIME);
        cluster.plan.task_micros_max = WRITE_TIME.as_micros() as u64;
        cluster.service_mut().has_skewed_clocks = false;
    }

    /// Sets the error of the wall clock of the node with this index.
    pub(crate) fn set_clock_ahead(&self, node: usize, error: Duration) {
        self.runtime.cluster().service_mut().clock_ahead_ms = (node, error.as_millis() as u64);
    }

    /// Returns how many log entries the routers of clients have sent.
    pub(crate) fn client_entries(&self) -> u64 {
        self.runtime.cluster().service().client_entries
    }
}
