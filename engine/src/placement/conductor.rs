//! Schedules placement changes across groups. It bounds the number of concurrent changes and allows
//! one state transfer at a time from any leader's node to any target node, unless states are small.

use std::collections::BTreeMap;

use raft_core::{ConfStep, GroupId, NodeId, Term};

use super::goals::Goals;
use super::plan::{Seen, Step};

/// Maximum number of concurrent state transfers.
const MOVING_MAX: usize = 4;
/// Maximum number of groups with a change in progress.
const ACTIVE_MAX: usize = 16;

/// Scheduler for the placement changes of many groups. Performs no I/O.
#[derive(Debug, Default)]
pub struct Conductor {
    /// Target placement of each unfinished group.
    wanted: Goals,
    /// Initial term of each replica created by this command.
    joined: BTreeMap<GroupId, BTreeMap<NodeId, Term>>,
    done: usize,
    /// All limits are multiplied by one more than this.
    extra_width: usize,
}

/// The result of one scheduling round.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Round {
    /// Steps to execute now, at most one per group.
    pub steps: Vec<(GroupId, Step)>,
    /// Groups that are waiting, with the reason.
    pub waiting: Vec<(GroupId, String)>,
    /// Groups that need operator action, with the reason.
    pub blocked: Vec<(GroupId, String)>,
}

impl Conductor {
    /// Creates a scheduler for these target placements.
    #[must_use]
    pub fn new(wanted: Goals) -> Self {
        Self { wanted, ..Self::default() }
    }

    /// Returns the number of groups that have reached their target.
    #[must_use]
    pub fn done(&self) -> usize {
        self.done
    }

    /// Returns the number of unfinished groups.
    #[must_use]
    pub fn left(&self) -> usize {
        self.wanted.len()
    }

    /// Records the initial term of a new replica. Call after a [`Step::Join`] succeeds.
    pub fn note_joined(&mut self, group: GroupId, node: NodeId, began: Term) {
        self.joined.entry(group).or_default().insert(node, began);
    }

    pub(super) fn set_extra_width(&mut self, extra_width: usize) {
        self.extra_width = extra_width;
    }

    /// Gives up the goals that were planned from `basis` and do not fit `seen`, and returns their
    /// groups. A step names its configuration, so no later change can slip past this check.
    pub(super) fn take_outdated(
        &mut self,
        basis: &BTreeMap<GroupId, Seen>,
        seen: &BTreeMap<GroupId, Seen>,
    ) -> Vec<GroupId> {
        let mut outdated = Vec::new();
        self.wanted.retain(|group, goal| {
            let [then, now] = [basis, seen].map(|all| all.get(group).and_then(Seen::leader));
            let is_outdated = then.zip(now).is_some_and(|((_, then), (_, now))| {
                goal.is_outdated(&then.conf.voters, &now.conf.voters)
            });
            outdated.extend(is_outdated.then_some(*group));
            !is_outdated
        });
        outdated
    }

    /// Returns the next steps, given the current state `seen` of all groups.
    pub fn round(&mut self, seen: &BTreeMap<GroupId, Seen>) -> Round {
        let mut round = Round::default();
        let mut moving: Vec<(NodeId, NodeId)> = seen.values().flat_map(Seen::catching_up).collect();
        let mut finished = Vec::new();
        let (mut active, width) = (0, 1 + self.extra_width);
        for (group, wanted) in &self.wanted {
            if active == ACTIVE_MAX * width {
                break;
            }
            let mut now = seen.get(group).cloned().unwrap_or_default();
            now.joined = self.joined.get(group).cloned().unwrap_or_default();
            let step = now.towards(wanted);
            active += usize::from(!matches!(step, Step::Done | Step::Blocked(_)));
            match step {
                Step::Done => finished.push(*group),
                Step::Wait(why) => round.waiting.push((*group, why)),
                Step::Blocked(why) => round.blocked.push((*group, why)),
                step => {
                    let begins = begun_by(&step, &now);
                    let same = moving.iter().filter(|pair| begins.contains(pair)).nth(width - 1);
                    let full = !begins.is_empty() && moving.len() >= MOVING_MAX * width;
                    if let Some((from, to)) = same.or(moving.first().filter(|_| full)) {
                        let why = format!("waiting for a transfer from node {from} to node {to}");
                        round.waiting.push((*group, why));
                        continue;
                    }
                    moving.extend(begins);
                    round.steps.push((*group, step));
                }
            }
        }
        for group in finished {
            self.wanted.remove(&group);
            self.done += 1;
        }
        round
    }
}

