//! Executes planned steps until every group has its target placement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use net::transfers::{SnapshotTransfer, TransferPhase};
use raft_core::{GroupId, Index, NodeId, Term};

use super::conductor::Conductor;
use super::goals::Goals;
use super::joins::Joins;
use super::plan::{Seen, Step};

/// The interval between observations of the groups.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Snapshot transfers are observed after this time without other progress.
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A drain gives up if its node still has replicas after this many plans.
const PLANS_MAX: usize = 10;

/// Gives [`reach`] access to a cluster.
pub trait Executor {
    /// Returns the current state of all groups; see [`Seen::collect`].
    fn observe(&mut self) -> BTreeMap<GroupId, Seen>;

    /// Runs a step. For [`Step::Join`], returns the initial term of the new replica.
    ///
    /// # Errors
    /// The cause of the failure. The step is planned again if it is still needed.
    fn execute(&mut self, group: GroupId, step: &Step) -> Result<Option<Term>, String>;

    /// Returns the result of [`AdminStep::fault`](crate::AdminStep::fault) on a node.
    fn replica_fault(&mut self, group: GroupId, node: NodeId) -> Option<String> {
        let _ = (group, node);
        None
    }

    /// Returns the result of [`AdminStep::transfers`](crate::AdminStep::transfers) on a node. Their
    /// bytes count as progress.
    fn transfers(&mut self, group: GroupId, node: NodeId) -> Vec<SnapshotTransfer> {
        let _ = (group, node);
        Vec::new()
    }

    /// Reports that no step is due, with the first group that is waiting.
    fn on_wait(&mut self, conductor: &Conductor, group: GroupId, cause: &str) {
        let _ = (conductor, group, cause);
    }
}

/// Why a placement change did not complete. Completed steps are kept, and a retry resumes it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{remaining} groups are unfinished; group {group}: {cause}. Repeat the change to resume it"
)]
#[non_exhaustive]
pub struct Unfinished {
    /// The first affected group.
    pub group: GroupId,
    /// The condition that it was waiting for, or its last error.
    pub cause: String,
    /// The number of unfinished groups.
    pub remaining: usize,
    /// Whether an operator must act. Otherwise the timeout has expired.
    pub is_blocked: bool,
    /// Whether the unfinished groups only need new goals, because another change has given them
    /// other voters.
    pub is_outdated: bool,
}

impl Unfinished {
    fn new(group: GroupId, cause: String, remaining: usize, is_blocked: bool) -> Self {
        Self { group, cause, remaining, is_blocked, is_outdated: false }
    }
}

/// Like [`reach_from`], for goals that fit the current voters.
///
/// # Errors
/// As for [`reach_from`].
pub fn reach(
    cluster: &mut impl Executor,
    goals: Goals,
    timeout: Duration,
) -> Result<usize, Unfinished> {
    let basis = cluster.observe();
    reach_from(cluster, &basis, goals, timeout)
}

/// Blocks until every group in `goals` has its target placement. Returns the number of groups.
///
/// `basis` is the observation from which the goals were computed. If another change alters the
/// number of voters that a move would end with, the group is left as it is.
///
/// # Errors
/// If that happens, a new replica keeps failing, the remaining groups are blocked, or none makes
/// progress for `timeout`.
pub fn reach_from(
    cluster: &mut impl Executor,
    basis: &BTreeMap<GroupId, Seen>,
    goals: Goals,
    timeout: Duration,
) -> Result<usize, Unfinished> {
    let (mut conductor, mut outdated) = (Conductor::new(goals.clone()), Vec::new());
    let (mut progressed_at, mut learners) = (Instant::now(), BTreeMap::new());
    let (mut joins, mut transfers) = (Joins::default(), TransferWatch::default());
    loop {
        let seen = cluster.observe();
        let observed_at = Instant::now();
        if let Some((group, node)) = joins.failed(&seen) {
            let unknown = || format!("the replica on node {node} keeps stopping; see its log");
            let cause = fault(cluster, group, node).unwrap_or_else(unknown);
            return Err(Unfinished::new(group, cause, conductor.left() + outdated.len(), true));
        }
        outdated.extend(conductor.take_outdated(basis, &seen));
        conductor.set_extra_width(joins.update_width(&seen));
        let round = conductor.round(&seen);
        if conductor.left() == 0 {
            let Some(&group) = outdated.first() else { return Ok(conductor.done()) };
            let cause = "another change has given it other voters; check them".to_owned();
            let unfinished = Unfinished::new(group, cause, outdated.len(), true);
            return Err(Unfinished { is_outdated: true, ..unfinished });
        }
        let mut has_progressed =
            std::mem::replace(&mut learners, progress(&seen, &goals)) != learners;
        if !has_progressed && progressed_at.elapsed() >= TRANSFER_POLL_INTERVAL.min(timeout / 2) {
            has_progressed = transfers.poll(cluster, &seen, learners.keys().copied());
        }
        let mut failure = None;
        for (group, step) in &round.steps {
            let reply = cluster.execute(*group, step);
            // Leaders could change for ever.
            has_progressed |= reply.is_ok() && !matches!(step, Step::Transfer(..));
            match (step, reply) {
                (Step::Join(node), Ok(Some(term))) => {
                    conductor.note_joined(*group, *node, term);
                    joins.note_created(*group, *node);
                }
                (_, Err(cause)) => failure = failure.or(Some((*group, cause))),
                _ => {}
            }
        }
        if has_progressed {
            progressed_at = Instant::now();
        }
        let is_blocked = round.steps.is_empty() && round.waiting.is_empty();
        if is_blocked || progressed_at.elapsed() > timeout {
            let first = round.waiting.first().or(round.blocked.first()).cloned();
            let (group, cause) = failure.or(first).unwrap_or_default();
            let mut added = goals.get(&group).into_iter().flat_map(|goal| &goal.with);
            let cause = match added.find_map(|node| fault(cluster, group, *node)) {
                Some(fault) => format!("{cause}; {fault}"),
                None => cause,
            };
            let remaining = conductor.left() + outdated.len();
            return Err(Unfinished::new(group, cause, remaining, is_blocked));
        }
        if let Some((group, cause)) = round.waiting.first().filter(|_| round.steps.is_empty()) {
            match transfers.current.filter(|it| learners.keys().any(|key| key.0 == it.group)) {
                Some(it) => cluster.on_wait(&conductor, it.group, &format!("snapshot {it}")),
                None => cluster.on_wait(&conductor, *group, cause),
            }
        }
        std::thread::sleep(POLL_INTERVAL.saturating_sub(observed_at.elapsed()));
    }
}

