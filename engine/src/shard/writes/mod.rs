//! The path of a write on its leader, from its admission to its entry in the log.

pub(super) mod evaluation;
pub(super) mod proposals;
pub(super) mod staging;
pub(super) mod stalls;
mod versions;
