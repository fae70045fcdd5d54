//! Tests the planner against a model group that applies each step immediately.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use raft_core::ConfState;

use super::*;

fn ids(list: &[u64]) -> BTreeSet<NodeId> {
    list.iter().copied().map(NodeId).collect()
}

/// A group whose changes are carried out at once.
struct Model {
    seen: Seen,
    leader: NodeId,
    conf: ConfState,
    epoch: u64,
    term: u64,
    /// How much of the log each node has.
    has: BTreeMap<NodeId, u64>,
    /// The terms in which replicas were destroyed.
    tombstones: BTreeMap<NodeId, u64>,
    stopped: BTreeSet<NodeId>,
}

const LAST: u64 = 1000;

impl Model {
    fn new(voters: &[u64], reachable: &[u64]) -> Self {
        let conf = ConfState::of_voters(ids(voters));
        let mut model = Self {
            seen: Seen { reachable: ids(reachable), ..Seen::default() },
            leader: NodeId(voters[0]),
            conf,
            epoch: 1,
            term: 5,
            has: voters.iter().map(|id| (NodeId(*id), LAST)).collect(),
            tombstones: BTreeMap::new(),
            stopped: BTreeSet::new(),
        };
        model.look();
        model
    }

    fn report(&self, node: NodeId) -> GroupReport {
        let leads = node == self.leader;
        let members = self.conf.voters.iter().chain(&self.conf.learners);
        let peer = |id: &NodeId| PeerReport {
            node: *id,
            matched: Index(self.has.get(id).copied().unwrap_or(0)),
            active: self.seen.reachable.contains(id),
            replicates: self.has.contains_key(id),
        };
        let peers = members.filter(|id| leads && **id != node).map(peer).collect();
        // A replica that has received nothing yet knows no members.
        let is_new = self.has.get(&node) == Some(&0) && !self.conf.contains(node);
        let conf = if is_new { ConfState::default() } else { self.conf.clone() };
        GroupReport {
            group: GroupId(1),
            leads,
            leader: Some(self.leader),
            established: true,
            stopped: self.stopped.contains(&node),
            term: Term(self.term),
            commit: Index(LAST),
            applied: Index(LAST),
            last: Index(LAST),
            epoch: Index(self.epoch),
            conf,
            peers,
        }
    }

    fn look(&mut self) {
        let there = self.has.keys().filter(|id| self.seen.reachable.contains(id));
        self.seen.reports = there.map(|id| (*id, self.report(*id))).collect();
    }

    fn carry_out(&mut self, step: &Step) {
        match step {
            Step::Join(node) => {
                self.has.insert(*node, 0);
                let began = self.tombstones.get(node).map_or(0, |term| term + 1);
                self.seen.joined.insert(*node, Term(began));
            }
            Step::Drop(node, epoch) => {
                assert!(!self.conf.contains(*node) && epoch.0 == LAST + 1);
                self.has.remove(node);
                if self.stopped.remove(node) {
                    self.tombstones.insert(*node, self.term);
                }
            }
            Step::Transfer(from, to) => {
                assert!(*from == self.leader && self.conf.voters.contains(to));
                (self.leader, self.term) = (*to, self.term + 1);
            }
            Step::Change(leader, epoch, steps) => {
                assert_eq!((*leader, epoch.0), (self.leader, self.epoch));
                for step in steps {
                    self.conf.voters.retain(|id| *id != step.node());
                    self.conf.learners.retain(|id| *id != step.node());
                    match step {
                        ConfStep::AddVoter(id) => {
                            assert!(self.has[id] == LAST, "{id} is not caught up");
                            self.conf.voters.push(*id);
                        }
                        ConfStep::AddLearner(id) => {
                            let began = self.seen.joined.get(id).map_or(0, |term| term.0);
                            assert!(began <= self.term || self.conf.voters.len() <= 1);
                            self.term = self.term.max(began);
                            self.conf.learners.push(*id);
                        }
                        ConfStep::Remove(_) => {}
                    }
                }
                self.conf.voters.sort_unstable();
                assert!(self.conf.contains(self.leader), "nobody is without a leader");
                self.epoch += 1;
            }
            Step::Wait(_) => {
                // Time passes: the learners catch up.
                for learner in &self.conf.learners {
                    self.has.insert(*learner, LAST);
                }
            }
            Step::Leave(_) | Step::Done | Step::Blocked(_) => panic!("{step:?}"),
        }
        self.look();
    }

