//! Carrying steps out: asks the nodes, says what is done, and goes on until all is as wanted.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use engine::{ConfStep, GroupId, NodeId, Term};

use super::conductor::{Conductor, Round};
use super::goals::Goals;
use super::plan::{Seen, Step};
use super::remote::{AskError, Cluster};

/// Between looks at the groups.
const LOOK: Duration = Duration::from_millis(100);
/// Between words about what is waited for.
const WORD: Duration = Duration::from_secs(2);

/// Why the groups are not as wanted. What was done stays; asking again goes on from there.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// Something must be mended first.
    #[error("group {group}: {why}. What was done stays, and the same command goes on from there")]
    Blocked {
        /// The first group.
        group: GroupId,
        /// What.
        why: String,
    },
    /// Nothing has moved for too long.
    #[error(
        "{left} groups are not as wanted and nothing has moved for {} s; group {group}: {why}. \
         What was done stays, and the same command goes on from there",
        patience.as_secs()
    )]
    Stuck {
        /// Groups that are left.
        left: usize,
        /// How long was waited.
        patience: Duration,
        /// The first group.
        group: GroupId,
        /// What is waited for.
        why: String,
    },
}

/// Brings all groups to what is wanted.
///
/// # Errors
/// [`RunError`].
pub fn reach(cluster: &mut Cluster, goals: Goals, patience: Duration) -> Result<usize, RunError> {
    let mut conductor = Conductor::new(goals);
    let mut moved = Instant::now();
    let mut spoke = Instant::now();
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
            match take(cluster, *group, step) {
                Ok(said) => {
                    // A leader that changes is no progress: it may change for ever.
                    moves |= !matches!(step, Step::Transfer(..));
                    println!("group {group}: {}", describe(step));
                    if let (Step::Join(node), Ok(began)) = (step, said.parse()) {
                        conductor.note_joined(*group, *node, Term(began));
                    }
                }
                // Nothing depends on it: the next look shows what it came to.
                Err(error) => {
                    println!("group {group}: {} is to be asked again: {error}", describe(step));
                    refused = refused.or(Some((*group, error.to_string())));
                }
            }
        }
        if moves {
            moved = Instant::now();
        }
        give_up(&conductor, &round, refused, moved, patience)?;
        if round.steps.is_empty() && spoke.elapsed() > WORD {
            spoke = Instant::now();
            if let Some((group, why)) = round.waiting.first() {
                let (done, left) = (conductor.done(), conductor.left());
                println!("{done} groups done, {left} to go; group {group}: {why}");
            }
        }
        std::thread::sleep(LOOK);
    }
}

fn give_up(
    conductor: &Conductor,
    round: &Round,
    refused: Option<(GroupId, String)>,
    moved: Instant,
    patience: Duration,
) -> Result<(), RunError> {
    let idle = round.steps.is_empty();
    if let Some((group, why)) = round.blocked.first().filter(|_| idle && round.waiting.is_empty()) {
        return Err(RunError::Blocked { group: *group, why: why.clone() });
    }
    if moved.elapsed() > patience {
        let first = round.waiting.first().or(round.blocked.first()).cloned();
        let (group, why) = refused.or(first).unwrap_or_default();
        return Err(RunError::Stuck { left: conductor.left(), patience, group, why });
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

fn take(cluster: &mut Cluster, group: GroupId, step: &Step) -> Result<String, AskError> {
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
        Step::Join(node) => format!("node {node} makes an empty replica"),
        Step::Drop(node, _) => format!("node {node} drops its replica"),
        Step::Leave(leader) => format!("node {leader} leaves the joint configuration"),
        Step::Transfer(leader, to) => format!("node {leader} hands over to node {to}"),
        Step::Change(_, _, steps) => {
            let words = steps.iter().map(|step| match step {
                ConfStep::AddVoter(node) => format!("node {node} gets a vote"),
                ConfStep::AddLearner(node) => format!("node {node} learns"),
                ConfStep::Remove(node) => format!("node {node} is removed"),
            });
            words.collect::<Vec<_>>().join(", ")
        }
        Step::Done | Step::Wait(_) | Step::Blocked(_) => String::new(),
    }
}
