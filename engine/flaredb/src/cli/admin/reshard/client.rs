//! Requests to groups and nodes that are retried through leader changes and node failures.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use engine::{AdminStep, GroupId, NodeId};
use serde::de::DeserializeOwned;

use super::error::ReshardError;
use super::plan::{Memory, SlotBytes};
use crate::cli::admin::goals::{GoalError, chosen};
use crate::cli::admin::plan::Seen;
use crate::cli::admin::remote::{AskError, Cluster, decode};
use crate::kv::handoff::Ownership;
use crate::placement::split::SlotBytesPage;
use crate::slots::{Assignment, SlotMap, SlotTable};

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// Paces a polling loop, quickly at first, and tracks its timeout.
pub(super) struct Poller {
    started: Instant,
    last_progress: Instant,
    timeout: Duration,
}

impl Poller {
    /// Restarts the timeout.
    pub(super) fn note_progress(&mut self) {
        self.last_progress = Instant::now();
    }

    /// Sleeps until the next poll. Returns false at once if the timeout has expired.
    pub(super) fn wait(&self) -> bool {
        if self.last_progress.elapsed() > self.timeout {
            return false;
        }
        let interval = self.started.elapsed() / 4;
        std::thread::sleep(interval.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
        true
    }
}

/// The cluster as the resharding commands see it.
pub(super) struct Client<'a> {
    cluster: &'a mut Cluster,
    timeout: Duration,
    seen: BTreeMap<GroupId, Seen>,
    /// The nodes that replied to the last survey and have not failed since. Requests to groups go
    /// to the first one, which forwards them to the leader.
    reachable: VecDeque<NodeId>,
}

impl<'a> Client<'a> {
    /// Creates a client from the result of [`Cluster::look`].
    pub(super) fn new(
        cluster: &'a mut Cluster,
        seen: BTreeMap<GroupId, Seen>,
        timeout: Duration,
    ) -> Self {
        Self { cluster, timeout, reachable: reachable_in(&seen), seen }
    }

    /// Polls all nodes again.
    pub(super) fn survey(&mut self) {
        self.seen = self.cluster.look();
        self.reachable = reachable_in(&self.seen);
    }

    /// Returns the state of all groups at the last survey.
    pub(super) fn seen(&self) -> &BTreeMap<GroupId, Seen> {
        &self.seen
    }

    pub(super) fn reachable(&self) -> Vec<NodeId> {
        self.reachable.iter().copied().collect()
    }

