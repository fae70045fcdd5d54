//! What an operator wants of each group: who is to hold it, and who is not. Of the others nothing
//! is said, so that two who want different things at the same time both get them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use engine::{GroupId, NodeId};

use super::plan::Seen;

/// What is wanted of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Goal {
    /// They are to vote.
    pub with: BTreeSet<NodeId>,
    /// They are to hold nothing.
    pub without: BTreeSet<NodeId>,
}

impl Goal {
    /// The voters that a group with these is to have.
    #[must_use]
    pub fn voters(&self, now: &[NodeId]) -> BTreeSet<NodeId> {
        let all = now.iter().chain(&self.with).filter(|node| !self.without.contains(node));
        all.copied().collect()
    }
}

/// What is wanted of each group.
pub type Goals = BTreeMap<GroupId, Goal>;

/// Why there is nothing to strive for. Nothing was done.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum GoalError {
    /// There is no such group. Nothing was done.
    #[error("there is no group {0}; `flaredb admin status` lists them")]
    NoGroup(GroupId),
    /// Nobody who answers leads the group. Nothing was done.
    #[error("group {0} has no leader that answers; wait for an election, then ask again")]
    NoLeader(GroupId),
    /// The group would have no voter. Nothing was done.
    #[error("group {0} would have no replica left; add one elsewhere first, or destroy it")]
    Empty(GroupId),
    /// No other node can take a replica. Nothing was done.
    #[error(
        "no node is left that could take the replica of group {0}; add a node, or say --shrink \
         to have fewer replicas"
    )]
    NoRoom(GroupId),
}

/// The groups that are meant: one, by its number, or all.
///
/// # Errors
/// There is no such group.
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

/// The voters of a group as it is.
///
/// # Errors
/// Nobody who answers leads it.
pub fn voters(
    seen: &BTreeMap<GroupId, Seen>,
    group: GroupId,
) -> Result<BTreeSet<NodeId>, GoalError> {
    let leader = seen.get(&group).and_then(Seen::leader).ok_or(GoalError::NoLeader(group))?;
    Ok(leader.1.conf.voters.iter().copied().collect())
}

/// Each of these groups with a replica on `added`, and none on `removed`.
///
/// # Errors
/// [`GoalError`].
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

/// All replicas of a node elsewhere: each goes to `heir`, if one is named and has none yet, or to
/// the taker that would hold the fewest. With `shrink` a group has fewer replicas where no node is
/// left.
///
/// # Errors
/// [`GoalError`].
pub fn drained(
    seen: &BTreeMap<GroupId, Seen>,
    groups: &[GroupId],
    node: NodeId,
    heir: Option<NodeId>,
    takers: &BTreeSet<NodeId>,
    shrink: bool,
) -> Result<Goals, GoalError> {
    let mut goals = Goals::new();
    let mut held: BTreeMap<NodeId, usize> = takers.iter().map(|id| (*id, 0)).collect();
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
            let fewest = free.min_by_key(|(id, count)| (**count, **id)).map(|(id, _)| *id);
            match heir.filter(|heir| !voters.contains(heir)).or(fewest) {
                Some(taker) => {
                    held.entry(taker).and_modify(|count| *count += 1);
                    goal.with.insert(taker);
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
    use engine::{ConfState, GroupReport, Index, Term};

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
        let later = GroupId(2).reborn().unwrap();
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
        let takers = ids(&[1, 2, 4, 5]);
        let goals = drained(&all, &groups, NodeId(3), Some(NodeId(2)), &takers, false).unwrap();
        let goals = voters_of(&all, &goals);
        assert_eq!(goals[&GroupId(1)], ids(&[1, 2, 5]), "node 2 has its own");
        assert_eq!(goals[&GroupId(2)], ids(&[1, 2, 4]));
        assert_eq!(goals.len(), 2);
    }
}
