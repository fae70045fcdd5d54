//! Has the engine rebuild the damaged replicas of this node from the other nodes.

use std::collections::{BTreeMap, BTreeSet};

use engine::procedure::Request;
use engine::{GroupId, NodeView, Op, Outcome, RequestError};

use super::Quarantine;
use crate::registry::Registry;
use crate::wire::{Query, UPKEEP_FORMAT};

/// The time between two requests for one replica.
const RETRY_MS: u64 = 1000;
/// A replica that is damaged again waits this long for its rebuild, and twice as long each further
/// time. Its disk or its version of the service may damage every new copy.
const DELAY_MIN_MS: u64 = 30_000;
const DELAY_MAX_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RepairRequest {
    Rebuild(GroupId),
    /// Keeps the replica from leading.
    Suspect(GroupId),
    /// Finds out whether another node leads the group.
    Probe(GroupId),
}

#[derive(Default)]
pub(crate) struct Repair {
    quarantine: Option<Quarantine>,
    /// While the database is corrupt: the groups that another node has served.
    served_elsewhere: Option<BTreeSet<GroupId>>,
    /// The replicas whose state was set aside with the database.
    lost: BTreeSet<GroupId>,
    /// For each replica that was rebuilt: the earliest time of the next rebuild, and that delay.
    delays: BTreeMap<GroupId, (u64, u64)>,
    /// The damaged replicas that are asking the other voters whether they can stop, and those
    /// that can.
    may_stop: BTreeMap<GroupId, bool>,
    /// The replicas that have yet to send that question.
    new_questions: Vec<GroupId>,
    /// The replicas that the engine has stopped, and whose state it has yet to delete.
    stopped: BTreeSet<GroupId>,
    in_flight: BTreeSet<RepairRequest>,
    next_round_ms: u64,
}

impl Repair {
    pub(crate) fn set_quarantine(&mut self, quarantine: Quarantine) {
        self.quarantine = Some(quarantine);
    }

    /// Returns whether the database can take no replica.
    pub(crate) fn is_database_corrupt(&self) -> bool {
        self.served_elsewhere.is_some()
    }

    /// Returns the requests to submit. Each must be passed to [`Repair::outcome`].
    pub(crate) fn poll(
        &mut self,
        registry: &Registry,
        view: &NodeView,
        now_ms: u64,
    ) -> Vec<(RepairRequest, GroupId, Op)> {
        if now_ms < self.next_round_ms {
            return Vec::new();
        }
        let mut requests = match self.quarantine.as_ref().and_then(Quarantine::corruption) {
            Some(cause) => self.replace_database(registry, view, cause),
            None => self.rebuild_replicas(registry, view, now_ms),
        };
        if !requests.is_empty() {
            // Two nodes that hold each other up must not do so in every round.
            self.next_round_ms = now_ms + RETRY_MS + RETRY_MS * (view.node().0 % 4) / 4;
        }
        requests.retain(|(request, _)| self.in_flight.insert(*request));
        let routed = requests.into_iter().map(|(request, cause)| {
            let (address, op) = match request {
                RepairRequest::Rebuild(group) => {
                    Request::rebuild(view.node(), group, &cause).route(view)
                }
                RepairRequest::Suspect(group) => {
                    Request::suspect(view.node(), group, &cause).route(view)
                }
                RepairRequest::Probe(group) => (group, Op::Read(Query::Describe.encode())),
            };
            (request, address, op)
        });
        routed.collect()
    }

    /// Returns the ranges whose voters must be asked whether this node's replica can stop. Each
    /// must be passed to [`Repair::answer`].
    pub(crate) fn take_questions(&mut self) -> Vec<GroupId> {
        std::mem::take(&mut self.new_questions)
    }

    pub(crate) fn answer(&mut self, registry: &Registry, group: GroupId, may_stop: bool) {
        if may_stop {
            self.may_stop.insert(group, true);
            self.next_round_ms = 0;
        } else {
            self.may_stop.remove(&group);
            registry.incidents().set_stopping(group, false);
        }
    }

    pub(crate) fn outcome(
        &mut self,
        registry: &Registry,
        request: RepairRequest,
        outcome: &Outcome,
        now_ms: u64,
    ) {
        self.in_flight.remove(&request);
        match (request, outcome) {
            (RepairRequest::Rebuild(group), Ok(_) | Err(RequestError::UnknownGroup(_))) => {
                self.stopped.insert(group);
                if !self.lost.remove(&group) {
                    let earlier_ms = self.delays.get(&group).map_or(0, |(_, delay_ms)| *delay_ms);
                    let delay_ms = (2 * earlier_ms).clamp(DELAY_MIN_MS, DELAY_MAX_MS);
                    self.delays.insert(group, (now_ms + delay_ms, delay_ms));
                }
            }
            (RepairRequest::Rebuild(group), Err(_)) => {
                registry.incidents().set_stopping(group, false)
            }
            (RepairRequest::Probe(group), Ok(_)) => {
                self.served_elsewhere.iter_mut().for_each(|served| _ = served.insert(group));
            }
            _ => {}
        }
    }