    pub(super) fn unreachable(&self) -> Vec<NodeId> {
        self.cluster.nodes().into_iter().filter(|node| !self.reachable.contains(node)).collect()
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    pub(super) fn poller(&self) -> Poller {
        let now = Instant::now();
        Poller { started: now, last_progress: now, timeout: self.timeout }
    }

    /// Returns the latest generation of every group that has a reachable replica.
    pub(super) fn groups(&self) -> Vec<GroupId> {
        chosen(&self.seen, None).unwrap_or_default()
    }

    /// Returns the latest generation of group `number`.
    pub(super) fn group(&self, number: u64) -> Result<GroupId, GoalError> {
        let latest = self.seen.keys().filter(|group| group.number() == number).max();
        latest.copied().ok_or(GoalError::NoGroup(GroupId(number)))
    }

    pub(super) fn leader(&self, group: GroupId) -> Option<NodeId> {
        Some(self.seen.get(&group)?.leader()?.0)
    }

    /// Sends `FLARE.ADMIN` to one node.
    pub(super) fn ask_node(&mut self, node: NodeId, words: &[&str]) -> Result<String, AskError> {
        let reply = self.cluster.ask(node, words);
        if matches!(reply, Err(AskError::Unreachable { .. })) {
            self.reachable.retain(|other| *other != node);
        }
        reply
    }

    /// Sends `FLARE.ADMIN` to any node, once. After a failure, the next call uses another node.
    pub(super) fn ask(&mut self, words: &[&str]) -> Result<String, AskError> {
        if self.reachable.is_empty() {
            self.reachable = self.cluster.nodes().into();
        }
        let node = self.reachable.front().copied().unwrap_or_default();
        let reply = self.ask_node(node, words);
        if matches!(reply, Err(AskError::Refused(_))) {
            self.reachable.rotate_left(self.reachable.len().min(1));
        }
        reply
    }

    /// Repeats a read until it succeeds. Returns `None` if the group has been destroyed.
    fn read<T: DeserializeOwned>(
        &mut self,
        group: GroupId,
        words: &[&str],
    ) -> Result<Option<T>, ReshardError> {
        let poller = self.poller();
        loop {
            let cause = match self.ask(words) {
                Ok(text) => return Ok(Some(parse(&text)?)),
                Err(cause) => cause,
            };
            if self.next_id(group.number()) > group {
                return Ok(None);
            }
            // The other nodes may be the ones that are cut off.
            self.readmit_nodes();
            if !poller.wait() {
                return Err(self.no_reply(group, cause));
            }
        }
    }

    /// Adds the nodes that have come back to the end of the reachable ones.
    fn readmit_nodes(&mut self) {
        for node in self.unreachable() {
            if self.cluster.ask(node, &["ME"]).is_ok() {
                self.reachable.push_back(node);
            }
        }
    }

    pub(super) fn no_reply(&self, group: GroupId, cause: AskError) -> ReshardError {
        ReshardError::NoReply { group: group.number(), timeout: self.timeout, cause }
    }

    /// Returns a group's ownership, or `None` if the group has been destroyed.
    pub(super) fn ownership_if_exists(
        &mut self,
        group: GroupId,
    ) -> Result<Option<Ownership>, ReshardError> {
        let ownership = self.read::<Ownership>(group, &["OWNERSHIP", &group.to_string()])?;
        Ok(ownership.filter(|ownership| ownership.group == group.0))
    }

    pub(super) fn ownership(&mut self, group: GroupId) -> Result<Ownership, ReshardError> {
        Ok(self.ownership_if_exists(group)?.ok_or(GoalError::NoGroup(GroupId(group.number())))?)
    }

    /// Asks the leader of the last survey for the group's ownership, once.
    pub(super) fn try_ownership(&mut self, group: GroupId) -> Option<Ownership> {
        let leader = self.leader(group)?;
        parse(&self.ask_node(leader, &["OWNERSHIP", &group.to_string()]).ok()?).ok()
    }

    /// Scans a group for the size of each slot.
    pub(super) fn slot_bytes(&mut self, group: GroupId) -> Result<SlotBytes, ReshardError> {
        let (mut all, mut cursor) = (SlotBytes::new(), 0);
        loop {
            let words = ["SLOTBYTES", &group.to_string(), &cursor.to_string()];
            let page: SlotBytesPage =
                self.read(group, &words)?.ok_or(GoalError::NoGroup(GroupId(group.number())))?;
            for (slot, bytes) in page.bytes {
                *all.entry(slot).or_default() += bytes;
            }
            cursor = page.next;
            if cursor == 0 {
                return Ok(all);
            }
        }
    }

    /// Returns the ID of the group with this number: the existing one, or else the next generation.
    pub(super) fn next_id(&mut self, number: u64) -> GroupId {
        let ids = self.reachable().into_iter().filter_map(|node| {
            let reply = self.ask_node(node, &["LIFE", &number.to_string()]).ok()?;
            decode(&AdminStep::generation(), reply).ok()
        });
        ids.max().unwrap_or(GroupId(number))
    }

    /// Merges the slot tables of all reachable nodes.
    pub(super) fn slot_table(&mut self, initial: SlotMap) -> SlotTable {
        let table = SlotTable::new(initial);
        for node in self.reachable() {
            let reply = self.ask_node(node, &["SLOTS"]);
            if let Ok(assignments) = reply.and_then(|text| parse::<Vec<Assignment>>(&text)) {
                table.merge(&assignments);
            }
        }
        table
    }

    /// Updates the slot table of every reachable node. A node that misses this learns by gossip.
    pub(super) fn sync(&mut self, group: GroupId) {
        for node in self.reachable() {
            let _ = self.ask_node(node, &["SYNC", &group.to_string()]);
        }
    }

    /// Returns a node's memory use, or `None` if it is unreachable.
    pub(super) fn memory(&mut self, node: NodeId) -> Option<Memory> {
        if !self.reachable.contains(&node) {
            return None;
        }
        let reply = self.cluster.command(node, &[b"INFO", b"memory"]).ok()?;
        Memory::parse(std::str::from_utf8(reply.as_bytes()?).ok()?)
    }
}

fn reachable_in(seen: &BTreeMap<GroupId, Seen>) -> VecDeque<NodeId> {
    seen.values().next().map(|seen| seen.reachable.iter().copied().collect()).unwrap_or_default()
}

fn parse<T: DeserializeOwned>(text: &str) -> Result<T, AskError> {
    serde_json::from_str(text)
        .map_err(|error| AskError::Refused(format!("malformed reply from a node: {error}")))
}

fn without_code(text: &str) -> String {
    text.strip_prefix("ERR ").unwrap_or(text).to_owned()
}

/// Returns the reason if a request was rejected for good, and `None` if its outcome is unknown or a
/// retry may succeed.
pub(super) fn rejection(error: &AskError) -> Option<String> {
    match error {
        AskError::Refused(text) if text.starts_with("ERR ") || text.starts_with("OOM ") => {
            Some(without_code(text))
        }
        _ => None,
    }
}
