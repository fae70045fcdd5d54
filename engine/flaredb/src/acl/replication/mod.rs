//! Commits changes of the user table, and keeps the copy of every node current. See "Users" in
//! `docs/PROTOCOLS.md`.
//!
//! The home group holds the table and changes it by compare-and-set. Nodes store a copy, and pass
//! newer ones on in [`Report`]s.
//!
//! # Invariants
//! - The first update is sent only once every node has stored [`Phase::Users`].
//! - So a node that has stored [`Phase::NoUsers`] has missed no change, and needs no quorum.
//! - Any other node is unconfirmed after a start, until it has proof that its copy is current.
//! - A node enforces a table as soon as it has it, and stores it in the background.

mod durability;
#[cfg(test)]
mod simulation;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use engine::{ConnectionWaker, NodeId};
use serde::{Deserialize, Serialize};

use self::durability::Durability;
use super::{Change, ChangeResult, PasswordHash, Standing};
use crate::kv::users::{Table, Update, Version};
use crate::plant::UserPlant;

/// How long a change waits for the home group without progress, and then for the other nodes.
const TIMEOUT_MS: u64 = 5000;
/// How long the reply to a change waits for the disks of a minority.
const SLOW_DISK_MS: u64 = 500;
/// The interval of the reports that make up for lost ones.
const REPORT_MS: u64 = 1000;
/// The pause before the table is read again after a failure.
const RETRY_MS: u64 = 50;

const NO_HOME: &str =
    "no group can hold the users; if group 1 was removed, start all nodes and retry";

/// What a node knows about the existence of users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    /// Its data directory is new, or from an earlier release.
    #[default]
    Unknown,
    NoUsers,
    /// The first change has been announced. It may not have been committed.
    Users,
}

/// What a node keeps across restarts. The order of the fields is a part of the file format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Stored {
    phase: Phase,
    table: Table,
}

impl Stored {
    pub(crate) fn into_table(self) -> Table {
        self.table
    }
}

/// The message between nodes. The order of the fields is a part of its format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    phase: Phase,
    /// The sender's state is durable.
    is_stored: bool,
    /// That of the table that the sender enforces.
    version: Version,
    wants_reply: bool,
    /// Present if the receiver has reported an older version.
    table: Option<Table>,
}

/// A client's change. Its connection is woken when the result is set.
#[derive(Debug)]
pub(crate) struct Proposal {
    change: Change,
    waker: ConnectionWaker,
    result: OnceLock<ChangeResult>,
}

impl Proposal {
    pub(crate) fn new(change: Change, waker: ConnectionWaker) -> Arc<Self> {
        Arc::new(Self { change, waker, result: OnceLock::new() })
    }

    pub(crate) fn result(&self) -> Option<&ChangeResult> {
        self.result.get()
    }

    fn finish(&self, result: ChangeResult) {
        self.result.get_or_init(|| result);
        self.waker.wake();
    }
}

/// What a node knows about the others at one time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cluster {
    /// The other members.
    pub(crate) peers: Vec<NodeId>,
    /// Those that are connected and support users.
    pub(crate) connected: Vec<NodeId>,
    /// A connected peer does not support users, so there can be none.
    pub(crate) has_outdated: bool,
    /// Changes whenever a peer connects.
    pub(crate) connections: u64,
    /// This node was started to join a cluster, and holds no replica. It may not be a member.
    pub(crate) is_outside: bool,
    pub(crate) has_home: bool,
    /// The latest version that a local replica has applied.
    pub(crate) applied: Version,
}

impl Cluster {
    fn has_majority(&self) -> bool {
        2 * (self.connected.len() + 1) > self.peers.len() + 1
    }
}

/// The outcome of a request to the home group.
#[derive(Debug)]
pub(crate) enum Outcome {
    Table(Table),
    /// The update may be in the log.
    Sent,
    /// The request has had no effect, for this reason.
    Failed(String),
}

pub(crate) trait Effects {
    fn enforce(&mut self, table: &Table, standing: Standing);
    /// Starts a write, whose result goes to [`Replicator::stored`]. Must not wait for the disk.
    fn store(&mut self, stored: &Stored);
    fn send(&mut self, to: NodeId, report: &Report);
    /// Sends an update to the home group, or else a linearizable read of its table.
    fn request(&mut self, update: Option<&Update>);
}

