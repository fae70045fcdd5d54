//! Decides whether a node is ready.
//!
//! A node becomes ready at the first observation without a problem. It then stays ready through the
//! problems that elections and bursts of writes cause, unless one of them lasts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use engine::{ClusterHealth, NodeId, ReplicaFault};

use super::named;

/// How long a ready node tolerates a problem that may pass by itself.
const GRACE: Duration = Duration::from_secs(5);

/// A reason not to be ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    NoQuorum,
    NoLeader,
    Replica(ReplicaFault),
    /// Clients cannot be redirected for some slots. The caller describes this problem.
    Slots,
}

/// What a node knows at one time.
#[derive(Debug)]
pub(crate) struct Observation<'a> {
    pub(crate) node: NodeId,
    pub(crate) health: &'a ClusterHealth,
    /// The numbers of the groups that own slots, in ascending order.
    pub(crate) owners: &'a [u64],
    pub(crate) has_all_slots: bool,
    pub(crate) is_replaying: bool,
}

/// The result of an observation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) is_ready: bool,
    /// The node was ready until this observation, and its problems may be only a moment old.
    pub(crate) is_doubtful: bool,
    /// One line per kind of problem.
    pub(crate) reasons: String,
}

#[derive(Debug, Default)]
pub(crate) struct Readiness {
    /// The time of the last observation, if the node was ready then.
    ready_at: Option<Instant>,
    has_been_ready: bool,
    /// For each group with a problem, the last time that it was seen without one.
    healthy_at: BTreeMap<u64, Instant>,
}

impl Readiness {
    pub(crate) fn observe(&mut self, seen: &Observation<'_>, now: Instant) -> Verdict {
        let (problems, ready_at) = (self.problems(seen), self.ready_at);
        let earlier = std::mem::take(&mut self.healthy_at);
        let mut is_certain = seen.is_replaying;
        let mut has_lasted = false;
        for (problem, groups) in &problems {
            is_certain |= matches!(problem, Problem::NoQuorum)
                || matches!(problem, Problem::Replica(ReplicaFault::Stopped));
            for group in groups {
                let healthy_at = earlier.get(group).copied().or(ready_at);
                is_certain |= earlier.get(group).is_some_and(|at| now >= *at + GRACE);
                has_lasted |= healthy_at.is_none_or(|at| now >= at + GRACE);
                self.healthy_at.extend(healthy_at.map(|at| (*group, at)));
            }
        }
        let is_ready = !is_certain && !has_lasted;
        self.ready_at = is_ready.then_some(now);
        self.has_been_ready |= is_ready;
        if !is_ready {
            self.healthy_at.clear();
        }
        let is_doubtful = !is_ready && !is_certain && ready_at.is_some();
        Verdict { is_ready, is_doubtful, reasons: describe(&problems) }
    }

    /// Returns the numbers of the groups that have each problem.
    fn problems(&self, seen: &Observation<'_>) -> BTreeMap<Problem, Vec<u64>> {
        let mut problems: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for group in &seen.health.groups {
            let number = group.group.number();
            if group.leader.is_none() && seen.owners.binary_search(&number).is_ok() {
                let problem = if group.has_quorum { Problem::NoLeader } else { Problem::NoQuorum };
                problems.entry(problem).or_default().push(number);
            }
            // A replica that moves here does not concern readiness, but one that is rebuilt after
            // a start delays it.
            let learner = group.learner_faults.get(&seen.node).filter(|_| !self.has_been_ready);
            let fault = group.voter_faults.get(&seen.node).or(learner);
            // Nodes with these faults still serve reads, and all nodes may have them at once.
            let tolerated = [ReplicaFault::DiskFull, ReplicaFault::SnapshotFailed];
            if let Some(fault) = fault.filter(|fault| !tolerated.contains(fault)) {
                problems.entry(Problem::Replica(*fault)).or_default().push(number);
            }
        }
        if !seen.has_all_slots {
            problems.insert(Problem::Slots, vec![0]);
        }
        problems
    }
}

fn describe(problems: &BTreeMap<Problem, Vec<u64>>) -> String {
    let line = |(problem, groups): (&Problem, &Vec<u64>)| {
        let groups = named("group", groups);
        Some(match problem {
            Problem::NoQuorum => format!("no quorum: {groups}\n"),
            Problem::NoLeader => format!("no leader: {groups}\n"),
            Problem::Replica(fault) => format!("the replica on this node is {fault}: {groups}\n"),
            Problem::Slots => return None,
        })
    };
    problems.iter().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes at each of these seconds whether all slots are served. Returns `R` for ready, `?`
    /// for doubtful and `-` for not ready.
    fn verdicts(observations: &[(u64, bool)]) -> String {
        let (mut readiness, start) = (Readiness::default(), Instant::now());
        let health = &ClusterHealth::default();
        let observe = |&(second, has_all_slots): &(u64, bool)| {
            let (node, owners) = (NodeId(1), &[][..]);
            let seen = Observation { node, health, owners, has_all_slots, is_replaying: false };
            match readiness.observe(&seen, start + Duration::from_secs(second)) {
                Verdict { is_ready: true, .. } => 'R',
                Verdict { is_doubtful: true, .. } => '?',
                _ => '-',
            }
        };
        observations.iter().map(observe).collect()
    }

    #[test]
    fn only_a_ready_node_tolerates_a_problem_and_only_briefly() {
        assert_eq!(verdicts(&[(0, false), (1, false), (2, true), (3, false), (4, true)]), "--RRR");
        assert_eq!(verdicts(&[(0, true), (1, false), (4, false), (5, false), (6, false)]), "RRR--");
    }

    #[test]
    fn a_problem_of_unknown_age_is_not_tolerated() {
        assert_eq!(verdicts(&[(0, true), (60, false), (60, false), (61, true)]), "R?-R");
    }
}