/// Moves the replicas off a node, and returns the number of groups. `plan` returns an observation,
/// and the result of [`drained`](super::goals::drained) for it. It is called again until no goal
/// is left, because other changes may move or split groups meanwhile.
///
/// # Errors
/// The outer error is that of `plan`, and the inner one as for [`reach_from`].
pub fn drain<C: Executor, E>(
    cluster: &mut C,
    timeout: Duration,
    mut plan: impl FnMut(&mut C) -> Result<(BTreeMap<GroupId, Seen>, Goals), E>,
) -> Result<Result<usize, Unfinished>, E> {
    let (mut groups, mut plans) = (BTreeSet::new(), 0);
    loop {
        let (basis, goals) = plan(cluster)?;
        let Some(&group) = goals.keys().next() else { return Ok(Ok(groups.len())) };
        if plans == PLANS_MAX {
            let cause = "other changes keep moving its replicas".to_owned();
            return Ok(Err(Unfinished::new(group, cause, goals.len(), true)));
        }
        plans += 1;
        groups.extend(goals.keys().copied());
        match reach_from(cluster, &basis, goals, timeout) {
            Err(unfinished) if !unfinished.is_outdated => return Ok(Err(unfinished)),
            _ => {}
        }
    }
}

/// Follows the snapshots of the learners that a change adds.
#[derive(Default)]
struct TransferWatch {
    /// The most bytes so far, by leader and learner. A transfer that keeps starting again makes no
    /// progress.
    highest: BTreeMap<(GroupId, [NodeId; 2], TransferPhase), u64>,
    /// The first transfer of the last poll.
    current: Option<SnapshotTransfer>,
}

impl TransferWatch {
    /// Returns whether any transfer has advanced.
    fn poll(
        &mut self,
        cluster: &mut impl Executor,
        seen: &BTreeMap<GroupId, Seen>,
        learners: impl Iterator<Item = (GroupId, NodeId)>,
    ) -> bool {
        let mut has_advanced = false;
        self.current = None;
        for (group, learner) in learners {
            let seen = &seen[&group];
            let Some((leader, _)) = seen.leader().filter(|_| seen.reachable.contains(&learner))
            else {
                continue;
            };
            let of_leader = cluster.transfers(group, leader).into_iter();
            let of_leader = of_leader.filter(|it| it.peer.is_none_or(|peer| peer == learner));
            for transfer in cluster.transfers(group, learner).into_iter().chain(of_leader) {
                let highest =
                    self.highest.entry((group, [leader, learner], transfer.phase)).or_default();
                has_advanced |= transfer.bytes > *highest;
                *highest = transfer.bytes.max(*highest);
                self.current.get_or_insert(transfer);
            }
        }
        has_advanced
    }
}

fn fault(cluster: &mut impl Executor, group: GroupId, node: NodeId) -> Option<String> {
    Some(format!("the replica on node {node}: {}", cluster.replica_fault(group, node)?))
}

/// Returns the matched index of each learner that a goal adds.
fn progress(seen: &BTreeMap<GroupId, Seen>, goals: &Goals) -> BTreeMap<(GroupId, NodeId), u64> {
    let mut all = BTreeMap::new();
    for (group, goal) in goals {
        let Some((_, report)) = seen.get(group).and_then(Seen::leader) else { continue };
        for learner in report.conf.learners.iter().filter(|node| goal.with.contains(node)) {
            // A log also grows while the restore is blocked, which is no progress.
            let matched = report.peer(*learner).map_or(0, |peer| peer.matched.0);
            let restores =
                seen[group].reports.get(learner).is_some_and(|it| it.applied == Index(0));
            let matched = if restores { matched.min(1) } else { matched };
            all.insert((*group, *learner), matched);
        }
    }
    all
}