/// The changes that are committed together.
#[derive(Debug, Default)]
struct Batch {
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

/// A node's side of the protocol. Call [`Replicator::poll`] after each input, and periodically.
#[derive(Debug)]
pub(crate) struct Replicator {
    /// The node, and the ID of its last update.
    writer: (u64, u64),
    configured: Option<PasswordHash>,
    state: Stored,
    durability: Durability,
    is_confirmed: bool,
    /// It has been cut off from the majority, and has not read the table since.
    was_cut_off: bool,
    confirmations: u32,
    enforced: Option<(Version, Standing)>,
    /// The last report of each peer since a connection was last opened, without its table.
    reports: BTreeMap<NodeId, Report>,
    connections: u64,
    /// The peers that are owed a report, and whether they lack the table.
    replies: BTreeMap<NodeId, bool>,
    queued: Vec<Arc<Proposal>>,
    batch: Option<Batch>,
    is_in_flight: bool,
    next_read_ms: u64,
    next_report_ms: u64,
}

impl Replicator {
    /// `update_id` must be far from those of the node's earlier runs, which count upwards.
    pub(crate) fn new(
        (node, update_id): (NodeId, u64),
        state: Stored,
        configured: Option<PasswordHash>,
    ) -> Self {
        let is_trusted = state.phase == Phase::Users && UserPlant::StoredTableTrusted.is_enabled();
        Self {
            writer: (node.0, update_id),
            configured,
            is_confirmed: state.phase == Phase::NoUsers || is_trusted,
            state,
            durability: Durability::default(),
            was_cut_off: false,
            confirmations: 0,
            enforced: None,
            reports: BTreeMap::new(),
            connections: 0,
            replies: BTreeMap::new(),
            queued: Vec::new(),
            batch: None,
            is_in_flight: false,
            next_read_ms: 0,
            next_report_ms: 0,
        }
    }

    /// Returns the table and the standing that the node must enforce.
    pub(crate) fn current(&self) -> (&Table, Standing) {
        let standing = match self.state.phase {
            _ if self.is_confirmed => Standing::Confirmed(self.confirmations),
            Phase::Unknown => Standing::Unknown,
            _ => Standing::Unconfirmed,
        };
        (&self.state.table, standing)
    }

    /// Returns how long the next poll may wait if there is no input.
    pub(crate) fn pause_ms(&self) -> u64 {
        match self.state.phase {
            _ if !self.is_confirmed || self.batch.is_some() => 10,
            Phase::Users => 100,
            _ => REPORT_MS,
        }
    }

    pub(crate) fn propose(&mut self, proposal: Arc<Proposal>) {
        self.queued.push(proposal);
    }

    /// Whether a change waits for the home group.
    pub(crate) fn needs_home(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.committed.is_none())
    }

    /// Takes the result of [`Effects::store`].
    pub(crate) fn stored(&mut self, is_durable: bool, now_ms: u64) {
        self.durability.end_write(is_durable, now_ms);
        if self.durability.is_stored() {
            self.next_report_ms = 0;
        }
    }

    pub(crate) fn receive(&mut self, from: NodeId, mut report: Report) {
        if report.phase == Phase::Users {
            self.note_users(report.version);
        }
        report.table.take().into_iter().for_each(|table| self.adopt(table));
        let is_behind = report.version < self.version();
        if is_behind || report.wants_reply || report.version > self.version() {
            *self.replies.entry(from).or_default() |= is_behind;
        }
        self.reports.insert(from, report);
    }

    pub(crate) fn outcome(&mut self, outcome: Outcome, cluster: &Cluster, now_ms: u64) {
        (self.is_in_flight, self.next_read_ms) = (false, now_ms + RETRY_MS);
        match (outcome, &mut self.batch) {
            (Outcome::Table(home), _) => {
                self.adopt(home.clone());
                self.was_cut_off = false;
                // A group without a table may have lost it, or may be a new home.
                self.is_confirmed |= home.version().is_set() || self.has_heard_majority(cluster);
                if let Some(mut batch) = self.batch.take() {
                    self.advance(&mut batch, &home, cluster, now_ms);
                    self.batch = Some(batch);
                }
            }
            (Outcome::Sent, Some(batch)) => (batch.may_be_applied, self.next_read_ms) = (true, 0),
            (Outcome::Failed(cause), Some(batch)) => batch.obstacle = cause,
            (_, None) => {}
        }
    }