    /// Runs all steps until the plan is done or blocked. Each step may have a different executor.
    fn play(&mut self, wanted: &[u64], forgetful: bool) -> Vec<Step> {
        let with = ids(wanted);
        let without = ids(&[1, 2, 3, 4]).difference(&with).copied().collect();
        let goal = Goal { with, without };
        let mut steps = Vec::new();
        loop {
            let step = self.seen.towards(&goal);
            steps.push(step.clone());
            assert!(steps.len() < 20, "{steps:?}");
            if matches!(step, Step::Done | Step::Blocked(_)) {
                return steps;
            }
            self.carry_out(&step);
            if forgetful {
                self.seen.joined.clear();
            }
        }
    }
}

#[test]
fn a_node_comes_as_a_learner_and_another_goes_when_it_is_caught_up() {
    let (one, two, four) = (NodeId(1), NodeId(2), NodeId(4));
    for forgetful in [false, true] {
        let mut model = Model::new(&[1, 2, 3], &[1, 2, 3, 4]);
        let steps = model.play(&[1, 2, 4], forgetful);
        let expected = [
            Step::Join(four),
            Step::Change(one, Index(1), vec![ConfStep::AddLearner(four)]),
            Step::Wait("node 4 has 0 of 1000 entries".into()),
            Step::Change(
                one,
                Index(2),
                vec![ConfStep::AddVoter(four), ConfStep::Remove(NodeId(3))],
            ),
            Step::Drop(NodeId(3), Index(LAST + 1)),
            Step::Done,
        ];
        assert_eq!(steps, expected);
        assert_eq!(model.conf.voters, [one, two, four]);
    }
}

#[test]
fn a_leader_that_goes_hands_over_first() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3]);
    let steps = model.play(&[2, 3], false);
    assert!(matches!(steps[0], Step::Transfer(NodeId(1), _)), "{steps:?}");
    assert_eq!(steps.last(), Some(&Step::Done));
    // None of the remaining nodes is a voter yet.
    let mut model = Model::new(&[1], &[1, 2]);
    let steps = model.play(&[2], false);
    assert!(steps.contains(&Step::Transfer(NodeId(1), NodeId(2))), "{steps:?}");
    assert_eq!((model.conf.voters, model.has.len()), (vec![NodeId(2)], 1));
}

#[test]
fn a_group_is_not_left_to_those_who_lack_its_entries() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3]);
    model.has.insert(NodeId(3), 2);
    model.look();
    for wanted in [&[3][..], &[1, 3]] {
        let without = ids(&[1, 2, 3]).difference(&ids(wanted)).copied().collect();
        let step = model.seen.towards(&Goal { with: ids(wanted), without });
        assert!(matches!(&step, Step::Wait(why) if why.contains("node 3")), "{wanted:?}: {step:?}");
    }
    let without_one = Goal { with: ids(&[2, 3]), without: ids(&[1]) };
    assert_eq!(model.seen.towards(&without_one), Step::Transfer(NodeId(1), NodeId(2)));
    model.has.insert(NodeId(3), LAST);
    model.look();
    let goal = Goal { with: ids(&[3]), without: ids(&[1, 2]) };
    assert_eq!(model.seen.towards(&goal), Step::Transfer(NodeId(1), NodeId(3)));
}

#[test]
fn nobody_leads_next_who_wants_to_lead_nothing() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3]);
    let goal = Goal { without: ids(&[1]), ..Goal::default() };
    for (draining, heir) in [(2, 3), (3, 2)] {
        model.seen.draining = ids(&[draining]);
        assert_eq!(model.seen.towards(&goal), Step::Transfer(NodeId(1), NodeId(heir)));
    }
    // Without a transfer target, the leader is removed and the others elect a new one.
    model.seen.draining = ids(&[2, 3]);
    let gone = vec![ConfStep::Remove(NodeId(1))];
    assert_eq!(model.seen.towards(&goal), Step::Change(NodeId(1), Index(1), gone));
}

#[test]
fn a_former_member_rejoins_although_every_follower_is_draining() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3, 4]);
    model.tombstones.insert(NodeId(4), model.term);
    model.carry_out(&Step::Join(NodeId(4)));
    let goal = Goal { with: ids(&[4]), without: ids(&[2]) };
    model.seen.draining = ids(&[2]);
    assert_eq!(model.seen.towards(&goal), Step::Transfer(NodeId(1), NodeId(3)));
    model.seen.draining = ids(&[2, 3]);
    let learner = vec![ConfStep::AddLearner(NodeId(4))];
    assert_eq!(model.seen.towards(&goal), Step::Change(NodeId(1), Index(1), learner));
}

