//! Single-decree Paxos, which chooses the UUID of a cluster.
//!
//! There are no requests. Each node stores its [`Vote`] and shows it to the others, for which it
//! stands for the latest message of every phase.

use raft_core::NodeId;

/// The value to agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Founding {
    pub(super) uuid: u128,
    /// The digest of the initial groups. An upgraded cluster does not know it.
    pub(super) groups: Option<u64>,
}

/// A proposal number. The default precedes all proposals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ballot {
    pub(super) round: u64,
    pub(super) proposer: NodeId,
}

/// The durable state of one acceptor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Vote {
    pub(super) promised: Ballot,
    pub(super) accepted: Option<(Ballot, Founding)>,
    /// A quorum has accepted that value.
    pub(super) is_decided: bool,
}

impl Vote {
    /// Returns the vote of a node that has learned the decision.
    pub(super) fn decided(founding: Founding) -> Self {
        let ballot = Ballot::default();
        Self { promised: ballot, accepted: Some((ballot, founding)), is_decided: true }
    }

    pub(super) fn decision(&self) -> Option<Founding> {
        self.accepted.filter(|_| self.is_decided).map(|(_, founding)| founding)
    }

    /// Returns the next vote of `node`, given the votes of undecided `peers`, which may be stale.
    /// With `starts_ballot` it becomes a proposer. It proposes `fresh` if no value is accepted yet.
    pub(super) fn next(
        mut self,
        node: NodeId,
        (peers, quorum): (&[Self], usize),
        starts_ballot: bool,
        fresh: Founding,
    ) -> Self {
        debug_assert!(!self.is_decided && peers.iter().all(|peer| !peer.is_decided));
        let highest = peers.iter().map(|peer| peer.promised).fold(self.promised, Ballot::max);
        // An own ballot that this node does not remember is one of its lost disk.
        let is_forgotten = highest > self.promised && highest.proposer == node;
        self.promised = match starts_ballot || is_forgotten {
            true => Ballot { round: highest.round.saturating_add(1), proposer: node },
            false => highest,
        };
        let ballot = self.promised;
        let promisers = || peers.iter().filter(|peer| peer.promised == ballot);
        if self.accepted.is_none_or(|(accepted, _)| accepted < ballot) {
            let values = promisers().filter_map(|peer| peer.accepted).chain(self.accepted);
            match values.max_by_key(|(accepted, _)| *accepted) {
                Some(proposal) if proposal.0 == ballot => self.accepted = Some(proposal),
                earlier if ballot.proposer == node && 1 + promisers().count() >= quorum => {
                    self.accepted = Some((ballot, earlier.map_or(fresh, |(_, value)| value)));
                }
                _ => {}
            }
        }
        let agreeing = 1 + peers.iter().filter(|peer| peer.accepted == self.accepted).count();
        match self.accepted {
            Some((_, founding)) if agreeing >= quorum => Self::decided(founding),
            _ => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NODES: usize = 5;

    /// One step: the node, whether it starts a ballot, and the age of each vote that it sees.
    type Step = (usize, bool, [Option<usize>; NODES]);

    /// Runs the steps, and returns the decided UUIDs.
    fn decisions(steps: &[Step], quorum: usize) -> Vec<u128> {
        let mut histories = vec![vec![Vote::default()]; NODES];
        let mut decided = Vec::new();
        for (number, (node, starts_ballot, ages)) in steps.iter().enumerate() {
            let seen = |peer: usize| histories[peer].iter().rev().nth(ages[peer]?).copied();
            let peers = Vec::from_iter((0..NODES).filter(|peer| peer != node).filter_map(seen));
            let own = *histories[*node].last().unwrap();
            if decided.iter().all(|(other, _)| other != node) {
                let fresh = Founding { uuid: number as u128, groups: None };
                let next =
                    own.next(NodeId(*node as u64 + 1), (&peers, quorum), *starts_ballot, fresh);
                match next.decision() {
                    // The others do not hear of it, so they must reach the same value themselves.
                    Some(founding) => {
                        decided.push((*node, founding.uuid));
                        let unreachable_quorum = (&peers[..], usize::MAX);
                        let id = NodeId(*node as u64 + 1);
                        histories[*node].push(own.next(
                            id,
                            unreachable_quorum,
                            *starts_ballot,
                            fresh,
                        ));
                    }
                    None => histories[*node].push(next),
                }
            }
        }
        decided.into_iter().map(|(_, uuid)| uuid).collect()
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let ages = prop::array::uniform5(prop::option::weighted(0.6, 0..3usize));
        prop::collection::vec((0..NODES, prop::bool::weighted(0.05), ages), 0..300)
    }

    proptest! {
        #[test]
        fn stale_and_missing_votes_never_lead_to_two_decisions(steps in steps()) {
            let decided = decisions(&steps, NODES / 2 + 1);
            prop_assert!(decided.windows(2).all(|pair| pair[0] == pair[1]), "{decided:?}");
        }
    }

    #[test]
    fn only_a_majority_quorum_keeps_two_partitions_from_deciding() {
        let side = |nodes: &[usize]| {
            let ages = std::array::from_fn(|peer| nodes.contains(&peer).then_some(0));
            let rounds = nodes.iter().cycle().take(4 * nodes.len()).enumerate();
            Vec::from_iter(rounds.map(|(step, node)| (*node, step == 0, ages)))
        };
        let steps = [side(&[0, 1]), side(&[2, 3, 4])].concat();
        let distinct = |quorum| std::collections::BTreeSet::from_iter(decisions(&steps, quorum));
        assert_eq!((distinct(3).len(), distinct(2).len()), (1, 2));
    }
}
