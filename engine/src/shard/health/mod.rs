//! Reports the health of a shard and of its replicas.
//!
//! - `report`: the state of each replica, on request.
//! - `faults`: why a replica has stopped.
//! - `monitor`: the latency of the disk and of the peers, which `leadership` and the leases follow.

pub(super) mod faults;
pub(super) mod monitor;
mod report;
