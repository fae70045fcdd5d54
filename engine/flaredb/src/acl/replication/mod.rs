//! Commits changes of the user table, and keeps the copy of every node current. See
//! `docs/internals/protocols/USER-TABLE.md`.
//!
//! The home group holds the table and changes it by compare-and-set. Nodes store a copy, and pass
//! newer ones on in [`Report`]s.
//!
//! # Invariants
//! - The first update is sent only once every node has stored [`Phase::Users`].
//! - So a node that has stored [`Phase::NoUsers`] has missed no change, and needs no quorum.
//! - Any other node is unconfirmed after a start, until it has proof that its copy is current.
//! - A node enforces a table as soon as it has it, and stores it in the background.

mod batch;
mod durability;
#[cfg(test)]
mod simulation;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use engine::{ConnectionWaker, NodeId};
use serde::{Deserialize, Serialize};

use self::batch::Batch;
use self::durability::Durability;
use super::{Change, ChangeResult, PasswordHash, Standing};
use crate::kv::users::{Table, Update, Version};
use crate::plant::UserPlant;

/// The interval of the reports that make up for lost ones.
const REPORT_MS: u64 = 1000;
/// After this long without a report, core 0 may be blocked. A change waits longer for such a node.
const SILENCE_MS: u64 = 3000;
/// The pause before the table is read again after a failure.
const RETRY_MS: u64 = 50;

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

/// The state that a node keeps across restarts. The order of the fields is a part of the file
/// format.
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
    /// The version of the table that the sender enforces.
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
    /// The peers that are connected.
    pub(crate) connected: Vec<NodeId>,
    /// Changes whenever a peer connects.
    pub(crate) connections: u64,
    /// This node was started to join a cluster, and holds no replica. It may not be a member.
    pub(crate) is_outside: bool,
    pub(crate) has_home: bool,
    /// The latest version that a local replica has applied.
    pub(crate) applied: Version,
    /// Core 0 writes its WAL with blocking I/O. While its disk hangs, it receives no reports, and
    /// the other cores keep serving.
    pub(crate) may_block: bool,
}

impl Cluster {
    fn has_majority(&self) -> bool {
        self.is_majority_with(self.connected.len())
    }

    /// Whether this node and that many peers are a majority.
    fn is_majority_with(&self, peers: usize) -> bool {
        2 * (peers + 1) > self.peers.len() + 1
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
    /// The first poll since the last report.
    silent_since_ms: Option<u64>,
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
            silent_since_ms: None,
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

    /// Takes the result of [`Effects::store`].
    pub(crate) fn stored(&mut self, is_durable: bool, now_ms: u64) {
        self.durability.end_write(is_durable, now_ms);
        if self.durability.is_stored() {
            self.next_report_ms = 0;
        }
    }

    pub(crate) fn receive(&mut self, from: NodeId, mut report: Report) {
        self.silent_since_ms = None;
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
        if let Outcome::Table(home) = &outcome {
            self.adopt(home.clone());
            self.was_cut_off = false;
            // A group without a table may have lost it, or may be a new home.
            self.is_confirmed |= home.version().is_set() || self.has_heard_majority(cluster);
        }
        self.continue_batch(outcome, cluster, now_ms);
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
        self.check_silence(cluster, now_ms);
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
        cluster.is_majority_with(heard)
            && heard >= usize::from(cluster.is_outside)
            && self.reports.values().all(|report| report.version <= self.version())
    }

    fn confirm_by_peers(&mut self, cluster: &Cluster) {
        if self.state.phase == Phase::Unknown {
            let has_witness = self.reports.values().any(|report| report.phase == Phase::NoUsers);
            // Joining nodes may be a majority of those that they know.
            if has_witness || !cluster.is_outside && self.has_heard_majority(cluster) {
                self.set_phase(Phase::NoUsers);
                self.is_confirmed = true;
            }
        } else if !cluster.has_home {
            self.is_confirmed |= self.has_heard_majority(cluster);
        }
    }

    /// Withdraws the confirmation while a blocked core may keep a change from this node.
    fn check_silence(&mut self, cluster: &Cluster, now_ms: u64) {
        if !cluster.may_block || self.state.phase != Phase::Users || cluster.connected.is_empty() {
            self.silent_since_ms = None;
        } else if now_ms >= *self.silent_since_ms.get_or_insert(now_ms) + SILENCE_MS
            && !UserPlant::BlockedCoreIgnored.is_enabled()
        {
            (self.is_confirmed, self.was_cut_off) = (false, true);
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
}