    pub(crate) fn poll(&mut self, cluster: &Cluster, now_ms: u64, effects: &mut impl Effects) {
        if std::mem::replace(&mut self.connections, cluster.connections) != cluster.connections {
            // The peer may have lost its disk since its last report.
            self.reports.clear();
            self.next_report_ms = 0;
        }
        if cluster.applied.is_set() {
            self.note_users(cluster.applied);
        }
        self.confirm_by_peers(cluster);
        self.was_cut_off |= self.state.phase == Phase::Users && !cluster.has_majority();
        let is_blocked =
            self.durability.is_writing() && UserPlant::EnforcementAwaitsDisk.is_enabled();
        let (table, standing) = self.current();
        if self.enforced != Some((table.version(), standing)) && !is_blocked {
            effects.enforce(table, standing);
            self.enforced = Some((table.version(), standing));
        }
        if self.durability.begin_write(now_ms) {
            effects.store(&self.state);
        }
        let is_report_due = now_ms >= self.next_report_ms;
        if is_report_due {
            self.next_report_ms = now_ms + if self.is_confirmed { REPORT_MS } else { 2 * RETRY_MS };
        }
        self.send_reports(is_report_due && self.state.phase != Phase::NoUsers, cluster, effects);
        if !self.is_in_flight {
            self.finish_batch(cluster, now_ms);
            self.send_request(cluster, now_ms, effects);
        }
    }

    fn version(&self) -> Version {
        self.state.table.version()
    }

    fn set_phase(&mut self, phase: Phase) {
        (self.state.phase, self.next_report_ms) = (phase, 0);
        self.durability.mark_dirty();
    }

    /// Notes that the cluster has users, or is about to. Some node has this version.
    fn note_users(&mut self, version: Version) {
        if self.state.phase == Phase::NoUsers && version.is_set() {
            // It has missed the announcement, so its data directory is an old copy.
            (self.is_confirmed, self.confirmations) = (false, self.confirmations + 1);
        }
        if self.state.phase != Phase::Users {
            self.set_phase(Phase::Users);
        }
    }

    fn adopt(&mut self, table: Table) {
        if table.version() > self.version() {
            self.note_users(table.version());
            self.state.table = table;
            self.durability.mark_dirty();
            // The change may have been acknowledged before some of this node's logins.
            self.confirmations +=
                u32::from(self.was_cut_off && !UserPlant::CutOffLoginsKept.is_enabled());
        }
    }

    /// Whether a majority of the nodes has reported, and none has a later table.
    fn has_heard_majority(&self, cluster: &Cluster) -> bool {
        let heard = cluster.peers.iter().filter(|peer| self.reports.contains_key(peer)).count();
        // A joining node may not know the members yet.
        2 * (heard + 1) > cluster.peers.len() + 1
            && heard >= usize::from(cluster.is_outside)
            && self.reports.values().all(|report| report.version <= self.version())
    }

    fn confirm_by_peers(&mut self, cluster: &Cluster) {
        if self.state.phase == Phase::Unknown {
            let has_witness = self.reports.values().any(|report| report.phase == Phase::NoUsers)
                || cluster.has_outdated;
            // Joining nodes may be a majority of those that they know.
            if has_witness || !cluster.is_outside && self.has_heard_majority(cluster) {
                self.set_phase(Phase::NoUsers);
                self.is_confirmed = true;
            }
        } else if !cluster.has_home {
            self.is_confirmed |= self.has_heard_majority(cluster);
        }
    }

    fn send_reports(&mut self, to_all: bool, cluster: &Cluster, effects: &mut impl Effects) {
        let mut receivers = std::mem::take(&mut self.replies);
        for peer in cluster.connected.iter().filter(|_| to_all) {
            receivers.entry(*peer).or_default();
        }
        for (peer, is_behind) in receivers {
            let (phase, is_stored, version) =
                (self.state.phase, self.durability.is_stored(), self.version());
            let table = is_behind.then(|| self.state.table.clone());
            let wants_reply = to_all || is_behind;
            effects.send(peer, &Report { phase, is_stored, version, wants_reply, table });
        }
    }

    fn send_request(&mut self, cluster: &Cluster, now_ms: u64, effects: &mut impl Effects) {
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
    fn finish_batch(&mut self, cluster: &Cluster, now_ms: u64) {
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
            now_ms >= batch.deadline_ms
                || batch.committed.is_some_and(|it| is_spread(it, waited_ms))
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
