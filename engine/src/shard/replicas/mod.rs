//! The local replicas of a shard.
//!
//! - `replica`: one replica, with its state machine and its waiting requests, each in a `queue`.
//! - `table`: finds the replica of a group. `prefetch` loads it into the CPU cache.
//! - `start` and `stop`: add a replica, and stop it with an outcome for each of its requests.
//! - `panics`: confines a panic of a state machine to its replica.
//!
//! `membership` decides which replicas exist, and destroys them.

pub(super) mod panics;
pub(super) mod prefetch;
pub(super) mod queue;
pub(super) mod replica;
mod start;
mod stop;
pub(super) mod table;
