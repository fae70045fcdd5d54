//! Which shards of two nodes are connected.
//!
//! Nodes with `n` and `m` shards have `lcm(n, m)` connections. Connection `k` joins shards
//! `k mod n` and `k mod m`, and carries the groups whose number is `k` modulo `lcm(n, m)`. With
//! equal counts, that is one connection between each pair of equal shards.

use crate::session::Hello;

/// Maximum connections between two nodes with different shard counts.
pub(crate) const PEER_CONNECTIONS_MAX: u64 = 1024;

/// The position of the bootstrap shard count in [`Hello::features`].
const BOOTSTRAP_SHIFT: u32 = 16;

/// Returns the number of connections between nodes with these shard counts.
#[must_use]
pub(crate) const fn connection_count(shards: u32, peer_shards: u32) -> u64 {
    let (mut divisor, mut rest) = (shards, peer_shards);
    while rest > 0 {
        (divisor, rest) = (rest, divisor % rest);
    }
    match shards.checked_div(divisor) {
        Some(factor) => factor as u64 * peer_shards as u64,
        None => 0,
    }
}

/// Returns whether nodes with these counts can connect.
#[must_use]
pub const fn shard_counts_fit(shards: u32, peer_shards: u32) -> bool {
    let connections = connection_count(shards, peer_shards);
    connections > 0 && (shards == peer_shards || connections <= PEER_CONNECTIONS_MAX)
}

/// Explains why a node with `ours` shards rejects a peer with `theirs`, and what to do.
pub(crate) fn describe_mismatch(theirs: u32, ours: u32) -> String {
    let connections = connection_count(theirs, ours);
    if connections == 0 {
        return "a node needs at least one".to_owned();
    }
    let (larger, smaller) = (theirs.max(ours), theirs.min(ours));
    let fitting = (1..=larger.min(PEER_CONNECTIONS_MAX as u32)).rev();
    let better = fitting.into_iter().find(|count| shard_counts_fit(*count, smaller));
    format!(
        "they would need {connections} connections, and the limit is {PEER_CONNECTIONS_MAX}; use \
         {} instead of {larger}",
        better.unwrap_or(smaller)
    )
}

impl Hello {
    /// Returns the numbers of the connections between this hello's shard and a node with
    /// `peer_shards` shards. The first is the shard's index, whatever the peer's count.
    pub fn connections(&self, peer_shards: u32) -> impl Iterator<Item = u32> + use<> {
        let end = u32::try_from(connection_count(self.shards, peer_shards)).unwrap_or(u32::MAX);
        (self.shard..end).step_by(self.shards.max(1) as usize)
    }

    /// Sets the shard count from which the node derived the initial voters of its groups, or 0 if
    /// they do not depend on it. Counts above 255 are sent as 255.
    #[must_use]
    pub fn with_bootstrap_shards(self, shards: u32) -> Self {
        let features = self.features & !(0xFF << BOOTSTRAP_SHIFT);
        Self { features: features | shards.min(0xFF) << BOOTSTRAP_SHIFT, ..self }
    }

    /// Returns the value set by [`Hello::with_bootstrap_shards`].
    #[must_use]
    pub const fn bootstrap_shards(&self) -> u32 {
        self.features >> BOOTSTRAP_SHIFT & 0xFF
    }
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;
    use crate::{Peers, Refusal, validate};

    fn hello(node: u64, shard: u32, shards: u32) -> Hello {
        Hello {
            protocol_version: crate::PROTOCOL_VERSION,
            cluster_id: 1,
            node: NodeId(node),
            incarnation: 1,
            shard,
            shards,
            features: 0,
            command_version: 0,
            key_groups: 0,
        }
    }

    #[test]
    fn both_nodes_assign_each_group_to_the_same_connection() {
        for (n, m) in (1..=12).flat_map(|n| (1..=12).map(move |m| (n, m))) {
            for group in 0..150 {
                let carrier = |own: u32, other: u32| {
                    let all = hello(1, group % own, own).connections(other);
                    Vec::from_iter(all.filter(|number| number % other == group % other))
                };
                assert_eq!(carrier(n, m).len(), 1, "{n} and {m} shards, group {group}");
                assert_eq!(carrier(n, m), carrier(m, n));
            }
        }
        assert!(hello(1, 3, 8).connections(8).eq([3]));
    }

    #[test]
    fn other_counts_need_few_enough_connections() {
        let peers = Peers::new([NodeId(1)]);
        let check = |theirs, shards| validate(&theirs, &hello(2, 0, shards), &peers);
        assert_eq!(check(hello(1, 5, 2), 3), Ok(()));
        assert_eq!(check(hello(1, 6, 2), 3), Err(Refusal::Shard { theirs: 6, shards: 2 }));
        let error = check(hello(1, 0, 63), 64).unwrap_err().to_string();
        assert!(
            error.contains("4032 connections") && error.contains("63 instead of 64"),
            "{error}"
        );
        for absurd in [0, u32::MAX] {
            assert!(check(hello(1, 0, absurd), 3).unwrap_err().to_string().contains("mismatch"));
        }
    }
}
