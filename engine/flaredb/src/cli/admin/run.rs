//! Executes planned steps and prints progress until every group reaches its target placement.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use engine::placement::{Executor, Unfinished};
use engine::{AdminStep, ConfStep, GroupId, NodeId, Term};

use super::conductor::Conductor;
use super::plan::{Seen, Step};
use super::remote::{AskError, Cluster, decode};
use super::status::name;

/// Interval between progress messages while waiting.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Why a placement change did not complete. Completed steps are kept; a retry resumes it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    /// A group cannot proceed without operator action.
    #[error(
        "group {}: {why}. Completed steps are kept; repeat the command to resume",
        name(*group)
    )]
    Blocked {
        /// The first affected group.
        group: GroupId,
        /// The cause.
        why: String,
    },
    /// No group made progress before the timeout.
    #[error(
        "timed out after {} s without progress, {left} groups remaining; group {}: {why}. \
         Completed steps are kept; repeat the command to resume",
        patience.as_secs(),
        name(*group)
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

impl RunError {
    pub(super) fn of(unfinished: Unfinished, timeout: Duration) -> Self {
        let Unfinished { group, cause: why, remaining: left, is_blocked, .. } = unfinished;
        match is_blocked {
            true => Self::Blocked { group, why },
            false => Self::Stuck { left, patience: timeout, group, why },
        }
    }
}

/// Executes steps, and prints each.
pub(super) struct Printing<'a> {
    cluster: &'a mut Cluster,
    printed_at: Instant,
}

impl<'a> Printing<'a> {
    pub(super) fn new(cluster: &'a mut Cluster) -> Self {
        Self { cluster, printed_at: Instant::now() }
    }
}

impl Executor for Printing<'_> {
    fn observe(&mut self) -> BTreeMap<GroupId, Seen> {
        self.cluster.look()
    }

    fn execute(&mut self, group: GroupId, step: &Step) -> Result<Option<Term>, String> {
        let (reply, group) = (execute(self.cluster, group, step), name(group));
        match &reply {
            Ok(_) => println!("group {group}: {}", describe(step)),
            Err(error) => println!("group {group}: {} failed, retrying: {error}", describe(step)),
        }
        reply.map(|text| decode(&AdminStep::join(), text).ok()).map_err(|error| error.to_string())
    }

    fn transfers(&mut self, group: GroupId, node: NodeId) -> Vec<engine::SnapshotTransfer> {
        let status = self.cluster.ask(node, &["STATUS", &group.to_string()]).ok();
        status.and_then(|it| decode(&AdminStep::transfers(), it).ok()).unwrap_or_default()
    }

    fn replica_fault(&mut self, group: GroupId, node: NodeId) -> Option<String> {
        let status = self.cluster.ask(node, &["STATUS", &group.to_string()]).ok()?;
        decode(&AdminStep::fault(), status).ok()?
    }

    fn on_wait(&mut self, conductor: &Conductor, group: GroupId, cause: &str) {
        if self.printed_at.elapsed() > PROGRESS_INTERVAL {
            self.printed_at = Instant::now();
            let (done, left) = (conductor.done(), conductor.left());
            println!("{done} groups done, {left} remaining; group {}: {cause}", name(group));
        }
    }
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
