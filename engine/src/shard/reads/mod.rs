//! Reads, from their confirmation to their reply.

mod execute;
pub(super) mod follower;
pub(super) mod immediate;
pub(super) mod leader;
pub(super) mod leases;
mod reroute;