#[test]
fn a_former_member_rejoins_although_one_follower_is_draining_and_the_other_dead() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 4]);
    model.tombstones.insert(NodeId(4), model.term);
    model.seen.draining = ids(&[2]);
    model.carry_out(&Step::Join(NodeId(4)));
    let learner = vec![ConfStep::AddLearner(NodeId(4))];
    let step = model.seen.towards(&Goal { with: ids(&[4]), without: ids(&[2]) });
    assert_eq!(step, Step::Change(NodeId(1), Index(1), learner));
}

#[test]
fn to_a_learner_that_does_not_answer_nothing_moves() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3, 4]);
    model.conf.learners.push(NodeId(4));
    model.look();
    assert_eq!(model.seen.catching_up(), [(NodeId(1), NodeId(4))]);
    model.seen.reachable.remove(&NodeId(4));
    assert!(model.seen.catching_up().is_empty());
}

#[test]
fn a_node_that_is_down_changes_nothing_and_can_be_asked_for_again() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3]);
    let steps = model.play(&[1, 2, 3, 4], false);
    assert_eq!(steps, [Step::Blocked("node 4 is unreachable; start it and retry".into())]);
    model.seen.reachable.insert(NodeId(4));
    assert_eq!(model.play(&[1, 2, 3, 4], false).last(), Some(&Step::Done));
    // A node that is down can be removed.
    model.seen.reachable.remove(&NodeId(3));
    model.look();
    assert_eq!(model.play(&[1, 2, 4], false).last(), Some(&Step::Done));
    assert!(model.has.contains_key(&NodeId(3)), "it is told when it is back");
    model.seen.reachable.insert(NodeId(3));
    model.look();
    let steps = model.play(&[1, 2, 4], false);
    assert!(matches!(steps[..], [Step::Drop(NodeId(3), _), Step::Done]), "{steps:?}");
}

#[test]
fn who_comes_back_is_added_by_a_leader_of_a_later_term() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3, 4]);
    model.tombstones.insert(NodeId(4), 7);
    let steps = model.play(&[1, 2, 3, 4], false);
    let transfers = steps.iter().filter(|s| matches!(s, Step::Transfer(..))).count();
    assert_eq!((transfers, steps.last()), (3, Some(&Step::Done)));
    assert!(model.term >= 8);
}

#[test]
fn who_comes_back_to_a_lone_voter_is_added_at_once() {
    let mut model = Model::new(&[1], &[1, 2]);
    model.tombstones.insert(NodeId(2), 7);
    let steps = model.play(&[1, 2], false);
    let learns = Step::Change(NodeId(1), Index(1), vec![ConfStep::AddLearner(NodeId(2))]);
    assert_eq!((&steps[1], steps.last()), (&learns, Some(&Step::Done)));
}

#[test]
fn what_is_not_settled_is_waited_for() {
    let goal = Goal { with: ids(&[1, 2]), without: ids(&[3]) };
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3]);
    let leader = model.seen.reports.get_mut(&NodeId(1)).unwrap();
    leader.epoch = Index(LAST + 1);
    assert!(matches!(model.seen.towards(&goal), Step::Wait(_)));
    model.look();
    model.seen.reports.get_mut(&NodeId(1)).unwrap().conf.voters_outgoing = vec![NodeId(1)];
    assert_eq!(model.seen.towards(&goal), Step::Leave(NodeId(1)));
    model.seen.reports.get_mut(&NodeId(1)).unwrap().conf.auto_leave = true;
    assert!(matches!(model.seen.towards(&goal), Step::Wait(_)));
    model.seen.reports.remove(&NodeId(1));
    assert!(matches!(model.seen.towards(&goal), Step::Wait(_)));
}

/// A deposed leader had started to add the node, and only that node knows about the change.
#[test]
fn a_configuration_that_was_never_committed_keeps_no_replica() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3, 4]);
    model.has.insert(NodeId(4), 2);
    model.look();
    model.seen.reports.get_mut(&NodeId(4)).unwrap().epoch = Index(2);
    let goal = Goal { with: ids(&[1, 2, 3]), without: ids(&[4]) };
    let Step::Drop(node, newer) = model.seen.towards(&goal) else { panic!("it is left over") };
    assert!(node == NodeId(4) && newer > Index(LAST), "it has {newer} and stays");
}

