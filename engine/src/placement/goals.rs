//! Computes target placements, without I/O. A goal names only the nodes to add and to remove, so
//! concurrent commands that concern different nodes do not undo each other.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::{GroupId, NodeId};

use super::plan::Seen;

/// The target placement of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Goal {
    /// Nodes that must be voters.
    pub with: BTreeSet<NodeId>,
    /// Nodes that must not hold a replica.
    pub without: BTreeSet<NodeId>,
}

impl Goal {
    /// Returns the target voters, given the current voters `now`.
    #[must_use]
    pub fn voters(&self, now: &[NodeId]) -> BTreeSet<NodeId> {
        let all = now.iter().chain(&self.with).filter(|node| !self.without.contains(node));
        all.copied().collect()
    }

    /// Whether the goal, planned for the voters `then`, would now have an effect that nobody has
    /// asked for: a move ends with another number of voters, or a removal takes a new voter.
    pub(super) fn is_outdated(&self, then: &[NodeId], now: &[NodeId]) -> bool {
        if self.with.is_empty() {
            return self.without.iter().any(|node| now.contains(node) && !then.contains(node));
        }
        !self.without.is_empty() && self.voters(then).len() != self.voters(now).len()
    }
}

/// Target placements by group.
pub type Goals = BTreeMap<GroupId, Goal>;

/// Why a target placement cannot be computed. No replica was changed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum GoalError {
    /// The group does not exist.
    #[error("group {0} not found")]
    NoGroup(GroupId),
    /// The group has no reachable leader.
    #[error("group {0} has no reachable leader; wait for an election and retry")]
    NoLeader(GroupId),
    /// The change would remove the last voter.
    #[error("cannot remove the last replica of group {0}; add another first, or destroy the group")]
    Empty(GroupId),
    /// No other node can take the replica.
    #[error("no node is available to take the replica of group {0}; add a node")]
    NoRoom(GroupId),
}

/// Returns the latest generation of group `number`, or of every group for `None`.
///
/// # Errors
/// Fails if the group is not in `seen`.
pub fn chosen(
    seen: &BTreeMap<GroupId, Seen>,
    number: Option<u64>,
) -> Result<Vec<GroupId>, GoalError> {
    // The latest life of each number; replicas of earlier ones are remains.
    let latest: BTreeMap<u64, GroupId> = seen.keys().map(|g| (g.number(), *g)).collect();
    match number {
        None => Ok(latest.into_values().collect()),
        Some(number) => {
            let group = latest.get(&number).copied();
            group.map(|group| vec![group]).ok_or(GoalError::NoGroup(GroupId(number)))
        }
    }
}

/// Returns the group's current voters, as reported by its leader.
///
/// # Errors
/// Fails if the group has no reachable leader.
pub fn voters(
    seen: &BTreeMap<GroupId, Seen>,
    group: GroupId,
) -> Result<BTreeSet<NodeId>, GoalError> {
    let leader = seen.get(&group).and_then(Seen::leader).ok_or(GoalError::NoLeader(group))?;
    Ok(leader.1.conf.voters.iter().copied().collect())
}

/// Returns goals that give each group a replica on `added` and none on `removed`.
///
/// # Errors
/// Fails if a group has no reachable leader or would lose its last voter.
pub fn changed(
    seen: &BTreeMap<GroupId, Seen>,
    groups: &[GroupId],
    added: Option<NodeId>,
    removed: Option<NodeId>,
) -> Result<Goals, GoalError> {
    let mut goals = Goals::new();
    for group in groups {
        let mut voters = voters(seen, *group)?;
        voters.extend(added);
        voters.retain(|node| Some(*node) != removed);
        if voters.is_empty() {
            return Err(GoalError::Empty(*group));
        }
        let [with, without] = [added, removed].map(|node| node.into_iter().collect());
        goals.insert(*group, Goal { with, without });
    }
    Ok(goals)
}