    fn rebuild_replicas(
        &mut self,
        registry: &Registry,
        view: &NodeView,
        now_ms: u64,
    ) -> Vec<(RepairRequest, String)> {
        if self.served_elsewhere.take().is_some() {
            let report = "it was opened again, and has not failed since; check the disk";
            registry.incidents().set_database(report.to_owned(), true);
        }
        let damaged = registry.incidents().damaged();
        let is_damaged = |group: &GroupId| damaged.iter().any(|(other, _)| other == group);
        self.delays.retain(|_, (until_ms, _)| now_ms < *until_ms + DELAY_MAX_MS);
        self.stopped.retain(is_damaged);
        self.may_stop.retain(|group, may_stop| !*may_stop || is_damaged(group));
        let set_aside = |group: &GroupId| {
            let cause = "its database was corrupt, and was set aside";
            (RepairRequest::Rebuild(*group), cause.to_owned())
        };
        let mut requests = Vec::from_iter(self.lost.iter().map(set_aside));
        for (group, cause) in damaged {
            let is_delayed =
                self.delays.get(&group).is_some_and(|(until_ms, _)| now_ms < *until_ms);
            if is_delayed && self.stopped.contains(&group) || self.lost.contains(&group) {
                continue;
            }
            match !is_delayed && self.take_permission(registry, view, group) {
                true => requests.push((RepairRequest::Rebuild(group), cause)),
                false => requests.push((RepairRequest::Suspect(group), cause)),
            }
        }
        requests
    }

    /// Returns whether the other voters have just allowed the replica to stop, or else asks them.
    /// It declares its intent first, so that of two replicas at least one sees the other's.
    fn take_permission(&mut self, registry: &Registry, view: &NodeView, group: GroupId) -> bool {
        // Nodes of release 0.1.3 cannot answer.
        let can_ask = registry.agreement().entry_format() >= UPKEEP_FORMAT
            && view.with_group(group, |spec| !spec.replicas.is_empty()) == Some(true);
        match self.may_stop.get(&group) {
            Some(true) => self.may_stop.remove(&group).is_some(),
            Some(false) => false,
            None if !can_ask => true,
            None => {
                registry.incidents().set_stopping(group, true);
                self.may_stop.insert(group, false);
                self.new_questions.push(group);
                false
            }
        }
    }

    /// Sets the database aside once other nodes lead all its groups. Until then, it may have the
    /// last copy of one.
    fn replace_database(
        &mut self,
        registry: &Registry,
        view: &NodeView,
        cause: String,
    ) -> Vec<(RepairRequest, String)> {
        let (node, groups) = (view.node(), view.groups());
        let local =
            groups.iter().filter(|it| it.replicas.is_empty() || it.replicas.contains(&node));
        let served = self.served_elsewhere.get_or_insert_default();
        let mut requests = Vec::new();
        for group in local.map(|it| it.id).filter(|group| !served.contains(group)) {
            requests.push((RepairRequest::Suspect(group), cause.clone()));
            if view.leader(group) != Some(node) {
                requests.push((RepairRequest::Probe(group), String::new()));
            }
        }
        let result = match (requests.first(), &self.quarantine) {
            (None, Some(quarantine)) if !served.is_empty() => quarantine.replace_database(),
            (Some((RepairRequest::Suspect(group), _)), _) => {
                Err(format!("it is rebuilt once another node leads group {}", group.number()))
            }
            _ => Err("it is rebuilt once the node has reached the others".to_owned()),
        };
        match result {
            Ok(path) => {
                tracing::error!(cause, quarantine = ?path, "set the corrupt database aside");
                let report = format!("{cause}; check the disk, and delete {}", path.display());
                registry.incidents().set_database(report, true);
                self.lost = groups.iter().map(|it| it.id).collect();
                self.served_elsewhere = None;
            }
            Err(obstacle) => {
                // The old database may be gone, although the new one has failed to start.
                let is_gone = self.quarantine.as_ref().is_some_and(|it| it.corruption().is_none());
                if requests.is_empty() && is_gone {
                    self.lost = groups.iter().map(|it| it.id).collect();
                }
                registry.incidents().set_database(format!("{cause}; {obstacle}"), false)
            }
        }
        requests
    }
}
