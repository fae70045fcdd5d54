//! Has the engine rebuild the damaged replicas of this node from the other nodes.
//!
//! A replica stops only with the *permission* of the other voters. It declares its intent before
//! it asks, so that of two replicas at least one sees the other's. A corrupt database needs the
//! permission for all its replicas at once.

use std::collections::{BTreeMap, BTreeSet};

use engine::internal::procedure::Request;
use engine::{GroupId, NodeView, Op, Outcome, RequestError};

use super::{EXAMINATION_MS_MAX, LocalDatabase};
use crate::registry::Registry;
use crate::wire::Condition;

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
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Permission {
    Asked,
    Granted,
    Refused,
}

#[derive(Default)]
pub(crate) struct Repair {
    database: Option<LocalDatabase>,
    is_database_corrupt: bool,
    /// The latest time at which the extent of the database's damage was known.
    examined_ms: u64,
    /// The replicas whose state was set aside with the database.
    lost: BTreeSet<GroupId>,
    /// For each replica that was rebuilt: the earliest time of the next rebuild, and that delay.
    delays: BTreeMap<GroupId, (u64, u64)>,
    permissions: BTreeMap<GroupId, Permission>,
    /// The replicas that have yet to ask for theirs.
    new_questions: Vec<GroupId>,
    /// The replicas that the engine has stopped, and whose state it has yet to delete.
    stopped: BTreeSet<GroupId>,
    in_flight: BTreeSet<RepairRequest>,
    next_round_ms: u64,
}

impl Repair {
    pub(crate) fn set_database(&mut self, database: LocalDatabase) {
        self.database = Some(database);
    }

