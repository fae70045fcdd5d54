//! Applies committed entries to the state machines.

pub(super) mod backlog;
pub(super) mod defragment;
pub(super) mod digests;
mod entries;
pub(super) mod replay;
