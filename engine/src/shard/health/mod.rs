//! Reports the health of the shard and of its replicas.

pub(super) mod faults;
mod monitor;
mod report;
