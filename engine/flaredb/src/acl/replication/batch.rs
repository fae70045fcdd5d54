//! Commits the changes that this node's clients have proposed, one batch at a time.

use std::sync::Arc;

use engine::NodeId;

use super::{Cluster, Effects, Outcome, Phase, Proposal, Replicator, Report};
use crate::acl::ChangeResult;
use crate::kv::users::{Table, Update, Version};
use crate::plant::UserPlant;

/// How long a change waits for the home group without progress, and then for the other nodes.
pub(super) const TIMEOUT_MS: u64 = 5000;
/// How long the reply to a change waits for the disks of a minority.
const SLOW_DISK_MS: u64 = 500;

const NO_HOME: &str =
    "no group can hold the users; if group 1 was removed, start all nodes and retry";

/// The changes that are committed together.
#[derive(Debug, Default)]
pub(super) struct Batch {
    proposals: Vec<Arc<Proposal>>,
    /// Their results if `update` is applied.
    results: Vec<ChangeResult>,
    update: Option<Update>,
    is_due: bool,
    may_be_applied: bool,
    /// Set once the results are final: the version that the peers must report.
    committed: Option<Version>,
    /// Why it is not committed yet.
    obstacle: String,
    deadline_ms: u64,
}

impl Replicator {
    /// Whether a change waits for the home group.
    pub(crate) fn needs_home(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.committed.is_none())
    }

    pub(super) fn continue_batch(&mut self, outcome: Outcome, cluster: &Cluster, now_ms: u64) {
        let Some(mut batch) = self.batch.take() else { return };
        match outcome {
            Outcome::Table(home) => self.advance(&mut batch, &home, cluster, now_ms),
            Outcome::Sent => (batch.may_be_applied, self.next_read_ms) = (true, 0),
            Outcome::Failed(cause) => batch.obstacle = cause,
        }
        self.batch = Some(batch);
    }

    pub(super) fn send_request(
        &mut self,
        cluster: &Cluster,
        now_ms: u64,
        effects: &mut impl Effects,
    ) {
        if self.batch.is_none() && !self.queued.is_empty() {
            let (proposals, deadline_ms) = (std::mem::take(&mut self.queued), now_ms + TIMEOUT_MS);
            let obstacle = NO_HOME.into();
            self.batch = Some(Batch { proposals, deadline_ms, obstacle, ..Batch::default() });
            self.next_read_ms = 0;
        }
        let is_stale = self.state.phase == Phase::Users
            && (!self.is_confirmed || cluster.applied > self.version())
            || self.was_cut_off && cluster.has_majority();
        let batch = self.batch.as_mut().filter(|batch| batch.committed.is_none());
        let wants_table = (is_stale || batch.is_some()) && now_ms >= self.next_read_ms;
        let update =
            batch.and_then(|it| it.update.as_ref().filter(|_| std::mem::take(&mut it.is_due)));
        if cluster.has_home && (update.is_some() || wants_table) {
            effects.request(update);
            self.is_in_flight = true;
        }
    }

    /// Continues a batch with the table that the home group had after the batch's last request.
    fn advance(&mut self, batch: &mut Batch, home: &Table, cluster: &Cluster, now_ms: u64) {
        match &batch.update {
            _ if batch.committed.is_some() => return,
            Some(update) if self.state.table.includes(update) => {
                return self.commit(batch, now_ms);
            }
            // Group 1 was created again, and its versions precede those of the table in use.
            Some(update) if home.includes(update) => {
                return (batch.obstacle, batch.deadline_ms) = (NO_HOME.into(), now_ms);
            }
            Some(_) if UserPlant::ResentWithNewId.is_enabled() => {}
            // Of the copies of an update, at most one is applied.
            Some(update) if home.accepts(update) => return batch.is_due = true,
            // Another node was faster.
            Some(_) => {
                (batch.update, batch.may_be_applied) = (None, false);
                batch.deadline_ms = now_ms + TIMEOUT_MS;
            }
            None => {}
        }
        if !self.is_confirmed {
            return batch.obstacle = "this node cannot reach a majority of the nodes".into();
        }
        let mut new = self.state.table.clone();
        let changes = batch.proposals.iter().map(|it| it.change.apply(&mut new, self.configured));
        batch.results = changes.collect();
        if new == self.state.table {
            self.commit(batch, now_ms);
        } else if let Err(node) = self.announce(cluster) {
            batch.obstacle = format!(
                "every node must record the first change, and node {node} is unreachable or \
                 cannot write to its disk"
            );
        } else {
            self.writer.1 += 1;
            (batch.update, batch.is_due) = (Some(home.update_to(&new, self.writer)), true);
            batch.obstacle = "the home group has not confirmed it".into();
        }
    }

    /// Prepares the first update. Returns a node that has yet to store [`Phase::Users`].
    fn announce(&mut self, cluster: &Cluster) -> Result<(), NodeId> {
        if self.version().is_set() || UserPlant::FirstChangeUnannounced.is_enabled() {
            self.note_users(Version::default());
            return Ok(());
        }
        let find = |lacks: &dyn Fn(&NodeId) -> bool| cluster.peers.iter().copied().find(lacks);
        find(&|peer| !cluster.connected.contains(peer)).map_or(Ok(()), Err)?;
        self.note_users(Version::default());
        let is_ready = |report: &Report| report.phase == Phase::Users && report.is_stored;
        let own = (!self.durability.is_stored()).then_some(NodeId(self.writer.0));
        own.or(find(&|peer| !self.reports.get(peer).is_some_and(is_ready))).map_or(Ok(()), Err)
    }

    fn commit(&mut self, batch: &mut Batch, now_ms: u64) {
        (batch.committed, batch.deadline_ms) = (Some(self.version()), now_ms + TIMEOUT_MS);
        self.next_report_ms = 0;
    }

    /// Replies once the connected nodes enforce and have stored the batch, or its time is over.
    pub(super) fn finish_batch(&mut self, cluster: &Cluster, now_ms: u64) {
        let is_spread = |version: Version, waited_ms: u64| {
            let reports = cluster.connected.iter().filter_map(|peer| self.reports.get(peer));
            let current = reports.filter(|report| report.version >= version);
            let stored = current.clone().filter(|report| report.is_stored).count()
                + usize::from(self.durability.is_stored());
            let nodes = cluster.connected.len() + 1;
            let needed = if waited_ms < SLOW_DISK_MS { nodes } else { nodes / 2 + 1 };
            current.count() + 1 == nodes && stored >= needed
                || UserPlant::PeersNotAwaited.is_enabled()
        };
        let is_over = |batch: &mut Batch| {
            let waited_ms = (now_ms + TIMEOUT_MS).saturating_sub(batch.deadline_ms);
            // Before the first change there is no table to spread, and nodes send no reports.
            now_ms >= batch.deadline_ms
                || batch.committed.is_some_and(|it| !it.is_set() || is_spread(it, waited_ms))
        };
        let Some(batch) = self.batch.take_if(is_over) else { return };
        let cause = batch.obstacle;
        let error = match batch.may_be_applied {
            true => format!("UNCERTAIN the users may or may not have been changed: {cause}"),
            false => format!("CLUSTERDOWN the users were not changed: {cause}"),
        };
        let mut results = batch.results.into_iter().filter(|_| batch.committed.is_some());
        for proposal in batch.proposals {
            proposal.finish(results.next().unwrap_or_else(|| Err(error.clone())));
        }
    }
}