/// From where to where a step makes state move.
fn begun_by(step: &Step, seen: &Seen) -> Vec<(NodeId, NodeId)> {
    match step {
        Step::Join(node) => seen.leader().map(|(leader, _)| (leader, *node)).into_iter().collect(),
        Step::Change(leader, _, steps) => {
            let learners = steps.iter().filter(|step| matches!(step, ConfStep::AddLearner(_)));
            learners.map(|step| (*leader, step.node())).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::goals::Goal;
    use crate::placement::joins::Joins;
    use raft_core::{ConfState, Index};

    use crate::api::report::{GroupReport, PeerReport};

    /// A group led by one of three voters, with a learner that lags if one is given.
    fn group(id: u64, leader: u64, learner: Option<u64>) -> (GroupId, Seen) {
        let nodes = |list: &[u64]| list.iter().copied().map(NodeId).collect::<Vec<_>>();
        let learners: Vec<NodeId> = learner.into_iter().map(NodeId).collect();
        let conf = ConfState { learners, ..ConfState::of_voters(nodes(&[1, 2, 3])) };
        let peer = |node| PeerReport {
            node: NodeId(node),
            matched: Index(if node > 3 { 0 } else { 500 }),
            active: true,
            replicates: true,
        };
        let report = |node| GroupReport {
            group: GroupId(id),
            leads: node == leader,
            leader: Some(NodeId(leader)),
            established: true,
            stopped: false,
            term: Term(1),
            commit: Index(500),
            applied: Index(500),
            last: Index(500),
            epoch: Index(1),
            conf: conf.clone(),
            peers: (1..=5).filter(|id| node == leader && *id != node).map(peer).collect(),
        };
        let reports = (1..=3).map(|node| (NodeId(node), report(node))).collect();
        let reachable = (1..=9).map(NodeId).collect();
        (GroupId(id), Seen { reports, reachable, ..Seen::default() })
    }

    fn wanted(groups: u64, voters: &[u64]) -> Conductor {
        let with = voters.iter().copied().map(NodeId).collect();
        let goal = Goal { with, ..Goal::default() };
        Conductor::new((1..=groups).map(|id| (GroupId(id), goal.clone())).collect())
    }

    #[test]
    fn one_group_at_a_time_moves_from_a_node_to_another() {
        let seen = (1..=6).map(|id| group(id, 1 + id % 3, None)).collect();
        let mut conductor = wanted(6, &[1, 2, 3, 4]);
        let begun: Vec<u64> =
            conductor.round(&seen).steps.iter().map(|(group, _)| group.0).collect();
        assert_eq!(begun, [1, 2, 3], "one per leader");
        // Moves that were started elsewhere count as well.
        let mut seen = seen;
        seen.extend([group(9, 2, Some(4))]);
        let round = conductor.round(&seen);
        let begun: Vec<u64> = round.steps.iter().map(|(group, _)| group.0).collect();
        assert_eq!((begun, round.waiting.len()), (vec![2, 3], 4));
    }

    #[test]
    fn quick_transfers_allow_more_at_once_and_a_slow_one_ends_that() {
        let mut seen = BTreeMap::from_iter((1..=6).map(|id| group(id, 1, None)));
        seen.extend([group(9, 2, Some(5))]);
        let (mut joins, mut conductor) = (Joins::default(), wanted(6, &[1, 2, 3, 4]));
        // The first two have become voters.
        for (id, node) in [(1, 3), (2, 3), (9, 5)] {
            joins.note_created(GroupId(id), NodeId(node));
        }
        let begun = Vec::from_iter((0..11).map(|_| {
            conductor.set_extra_width(joins.update_width(&seen));
            conductor.round(&seen).steps.len()
        }));
        assert_eq!(begun[9..], [3, 1]);
    }

    #[test]
    fn what_is_as_wanted_is_done_and_what_is_blocked_holds_nobody_up() {
        let mut seen: BTreeMap<_, _> = (1..=3).map(|id| group(id, 1, None)).collect();
        let mut conductor = wanted(3, &[1, 2, 3]);
        assert_eq!(conductor.round(&seen), Round::default());
        assert_eq!((conductor.done(), conductor.left()), (3, 0));
        let mut conductor = wanted(2, &[1, 2, 3, 4]);
        if let Some(seen) = seen.get_mut(&GroupId(1)) {
            seen.reachable.remove(&NodeId(4));
        }
        let round = conductor.round(&seen);
        assert_eq!((round.blocked.len(), round.steps.len()), (1, 1));
        // The new replica exists, but no longer reports the term in which it started.
        let began = Term(1);
        if let Some(seen) = seen.get_mut(&GroupId(2)) {
            let copy = seen.reports[&NodeId(2)].clone();
            let conf = ConfState::default();
            seen.reports.insert(NodeId(4), GroupReport { term: Term(9), conf, ..copy });
        }
        conductor.note_joined(GroupId(2), NodeId(4), began);
        let round = conductor.round(&seen);
        assert!(matches!(round.steps[..], [(GroupId(2), Step::Change(..))]), "{round:?}");
    }
}
