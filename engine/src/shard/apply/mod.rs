//! Applies committed entries to the state machines, within a time slice.
//!
//! - `entries`: applies them in batches, and replies to their callers.
//! - `backlog`: keeps the entries and reads that did not fit into their slice.
//! - `replay`: tracks the groups that apply their log again after a start.
//! - `digests`: computes the digest of a state at a given index.
//! - `latency`: samples the time from a proposal to its commit.
//! - `garbage` and `defragment`: free the memory of state machines, a step per turn.
//!
//! An on-disk state machine gets its entries through `disk`.

pub(super) mod backlog;
pub(super) mod defragment;
pub(super) mod digests;
mod entries;
pub(super) mod garbage;
pub(super) mod latency;
pub(super) mod replay;
