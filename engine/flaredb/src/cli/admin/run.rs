//! Executes planned steps and prints progress until every group reaches its target placement.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use engine::{AdminStep, ConfStep, GroupId, NodeId};

use super::conductor::{Conductor, Round};
use super::goals::Goals;
use super::plan::{Seen, Step};
use super::remote::{AskError, Cluster, decode};

/// Interval between polls of the groups' state.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between progress messages while waiting.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Why a placement change did not complete. Completed steps are kept; a retry resumes it.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// A group cannot proceed without operator action.
    #[error("group {group}: {why}. Completed steps are kept; repeat the command to resume")]
    Blocked {
        /// The first affected group.
        group: GroupId,
        /// The cause.
        why: String,
    },
    /// No group made progress before the timeout.
    #[error(
        "timed out after {} s without progress, {left} groups remaining; group {group}: {why}. \
         Completed steps are kept; repeat the command to resume",
        patience.as_secs()
    )]
    Stuck {
        /// The number of unfinished groups.
        left: usize,
        /// The timeout that expired.
        patience: Duration,
        /// The first affected group.
        group: GroupId,
        /// The condition the group was waiting for, or its last error.
        why: String,
    },
}

/// Moves every group in `goals` to its target placement and returns the number of groups.
///
/// # Errors
/// Fails if the remaining groups are blocked, or if none makes progress for `timeout`.
pub fn reach(cluster: &mut Cluster, goals: Goals, timeout: Duration) -> Result<usize, RunError> {
    let mut conductor = Conductor::new(goals);
    let mut moved = Instant::now();
    let mut last_printed = Instant::now();
    let mut before = BTreeMap::new();
    loop {
        let seen = cluster.look();
        let round = conductor.round(&seen);
        if conductor.left() == 0 {
            return Ok(conductor.done());
        }
        let progress = progress(&seen);
        let mut moves = progress != before;
        before = progress;
        let mut refused = None;
        for (group, step) in &round.steps {
            match execute(cluster, *group, step) {
                Ok(reply) => {
                    // A leader that changes is no progress: it may change for ever.
                    moves |= !matches!(step, Step::Transfer(..));
                    println!("group {group}: {}", describe(step));
                    if let (Step::Join(node), Ok(term)) = (step, decode(&AdminStep::join(), reply))
                    {
                        conductor.note_joined(*group, *node, term);
                    }
                }
                // Nothing depends on it: the next look shows what it came to.
                Err(error) => {
                    println!("group {group}: {} failed, retrying: {error}", describe(step));
                    refused = refused.or(Some((*group, error.to_string())));
                }
            }
        }
        if moves {
            moved = Instant::now();
        }
        check_progress(&conductor, &round, refused, moved, timeout)?;
        if round.steps.is_empty() && last_printed.elapsed() > PROGRESS_INTERVAL {
            last_printed = Instant::now();
            if let Some((group, why)) = round.waiting.first() {
                let (done, left) = (conductor.done(), conductor.left());
                println!("{done} groups done, {left} remaining; group {group}: {why}");
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn check_progress(
    conductor: &Conductor,
    round: &Round,
    refused: Option<(GroupId, String)>,
    moved: Instant,
    timeout: Duration,
) -> Result<(), RunError> {
    let idle = round.steps.is_empty();
    if let Some((group, why)) = round.blocked.first().filter(|_| idle && round.waiting.is_empty()) {
        return Err(RunError::Blocked { group: *group, why: why.clone() });
    }
    if moved.elapsed() > timeout {
        let first = round.waiting.first().or(round.blocked.first()).cloned();
        let (group, why) = refused.or(first).unwrap_or_default();
        return Err(RunError::Stuck { left: conductor.left(), patience: timeout, group, why });
    }
    Ok(())
}

/// How far the learners of each group have come.
fn progress(seen: &BTreeMap<GroupId, Seen>) -> BTreeMap<(GroupId, NodeId), u64> {
    let mut all = BTreeMap::new();
    for (group, seen) in seen {
        let Some((_, report)) = seen.leader() else { continue };
        for learner in &report.conf.learners {
            // A snapshot that moves shows in the applied index of whoever gets it, at its end.
            let matched = report.peer(*learner).map_or(0, |peer| peer.matched.0);
            all.insert((*group, *learner), matched);
        }
    }
    all
}

fn execute(cluster: &mut Cluster, group: GroupId, step: &Step) -> Result<String, AskError> {
    let id = group.to_string();
    match step {
        Step::Join(node) => cluster.ask(*node, &["JOIN", &id]),
        Step::Drop(node, epoch) => cluster.ask(*node, &["DROP", &id, &epoch.to_string()]),
        Step::Leave(leader) => cluster.ask(*leader, &["CHANGE", &id, "LEAVE"]),
        Step::Transfer(leader, to) => cluster.ask(*leader, &["TRANSFER", &id, &to.to_string()]),
        Step::Change(leader, epoch, steps) => {
            let words = steps.iter().map(|step| match step {
                ConfStep::AddVoter(node) => ["VOTER".to_owned(), node.to_string()],
                ConfStep::AddLearner(node) => ["LEARNER".to_owned(), node.to_string()],
                ConfStep::Remove(node) => ["REMOVE".to_owned(), node.to_string()],
            });
            let words: Vec<String> = words.flatten().collect();
            let epoch = epoch.to_string();
            let mut all = vec!["CHANGE", &id, "AT", &epoch];
            all.extend(words.iter().map(String::as_str));
            cluster.ask(*leader, &all)
        }
        Step::Done | Step::Wait(_) | Step::Blocked(_) => Ok(String::new()),
    }
}

fn describe(step: &Step) -> String {
    match step {
        Step::Join(node) => format!("create an empty replica on node {node}"),
        Step::Drop(node, _) => format!("delete the replica on node {node}"),
        Step::Leave(leader) => format!("leave the joint configuration (leader {leader})"),
        Step::Transfer(leader, to) => {
            format!("transfer leadership from node {leader} to node {to}")
        }
        Step::Change(_, _, steps) => {
            let words = steps.iter().map(|step| match step {
                ConfStep::AddVoter(node) => format!("promote node {node} to voter"),
                ConfStep::AddLearner(node) => format!("add node {node} as a learner"),
                ConfStep::Remove(node) => format!("remove node {node}"),
            });
            words.collect::<Vec<_>>().join(", ")
        }
        Step::Done | Step::Wait(_) | Step::Blocked(_) => String::new(),
    }
}
