//! The local replicas: their table, their requests, and how they stop.

pub(super) mod panics;
pub(super) mod prefetch;
pub(super) mod queue;
pub(super) mod replica;
mod stop;
pub(super) mod table;