#[test]
fn a_replica_that_somebody_dropped_is_made_anew() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3, 4]);
    let goal = Goal { with: ids(&[4]), without: ids(&[]) };
    for _ in 0..2 {
        let step = model.seen.towards(&goal);
        model.carry_out(&step);
    }
    assert_eq!(model.conf.learners, [NodeId(4)]);
    model.has.remove(&NodeId(4));
    model.tombstones.insert(NodeId(4), 5);
    model.seen.joined.clear();
    model.look();
    assert_eq!(model.play(&[1, 2, 3, 4], false).last(), Some(&Step::Done));
    assert!(model.term > 5 && model.conf.voters.contains(&NodeId(4)));
}

#[test]
fn a_voter_that_lost_its_disk_comes_back_as_a_newcomer() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3]);
    model.has.remove(&NodeId(3));
    model.look();
    let steps = model.play(&[1, 2, 3], false);
    let lost = Step::Change(NodeId(1), Index(1), vec![ConfStep::Remove(NodeId(3))]);
    assert_eq!(steps[..2], [lost, Step::Join(NodeId(3))]);
    assert_eq!((steps.last(), model.conf.voters.len()), (Some(&Step::Done), 3));
}

#[test]
fn a_stopped_member_is_removed_dropped_and_added_again() {
    for is_learner in [false, true] {
        let mut model = Model::new(&[1, 2, 3], &[1, 2, 3]);
        if is_learner {
            model.conf.learners.extend(model.conf.voters.pop());
        }
        model.stopped.insert(NodeId(3));
        model.look();
        let steps = model.play(&[1, 2, 3], false);
        let remove = Step::Change(NodeId(1), Index(1), vec![ConfStep::Remove(NodeId(3))]);
        let drop = Step::Drop(NodeId(3), Index(LAST + 1));
        assert_eq!(steps[..3], [remove, drop, Step::Join(NodeId(3))]);
        assert_eq!((steps.last(), model.conf.voters.len()), (Some(&Step::Done), 3));
        assert!(model.stopped.is_empty());
    }
}

#[test]
fn what_another_is_about_to_add_is_left_alone() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3, 4]);
    model.has.insert(NodeId(4), 0);
    model.look();
    let goal = Goal { with: ids(&[]), without: ids(&[3]) };
    for _ in 0..2 {
        let step = model.seen.towards(&goal);
        model.carry_out(&step);
    }
    assert_eq!(model.seen.towards(&goal), Step::Done);
    assert!(model.has.contains_key(&NodeId(4)) && !model.has.contains_key(&NodeId(3)));
    let nobody = Goal { with: ids(&[]), without: ids(&[1, 2]) };
    assert_eq!(model.seen.towards(&nobody), Step::Blocked("no replica would be left".into()));
}

#[test]
fn what_does_not_run_is_dropped_and_made_anew() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3, 4]);
    let left = GroupReport { stopped: true, conf: ConfState::default(), ..model.report(NodeId(2)) };
    model.seen.reports.insert(NodeId(4), left);
    let goal = Goal { with: ids(&[4]), ..Goal::default() };
    assert_eq!(model.seen.towards(&goal), Step::Drop(NodeId(4), Index(LAST + 1)));
    model.look();
    assert_eq!(model.seen.towards(&goal), Step::Join(NodeId(4)));
}

/// The old replica is about to learn of its removal, and would stop after it has been added again.
#[test]
fn who_comes_back_at_once_begins_anew() {
    let mut model = Model::new(&[1, 2, 3], &[1, 2, 3]);
    let remove = Step::Change(NodeId(1), Index(1), vec![ConfStep::Remove(NodeId(3))]);
    model.carry_out(&remove);
    let goal = Goal { with: ids(&[3]), ..Goal::default() };
    assert_eq!(model.seen.towards(&goal), Step::Drop(NodeId(3), Index(LAST + 1)));
    // A replica in a later term may be a member under a newer leader that is not visible.
    model.seen.reports.get_mut(&NodeId(3)).unwrap().term = Term(6);
    for goal in [goal, Goal { with: ids(&[]), without: ids(&[3]) }] {
        assert_eq!(model.seen.towards(&goal), Step::Transfer(NodeId(1), NodeId(2)));
    }
}

#[test]
fn a_live_voter_of_an_idle_group_stays_while_another_is_dead() {
    let seen = Model::new(&[1, 2, 3], &[1, 2]).seen;
    let remove = |node| seen.towards(&Goal { with: ids(&[]), without: ids(&[node]) });
    assert_eq!(remove(2), Step::Wait("node 3 does not respond".to_owned()));
    assert!(matches!(remove(3), Step::Change(..)));
}