    /// Returns whether the database can take no replica.
    pub(crate) fn is_database_corrupt(&self) -> bool {
        self.is_database_corrupt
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
        let mut requests = match self.database.as_ref().and_then(LocalDatabase::corruption) {
            Some(cause) => self.replace_database(registry, view, cause),
            None => self.rebuild_replicas(registry, now_ms),
        };
        if !requests.is_empty() {
            // Two nodes that hold each other up must not do so in every round.
            self.next_round_ms = now_ms + RETRY_MS + RETRY_MS * (view.node().0 % 4) / 4;
        }
        requests.retain(|(request, _)| self.in_flight.insert(*request));
        let routed = requests.into_iter().map(|(request, cause)| {
            let (address, op) = match request {
                RepairRequest::Rebuild(group) => Request::rebuild(view.node(), group, &cause),
                RepairRequest::Suspect(group) => Request::suspect(view.node(), group, &cause),
            }
            .route(view);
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
        // A replica that was replaced meanwhile has withdrawn its intent.
        let may_stop = may_stop && registry.incidents().condition(group) == Condition::Rebuilding;
        let permission = if may_stop { Permission::Granted } else { Permission::Refused };
        self.permissions.insert(group, permission);
        if !may_stop {
            registry.incidents().note_needed(group);
            registry.incidents().set_stopping(group, false);
        }
        if self.is_database_corrupt && self.find(Permission::Refused).is_some() {
            // The database cannot use its permissions, and they would hold up other repairs.
            let granted = self.permissions.extract_if(.., |_, it| *it == Permission::Granted);
            granted.for_each(|(group, _)| registry.incidents().set_stopping(group, false));
        } else if may_stop {
            self.next_round_ms = 0;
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
        let RepairRequest::Rebuild(group) = request else { return };
        if !matches!(outcome, Ok(_) | Err(RequestError::UnknownGroup(_))) {
            return registry.incidents().set_stopping(group, false);
        }
        self.stopped.insert(group);
        if !self.lost.remove(&group) {
            let earlier_ms = self.delays.get(&group).map_or(0, |(_, delay_ms)| *delay_ms);
            let delay_ms = (2 * earlier_ms).clamp(DELAY_MIN_MS, DELAY_MAX_MS);
            self.delays.insert(group, (now_ms + delay_ms, delay_ms));
        }
    }

    fn find(&self, wanted: Permission) -> Option<GroupId> {
        self.permissions.iter().find(|(_, it)| **it == wanted).map(|(group, _)| *group)
    }

    /// Asks for a permission, unless that is granted or awaited.
    fn ask(&mut self, registry: &Registry, group: GroupId) {
        if self.permissions.get(&group).is_none_or(|it| *it == Permission::Refused) {
            registry.incidents().set_stopping(group, true);
            self.permissions.insert(group, Permission::Asked);
            self.new_questions.push(group);
        }
    }

    fn rebuild_replicas(
        &mut self,
        registry: &Registry,
        now_ms: u64,
    ) -> Vec<(RepairRequest, String)> {
        if std::mem::take(&mut self.is_database_corrupt) {
            let report = "its files can be read again".to_owned();
            registry.incidents().note_repaired_file(report);
            registry.incidents().clear_database();
        }
        if self.database.as_ref().is_none_or(LocalDatabase::report_damage) {
            self.examined_ms = now_ms;
        }
        let may_rebuild =
            self.examined_ms == now_ms || now_ms >= self.examined_ms + EXAMINATION_MS_MAX;
        let damaged = BTreeMap::from_iter(registry.incidents().damaged());
        let is_damaged = |group: &GroupId| damaged.contains_key(group);
        self.delays.retain(|_, (until_ms, _)| now_ms < *until_ms + DELAY_MAX_MS);
        self.stopped.retain(is_damaged);
        self.permissions.retain(|group, it| *it == Permission::Asked || is_damaged(group));
        registry.incidents().retain_stopping(|it| is_damaged(it) || self.lost.contains(it));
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
            if self.permissions.get(&group) == Some(&Permission::Granted) {
                self.permissions.remove(&group);
                requests.push((RepairRequest::Rebuild(group), cause));
                continue;
            }
            if may_rebuild
                && !is_delayed
                && !self.in_flight.contains(&RepairRequest::Rebuild(group))
            {
                self.ask(registry, group);
            }
            requests.push((RepairRequest::Suspect(group), cause));
        }
        requests
    }

    /// Sets the database aside once the other nodes can do without all its replicas. Until then,
    /// it may have the last copy of one, and its readable replicas serve.
    fn replace_database(
        &mut self,
        registry: &Registry,
        view: &NodeView,
        cause: String,
    ) -> Vec<(RepairRequest, String)> {
        self.is_database_corrupt = true;
        let (node, groups) = (view.node(), view.groups());
        let local =
            groups.iter().filter(|it| it.replicas.is_empty() || it.replicas.contains(&node));
        let local = BTreeSet::from_iter(local.map(|it| it.id));
        self.permissions.retain(|group, _| local.contains(group));
        let is_granted = |group| self.permissions.get(group) == Some(&Permission::Granted);
        let is_permitted = !local.is_empty() && local.iter().all(is_granted);
        let Some(database) = &self.database else { unreachable!("it is corrupt") };
        let obstacle = match database.quarantine_path() {
            Err(obstacle) => obstacle,
            Ok(_) if is_permitted => {
                let replaced = database.replace();
                // The old database may be gone, although the new one has failed to start.
                if replaced.is_ok() || database.corruption().is_none() {
                    self.lost = groups.iter().map(|it| it.id).collect();
                } else {
                    registry.incidents().retain_stopping(|group| self.stopped.contains(group));
                }
                self.permissions.clear();
                match replaced {
                    Ok(path) => {
                        tracing::error!(cause, ?path, "set the corrupt database aside");
                        let report =
                            format!("{cause}; check the disk, and delete {}", path.display());
                        registry.incidents().set_database(report, true);
                        self.is_database_corrupt = false;
                        return Vec::new();
                    }
                    Err(obstacle) => obstacle,
                }
            }
            Ok(_) => {
                let obstacle = describe_refusal(self.find(Permission::Refused));
                if self.find(Permission::Asked).is_none() {
                    local.iter().for_each(|group| self.ask(registry, *group));
                }
                obstacle
            }
        };
        registry.incidents().set_database(format!("{cause}; {obstacle}"), false);
        local.into_iter().map(|group| (RepairRequest::Suspect(group), cause.clone())).collect()
    }
}

fn describe_refusal(refused: Option<GroupId>) -> String {
    let groups = refused.map_or("its groups".to_owned(), |it| format!("group {}", it.number()));
    format!(
        "it is rebuilt once the other voters of {groups} are a running majority. Start the nodes \
         that are down. If most databases are corrupt, stop those nodes, move each `database/` \
         away, and start them again"
    )
}
