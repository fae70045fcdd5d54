//! Majorities of voters, for decisions outside the Raft core.

use raft_core::NodeId;

/// Whether `counts` is true for more than half of `voters`.
pub(crate) fn is_majority(voters: &[NodeId], counts: impl Fn(&NodeId) -> bool) -> bool {
    2 * voters.iter().copied().filter(counts).count() > voters.len()
}
