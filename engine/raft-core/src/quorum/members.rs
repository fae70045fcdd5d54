//! The member table of a configuration, which gives each member a position.

use alloc::vec::Vec;

use super::{median, quorum_value};
use crate::conf_change::ConfState;
use crate::ids::NodeId;

/// Groups up to this size compute a quorum without heap allocation.
const SMALL: usize = 8;

/// A member, and whether it votes in the new (incoming) and old (outgoing) configurations.
#[derive(Clone, Copy, Debug)]
struct Member {
    id: NodeId,
    incoming: bool,
    outgoing: bool,
}

/// The members of a configuration in ascending ID order. Per-member state uses the same order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Members {
    members: Vec<Member>,
    joint: bool,
    /// The common case: exactly three voters, no learners and not joint.
    is_three_voters: bool,
}

impl Members {
    pub(crate) fn new(conf: &ConfState) -> Self {
        let mut ids: Vec<NodeId> = Vec::with_capacity(conf.voters.len());
        for list in [&conf.voters, &conf.voters_outgoing, &conf.learners, &conf.learners_next] {
            ids.extend_from_slice(list);
        }
        ids.sort_unstable();
        ids.dedup();
        let among = |list: &[NodeId], id| list.binary_search(&id).is_ok();
        let member = |id| Member {
            id,
            incoming: among(&conf.voters, id),
            outgoing: among(&conf.voters_outgoing, id),
        };
        let members: Vec<_> = ids.into_iter().map(member).collect();
        let joint = conf.is_joint();
        let is_three_voters = !joint && members.len() == 3 && members.iter().all(|m| m.incoming);
        Self { members, joint, is_three_voters }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().map(|m| m.id)
    }

    #[inline]
    pub(crate) fn id(&self, position: usize) -> NodeId {
        self.members[position].id
    }

    #[inline]
    pub(crate) fn position(&self, id: NodeId) -> Option<usize> {
        self.members.iter().position(|m| m.id == id)
    }

    /// Whether the member is a voter in the old or the new configuration.
    pub(crate) fn is_voter(&self, position: usize) -> bool {
        let member = self.members[position];
        member.incoming || member.outgoing
    }

    pub(crate) fn has_voter(&self, id: NodeId) -> bool {
        self.position(id).is_some_and(|p| self.is_voter(p))
    }

    /// The largest value that a majority has reached; if joint, majorities of both the old and the
    /// new voters. `u64::MAX` if there are no voters.
    #[inline]
    pub(crate) fn quorum_value(&self, value: impl Fn(usize) -> u64) -> u64 {
        if self.is_three_voters {
            return median(value(0), value(1), value(2));
        }
        self.general_quorum_value(value)
    }

    #[inline(never)]
    fn general_quorum_value(&self, value: impl Fn(usize) -> u64) -> u64 {
        if let ([Member { incoming: true, .. }], false) = (&self.members[..], self.joint) {
            return value(0);
        }
        let new = self.majority_value(&value, |m| m.incoming);
        if self.joint { new.min(self.majority_value(&value, |m| m.outgoing)) } else { new }
    }

    #[inline]
    fn majority_value(
        &self,
        value: impl Fn(usize) -> u64,
        counts: impl Fn(&Member) -> bool,
    ) -> u64 {
        let counted = self.members.iter().enumerate().filter(|(_, m)| counts(m));
        let values = counted.map(|(position, _)| value(position));
        if self.members.len() > SMALL {
            return quorum_value(&values.collect::<Vec<_>>());
        }
        let mut small = [0; SMALL];
        let mut count = 0;
        for (place, value) in small.iter_mut().zip(values) {
            *place = value;
            count += 1;
        }
        quorum_value(&small[..count])
    }

    /// Returns the number of voters and the number for which `is` holds, for the new and then the
    /// old configuration.
    pub(super) fn counts(&self, is: impl Fn(usize) -> bool) -> [(usize, usize); 2] {
        let mut counts = [(0, 0); 2];
        for (position, member) in self.members.iter().enumerate() {
            let vote = usize::from(is(position));
            for (half, counted) in [member.incoming, member.outgoing].into_iter().enumerate() {
                if counted {
                    counts[half].0 += 1;
                    counts[half].1 += vote;
                }
            }
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::Members;
    use crate::conf_change::ConfState;
    use crate::ids::NodeId;
    use alloc::vec::Vec;

    fn nodes(list: &[u64]) -> Vec<NodeId> {
        list.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn quorum_value_is_reached_by_a_majority() {
        let quorum_value = |values: &[u64]| {
            let voters = (1..=values.len() as u64).map(NodeId);
            Members::new(&ConfState::of_voters(voters)).quorum_value(|p| values[p])
        };
        assert_eq!(quorum_value(&[]), u64::MAX);
        assert_eq!(quorum_value(&[7]), 7);
        assert_eq!(quorum_value(&[9, 3]), 3);
        assert_eq!(quorum_value(&[9, 3, 5]), 5);
        assert_eq!(quorum_value(&[5, 5, 5]), 5);
        assert_eq!(quorum_value(&[9, 3, 5, 4]), 4);
    }

    #[test]
    fn a_joint_decision_needs_both_majorities_and_no_learner() {
        let conf = ConfState {
            voters: nodes(&[1, 2, 5]),
            voters_outgoing: nodes(&[1, 3, 4]),
            learners: nodes(&[9]),
            learners_next: nodes(&[4]),
            auto_leave: false,
        };
        let members = Members::new(&conf);
        assert_eq!(members.ids().collect::<Vec<_>>(), nodes(&[1, 2, 3, 4, 5, 9]));
        // Positions: 1 2 3 4 5 9. New: 10 8 0 -> 8. Old: 10 7 1 -> 7.
        let values = [10, 8, 7, 1, 0, 99];
        assert_eq!(members.quorum_value(|p| values[p]), 7);
        let plain = Members::new(&conf.leave_joint());
        // 1 2 4 5 9, of which 1 2 5 vote.
        let values = [10, 8, 99, 0, 99];
        assert_eq!(plain.quorum_value(|p| values[p]), 8);
    }
}