/// Returns goals that move every replica off `node`.
///
/// A replica goes to `replacement` unless that node is already a voter, and otherwise to a
/// candidate: a learner, or else the one with the fewest replicas. With `shrink`, a replica that no
/// node can take is removed.
///
/// # Errors
/// Fails if a group has no reachable leader or a replica cannot be placed.
pub fn drained(
    seen: &BTreeMap<GroupId, Seen>,
    groups: &[GroupId],
    node: NodeId,
    replacement: Option<NodeId>,
    candidates: &BTreeSet<NodeId>,
    shrink: bool,
) -> Result<Goals, GoalError> {
    let mut goals = Goals::new();
    let mut held: BTreeMap<NodeId, usize> = candidates.iter().map(|id| (*id, 0)).collect();
    for group in groups {
        for voter in voters(seen, *group)? {
            held.entry(voter).and_modify(|count| *count += 1);
        }
    }
    for group in groups {
        let mut voters = voters(seen, *group)?;
        let Some(seen) = seen.get(group) else { continue };
        let member = seen.leader().is_some_and(|(_, report)| report.conf.contains(node));
        if !member && !seen.reports.contains_key(&node) {
            continue;
        }
        let mut goal = Goal { with: BTreeSet::new(), without: BTreeSet::from([node]) };
        if voters.remove(&node) {
            let free = held.iter().filter(|(id, _)| **id != node && !voters.contains(id));
            let learns = |id| seen.leader().is_some_and(|(_, it)| it.conf.learners.contains(id));
            let best = free.min_by_key(|(id, count)| (!learns(*id), **count, **id));
            let best = best.map(|(id, _)| *id);
            match replacement.filter(|replacement| !voters.contains(replacement)).or(best) {
                Some(target) => {
                    held.entry(target).and_modify(|count| *count += 1);
                    goal.with.insert(target);
                }
                None if shrink && !voters.is_empty() => {}
                None => return Err(GoalError::NoRoom(*group)),
            }
        }
        goals.insert(*group, goal);
    }
    Ok(goals)
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_core::{ConfState, Index, Term};

    use crate::api::report::GroupReport;

    fn ids(list: &[u64]) -> BTreeSet<NodeId> {
        list.iter().copied().map(NodeId).collect()
    }

    fn seen(groups: &[(u64, &[u64])]) -> BTreeMap<GroupId, Seen> {
        let one = |(id, voters): &(u64, &[u64])| {
            let report = |node: NodeId| GroupReport {
                group: GroupId(*id),
                leads: node.0 == voters[0],
                leader: None,
                established: true,
                stopped: false,
                term: Term(1),
                commit: Index(1),
                applied: Index(1),
                last: Index(1),
                epoch: Index(0),
                conf: ConfState::of_voters(ids(voters)),
                peers: Vec::new(),
            };
            let reports = ids(voters).into_iter().map(|node| (node, report(node))).collect();
            (GroupId(*id), Seen { reports, ..Seen::default() })
        };
        groups.iter().map(one).collect()
    }

    fn voters_of(
        seen: &BTreeMap<GroupId, Seen>,
        goals: &Goals,
    ) -> BTreeMap<GroupId, BTreeSet<NodeId>> {
        let now = |group| voters(seen, group).unwrap().into_iter().collect::<Vec<_>>();
        goals.iter().map(|(group, goal)| (*group, goal.voters(&now(*group)))).collect()
    }

    #[test]
    fn groups_are_called_by_their_numbers() {
        let later = GroupId(2).next_generation().unwrap();
        let all = seen(&[(1, &[1]), (2, &[1]), (later.0, &[1])]);
        assert_eq!(chosen(&all, None), Ok(vec![GroupId(1), later]));
        assert_eq!(chosen(&all, Some(2)), Ok(vec![later]));
        assert_eq!(chosen(&all, Some(3)), Err(GoalError::NoGroup(GroupId(3))));
    }

    #[test]
    fn replicas_are_added_removed_and_replaced() {
        let all = seen(&[(1, &[1, 2, 3]), (2, &[2, 3, 4])]);
        let groups = chosen(&all, None).unwrap();
        let goals = |added: Option<u64>, removed: Option<u64>| {
            changed(&all, &groups, added.map(NodeId), removed.map(NodeId))
                .map(|goals| voters_of(&all, &goals).into_values().collect::<Vec<_>>())
        };
        assert_eq!(goals(Some(4), None), Ok(vec![ids(&[1, 2, 3, 4]), ids(&[2, 3, 4])]));
        assert_eq!(goals(None, Some(3)), Ok(vec![ids(&[1, 2]), ids(&[2, 4])]));
        let alone = seen(&[(1, &[1])]);
        assert_eq!(
            changed(&alone, &[GroupId(1)], None, Some(NodeId(1))),
            Err(GoalError::Empty(GroupId(1)))
        );
    }

    #[test]
    fn a_goal_is_outdated_if_another_change_has_altered_its_effect() {
        for (with, without, now, is_outdated) in [
            (&[4][..], &[3][..], &[1, 2, 4][..], false),
            (&[4], &[3], &[1, 3, 5], false),
            (&[4], &[3], &[1, 3, 4], true),
            (&[4], &[3], &[1, 2, 5], true),
            (&[4], &[], &[1, 2], false),
            (&[], &[3], &[1, 3], false),
            (&[], &[4], &[1, 2, 4], true),
        ] {
            let goal = Goal { with: ids(with), without: ids(without) };
            let [then, now] = [&[1, 2, 3], now].map(|list| Vec::from_iter(ids(list)));
            assert_eq!(goal.is_outdated(&then, &now), is_outdated, "{goal:?} with {now:?}");
        }
    }

    #[test]
    fn a_drained_node_gives_to_those_that_hold_the_fewest() {
        let all = seen(&[(1, &[1, 2, 3]), (2, &[1, 2, 3]), (3, &[1, 2, 4]), (4, &[2, 4, 5])]);
        let groups = chosen(&all, None).unwrap();
        let five = ids(&[1, 2, 3, 4, 5]);
        let goals = drained(&all, &groups, NodeId(1), None, &five, false).unwrap();
        let expected: Vec<_> = [(1, ids(&[2, 3, 5])), (2, ids(&[2, 3, 4])), (3, ids(&[2, 3, 4]))]
            .map(|(id, voters)| (GroupId(id), voters))
            .into_iter()
            .collect();
        let goals = voters_of(&all, &goals);
        assert_eq!(goals.into_iter().collect::<Vec<_>>(), expected, "what is not there stays");
        let three = ids(&[1, 2, 3]);
        let all = seen(&[(1, &[1, 2, 3])]);
        let refused = drained(&all, &[GroupId(1)], NodeId(1), None, &three, false);
        assert_eq!(refused, Err(GoalError::NoRoom(GroupId(1))));
        let fewer = drained(&all, &[GroupId(1)], NodeId(1), None, &three, true).unwrap();
        assert_eq!(voters_of(&all, &fewer)[&GroupId(1)], ids(&[2, 3]));
    }

    #[test]
    fn a_node_that_is_replaced_leaves_no_group_with_fewer_replicas() {
        let all = seen(&[(1, &[1, 2, 3]), (2, &[1, 3, 4]), (3, &[2, 4, 5])]);
        let groups = chosen(&all, None).unwrap();
        let candidates = ids(&[1, 2, 4, 5]);
        let goals = drained(&all, &groups, NodeId(3), Some(NodeId(2)), &candidates, false).unwrap();
        let goals = voters_of(&all, &goals);
        assert_eq!(goals[&GroupId(1)], ids(&[1, 2, 5]), "node 2 has its own");
        assert_eq!(goals[&GroupId(2)], ids(&[1, 2, 4]));
        assert_eq!(goals.len(), 2);
    }
}
