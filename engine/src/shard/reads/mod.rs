//! Reads, from the proof that the local state is current to the reply.
//!
//! - `leader`: the leader confirms its leadership, and serves a read at its place in the log.
//! - `follower`: a follower gets a read index from its lease or from the leader, and waits until it
//!   has applied that index.
//! - `leases`: the promises under which any voter serves reads without asking another node.
//! - `immediate`: a protocol reads during its callback, if that needs no waiting.
//! - `execute`: runs a query on the state machine, for all of the above and for stale reads.
//! - `reroute`: redirects or parks the reads of a leader that is deposed.

pub(super) mod execute;
pub(super) mod follower;
pub(super) mod immediate;
pub(super) mod leader;
pub(super) mod leases;
mod reroute;
