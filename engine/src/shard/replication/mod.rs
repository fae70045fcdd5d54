//! Connects the Raft cores to the peers and to the WAL.

mod events;
mod peers;
pub(super) mod persist;
