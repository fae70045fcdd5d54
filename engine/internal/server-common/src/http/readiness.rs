//! Decides whether a node is ready.
//!
//! A node becomes ready at the first observation without a problem. It then stays ready through the
//! problems that elections and bursts of writes cause, unless one of them lasts.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use engine::{ClusterHealth, NodeId, ReplicaFault};

use crate::text::named;

/// How long to wait for the other nodes' reports. Probes commonly time out after a second.
pub const REPLY_TIMEOUT: Duration = Duration::from_millis(800);
/// How long a ready node tolerates a problem that may pass by itself.
const GRACE: Duration = Duration::from_secs(5);

/// A reason not to be ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    NoQuorum,
    NoLeader,
    Replica(ReplicaFault),
    /// The caller describes this problem.
    NotServing,
}

/// What a node knows at one time.
#[derive(Debug)]
pub struct Observation<'a> {
    /// The node that observes.
    pub node: NodeId,
    /// The faults of all groups.
    pub health: &'a ClusterHealth,
    /// The numbers of the groups that have keys, in ascending order.
    pub owners: &'a [u64],
    /// It knows where to send every request.
    pub is_serving: bool,
    /// It is replaying its WAL.
    pub is_replaying: bool,
}

/// The result of an observation.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// The node should get requests.
    pub is_ready: bool,
    /// The node was ready until this observation, and its problems may be only a moment old.
    pub is_doubtful: bool,
    /// One line per kind of problem.
    pub reasons: String,
}

/// What earlier observations have found.
#[derive(Debug, Default)]
pub struct Readiness {
    /// The time of the last observation, if the node was ready then.
    ready_at: Option<Instant>,
    has_been_ready: bool,
    /// For each group with a problem, the last time that it was seen without one.
    healthy_at: BTreeMap<u64, Instant>,
}

impl Readiness {
    /// Judges an observation.
    pub fn observe(&mut self, seen: &Observation<'_>, now: Instant) -> Verdict {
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
        if !seen.is_serving {
            problems.insert(Problem::NotServing, vec![0]);
        }
        problems
    }
}

/// How long a probe waits for a problem of unknown age to pass, such as a leadership transfer.
const CONFIRM_FOR: Duration = Duration::from_millis(500);
const CONFIRM_INTERVAL: Duration = Duration::from_millis(100);

type Response = (StatusCode, String);

/// The readiness of a node, and the last response with the time at which its probe began.
#[derive(Debug, Default)]
pub struct Probes(Mutex<(Readiness, Option<(Instant, Response)>)>);

impl Probes {
    /// Blocks. Probes that wait for each other share one response. `observe` also returns its body.
    pub fn respond(
        &self,
        mut observe: impl FnMut(&mut Readiness) -> (Verdict, String),
    ) -> Response {
        let arrived = Instant::now();
        let (readiness, last) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, response)) = last.as_ref().filter(|(began, _)| *began > arrived) {
            return response.clone();
        }
        let began = Instant::now();
        let (mut verdict, mut text) = observe(readiness);
        let is_doubtful = verdict.is_doubtful;
        while is_doubtful && !verdict.is_ready && began.elapsed() < CONFIRM_FOR {
            std::thread::sleep(CONFIRM_INTERVAL);
            (verdict, text) = observe(readiness);
        }
        let status =
            if verdict.is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        last.insert((began, (status, text))).1.clone()
    }
}

fn describe(problems: &BTreeMap<Problem, Vec<u64>>) -> String {
    let line = |(problem, groups): (&Problem, &Vec<u64>)| {
        let groups = named("group", groups);
        Some(match problem {
            Problem::NoQuorum => format!("no quorum: {groups}\n"),
            Problem::NoLeader => format!("no leader: {groups}\n"),
            Problem::Replica(fault) => format!("the replica on this node is {fault}: {groups}\n"),
            Problem::NotServing => return None,
        })
    };
    problems.iter().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes at each of these seconds whether the node is serving. Returns `R` for ready, `?`
    /// for doubtful and `-` for not ready.
    fn verdicts(observations: &[(u64, bool)]) -> String {
        let (mut readiness, start) = (Readiness::default(), Instant::now());
        let health = &ClusterHealth::default();
        let observe = |&(second, is_serving): &(u64, bool)| {
            let (node, owners) = (NodeId(1), &[][..]);
            let seen = Observation { node, health, owners, is_serving, is_replaying: false };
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
