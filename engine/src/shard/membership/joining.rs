//! Decides whom a node asks to add it to the cluster, and whom a member adds. See decision 0176.
//!
//! An error is a cause for the log. `Ok(false)` needs no attention.

use net::Hello;
use raft_core::NodeId;

/// Whether a node and its `connected` peers are a majority, so that it stops asking. One peer is
/// not enough, because it may have been removed too.
pub(crate) fn has_joined(connected: usize, peers: usize) -> bool {
    2 * connected >= peers
}

/// Whether a node asks a peer to add it, given the cluster UUIDs of both.
pub(crate) fn should_ask(own: Option<u128>, peer: Option<u128>) -> Result<bool, String> {
    match own.zip(peer) {
        Some((own, peer)) if own != peer => Err(format!(
            "cluster UUID mismatch: the peer has {peer:032x}, and this node {own:032x}; check \
             whether the data directory of either is left from another cluster"
        )),
        _ => Ok(peer.is_some()),
    }
}

/// Whether a member with the hello `own` and the cluster UUID `uuid` adds the sender of `request`.
pub(crate) fn should_add(
    request: &Hello,
    is_sender_a_member: bool,
    own: &Hello,
    uuid: Option<u128>,
) -> Result<bool, String> {
    let (theirs, ours) = (request.key_groups, own.key_groups);
    // A new member would change the quorum of the nodes that are still choosing the UUID.
    if uuid.is_none() || is_sender_a_member {
        Ok(false)
    } else if request.node == NodeId(0) {
        Err("node IDs start at 1".to_owned())
    } else if theirs != ours && theirs > 0 && ours > 0 {
        Err(format!("it has {theirs} initial groups, and the cluster {ours}; correct its setting"))
    } else if request.command_version < own.command_version {
        // During an upgrade, a member that still has its version adds it.
        Err("it runs an earlier version than this node; upgrade it".to_owned())
    } else {
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(node: u64) -> Hello {
        Hello { key_groups: 12, command_version: 15, ..Hello::inquiry(7, NodeId(node)) }
    }

    #[test]
    fn a_node_asks_until_it_is_part_of_a_majority() {
        assert!(has_joined(0, 0) && has_joined(1, 2) && has_joined(2, 3));
        assert!(!has_joined(0, 1) && !has_joined(1, 3) && !has_joined(1, 4));
    }

    #[test]
    fn a_node_of_another_cluster_does_not_ask() {
        assert!(should_ask(Some(1), Some(2)).unwrap_err().contains("cluster UUID mismatch"));
        for own in [None, Some(1)] {
            assert_eq!(should_ask(own, Some(1)), Ok(true));
            assert_eq!(should_ask(own, None), Ok(false));
        }
    }

    #[test]
    fn no_node_is_added_twice_or_before_the_cluster_is_founded() {
        assert_eq!(should_add(&hello(4), true, &hello(1), Some(1)), Ok(false));
        assert_eq!(should_add(&hello(4), false, &hello(1), None), Ok(false));
    }

    #[test]
    fn a_node_with_other_groups_or_an_earlier_version_is_refused() {
        let check = |node, key_groups, command_version| {
            let request = Hello { key_groups, command_version, ..hello(node) };
            should_add(&request, false, &hello(1), Some(1))
        };
        for decision in [check(4, 12, 15), check(4, 0, 15), check(4, 12, 16)] {
            assert_eq!(decision, Ok(true));
        }
        assert!(check(4, 6, 15).unwrap_err().contains("6 initial groups"));
        assert!(check(4, 12, 14).unwrap_err().contains("earlier version"));
        assert!(check(0, 12, 15).unwrap_err().contains("start at 1"));
    }
}
