//! Runs on the leader of the home group: records the planner's changes and orders their steps.
//!
//! Each round derives the orders from the record and the reports alone. The only other state is
//! timers, so a successor loses only time.

use std::collections::BTreeMap;

use engine::placement::conductor::Conductor;
use engine::placement::goals::Goals;
use engine::placement::plan::{Seen, Step};
use engine::{ConfStep, GroupId, NodeId, NodeView, Term};

use crate::backoff::Backoffs;
use crate::host::{Cluster, Resharder};
use crate::message::{Command, Orders};
use crate::observer::{ABSENT_MS, Observer};
use crate::planner::{self, Observation, SETTLE_MS, Status};
use crate::plant::AutopilotPlant;
use crate::record::{Move, Record};
use crate::wire::Parsed;

/// The target that operators name in log filters.
const LOG_TARGET: &str = "flaredb::autopilot::coordinator";
/// The most moves that run at once. The conductor limits how many of them transfer state.
const MOVES_MAX: usize = 16;
/// The shortest interval between two plans.
const PLAN_INTERVAL_MS: u64 = 400;
/// A move ends when it has looked finished for this long, so that no report predates that.
const CONFIRM_MS: u64 = 200;
/// The ordered removal of a move's new replica may take effect for this long.
const LATE_REMOVAL_MS: u64 = 10_000;
/// A hold ends when no admin command has renewed it for this long.
const HOLD_MS: u64 = 5000;

/// A state that must last before the coordinator acts on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// [`Record::holds`] has this value.
    Held(u64),
    /// The move of this group looks finished.
    MoveDone(u64),
    /// The group of a move is gone, or has other members than the move was planned for.
    MoveObsolete(u64),
    /// The recorded split or merge from the first group to the second is not running.
    ReshardIdle(u64, u64),
    /// No node has a replica of this abandoned group.
    NeverCreated(u64),
}

/// Measures for how long a condition has been true in every round.
#[derive(Debug, Default)]
struct Timers {
    earlier: BTreeMap<Condition, u64>,
    current: BTreeMap<Condition, u64>,
}

/// The inputs and outputs of one round.
pub struct Context<'a, R: Resharder> {
    /// The latest reports.
    pub observer: &'a Observer<R::Keys>,
    /// The record with this round's changes.
    pub next: Record,
    /// Log messages, for when `next` has been stored.
    pub events: Vec<String>,
    orders: BTreeMap<NodeId, Orders<R::Step>>,
    timers: &'a mut Timers,
    now_ms: u64,
}

impl<R: Resharder> Context<'_, R> {
    /// Returns the monotonic time of this round.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Notes that `condition` is true. Returns whether it has been for `duration_ms`.
    pub fn has_lasted(&mut self, condition: Condition, duration_ms: u64) -> bool {
        let since = self.timers.earlier.get(&condition).copied().unwrap_or(self.now_ms);
        self.timers.current.insert(condition, since);
        self.now_ms - since >= duration_ms
    }

    /// Returns the orders for `node`, which makes it report more often. `None` if it is absent.
    fn orders(&mut self, node: NodeId) -> Option<&mut Orders<R::Step>> {
        let basis = self.observer.stamp(node)?;
        let empty = Orders { basis, commands: Vec::new(), probe: None };
        Some(self.orders.entry(node).or_insert(empty))
    }

    /// Asks `node` for the ID that a group with this number would get there.
    pub fn probe(&mut self, node: NodeId, number: u64) {
        if let Some(orders) = self.orders(node) {
            orders.probe = Some(number);
        }
    }

    /// Orders `node` to execute a step for `group`, unless the node is absent.
    pub fn order(&mut self, node: NodeId, group: GroupId, command: Command<R::Step>) {
        if let Some(orders) = self.orders(node) {
            orders.commands.push((group.0, command));
        }
    }

    /// Asks for frequent reports from the nodes that host a group.
    pub fn watch(&mut self, seen: &Seen) {
        for node in seen.reports.keys() {
            self.orders(*node);
        }
    }

    /// Orders the next step of each move, and ends the finished and the obsolete ones. Returns the
    /// number of moves that can make progress.
    fn conduct_moves(&mut self, all_accounted_for: bool) -> usize {
        let (mut goals, mut all) = (Goals::new(), BTreeMap::new());
        for (id, change) in self.next.moves.clone() {
            let (group, mut goal) = (GroupId(id), change.goal());
            let seen = self.observer.seen(group);
            let voters = seen.leader().map(|(_, report)| report.conf.voters.clone());
            // The group was destroyed, or its members are not those that the move was planned for.
            let is_obsolete = match &voters {
                Some(voters) => goal.voters(voters).len() != change.voters,
                None => seen.reports.is_empty() && all_accounted_for,
            };
            if is_obsolete && self.has_lasted(Condition::MoveObsolete(id), SETTLE_MS) {
                self.end_move(id, "dropped, because the group has changed");
            }
            let Some(voters) = voters.filter(|_| !is_obsolete) else { continue };
            self.watch(&seen);
            if AutopilotPlant::RemoveBeforeAdd.is_enabled()
                && voters.iter().any(|node| goal.without.contains(node))
            {
                goal.with.clear();
            }
            let works = |node| seen.reports.get(node).is_some_and(|report| !report.stopped);
            let (step, epoch) = (seen.towards(&goal), seen.leader().map(|(_, it)| it.epoch.0));
            let may_remove = epoch <= change.removal_epoch;
            if !may_remove && change.add.is_some_and(|node| is_removal(&step, NodeId(node))) {
                // This write fences an earlier one that ends the move and is still in flight. That
                // would leave the group with a voter too few.
                self.next.moves.insert(id, Move { removal_epoch: epoch, ..change });
            } else if step != Step::Done || !goal.with.iter().all(works) {
                goals.insert(group, goal);
                all.insert(group, seen);
            } else if may_remove {
                if self.has_lasted(Condition::MoveDone(id), LATE_REMOVAL_MS) {
                    self.next.moves.insert(id, Move { removal_epoch: None, ..change });
                }
            } else if self.has_lasted(Condition::MoveDone(id), CONFIRM_MS) {
                self.next.moves_done += 1;
                self.end_move(id, "finished");
            }
        }
        // Leaves out the moves that wait for an absent target, so that they hold up no others.
        goals.retain(|group, goal| goal.with.is_subset(&all[group].reachable));
        let running = goals.len();
        for (group, step) in Conductor::new(goals).round(&all).steps {
            if let Some((node, command)) = Command::of(step) {
                self.order(node, group, command);
            }
        }
        running
    }

    fn start_move(&mut self, id: u64, change: Move) {
        self.events.push(format!("group {}: {change}: started", GroupId(id).number()));
        self.next.moves.insert(id, change);
    }

    fn end_move(&mut self, id: u64, how: &str) {
        if let Some(change) = self.next.moves.remove(&id) {
            self.events.push(format!("group {}: {change}: {how}", GroupId(id).number()));
        }
    }
}

fn is_removal(step: &Step, node: NodeId) -> bool {
    matches!(step, Step::Change(_, _, steps) if steps.contains(&ConfStep::Remove(node)))
}

/// The result of one round.
pub(crate) struct Round<R: Resharder> {
    pub(crate) orders: BTreeMap<NodeId, Orders<R::Step>>,
    /// The record to store, if it has changed.
    pub(crate) record: Option<Record>,
}

/// The state of one period in which this node leads the home group.
#[derive(Debug, Default)]
pub(crate) struct Coordinator<R: Resharder> {
    observer: Observer<R::Keys>,
    resharder: R,
    backoffs: Backoffs,
    timers: Timers,
    started: u64,
    last_round: u64,
    next_plan: u64,
    /// When each node reported last, or was first known, in the current `term`.
    last_seen: BTreeMap<u64, u64>,
    /// The term in which this node leads the home group.
    term: Option<Term>,
    /// The log messages of the record that is being stored.
    events: Vec<String>,
    /// The problems that the last plan reported.
    warnings: Vec<String>,
}

impl<R: Resharder> Coordinator<R> {
    pub(crate) fn new(now_ms: u64) -> Self {
        Self { started: now_ms, last_round: now_ms, ..Self::default() }
    }

    pub(crate) fn last_round(&self) -> u64 {
        self.last_round
    }

    pub(crate) fn receive(&mut self, node: NodeId, report: Parsed<R::Keys>, now_ms: u64) {
        self.last_seen.insert(node.0, now_ms);
        self.observer.receive(node, report, now_ms);
    }

    /// Reports whether the record of the last [`Round`] is known to be stored.
    pub(crate) fn stored(&mut self, is_stored: bool) {
        for event in self.events.drain(..).filter(|_| is_stored) {
            tracing::info!(target: LOG_TARGET, "autopilot: {event}");
        }
    }

    pub(crate) fn resharder(&mut self) -> &mut R {
        &mut self.resharder
    }

    /// Restarts the grace periods if another leader may have received heartbeats. Returns the time
    /// until which this node is known to have led.
    fn note_leadership(&mut self, view: &NodeView, home: Option<GroupId>) -> u64 {
        let term = home.and_then(|home| self.observer.leading_term(view.node(), home));
        if std::mem::replace(&mut self.term, term) != term || term.is_none() {
            self.last_seen.clear();
        }
        self.observer.stamp(view.node()).map_or(0, |stamp| stamp.at_ms)
    }

    /// Returns the orders for `record`, and its successor if `can_store` is set.
    pub(crate) fn round(
        &mut self,
        record: &Record,
        view: &NodeView,
        cluster: &Cluster,
        can_store: bool,
        now_ms: u64,
    ) -> Round<R> {
        self.last_round = now_ms;
        self.observer.expire(now_ms);
        let leading_until = self.note_leadership(view, cluster.home);
        self.timers.earlier = std::mem::take(&mut self.timers.current);
        let members = Vec::from_iter(view.nodes().iter().map(|node| node.id));
        let all_accounted_for = members
            .iter()
            .all(|id| self.observer.stamp(*id).is_some() || record.dead.contains(&id.0));
        let has_waited = all_accounted_for || now_ms >= self.started + ABSENT_MS;
        let observation = (can_store && has_waited && now_ms >= self.next_plan).then(|| {
            self.next_plan = now_ms + PLAN_INTERVAL_MS;
            self.observer.observe(members.iter().copied(), record, cluster, now_ms)
        });
        let mut context = Context {
            observer: &self.observer,
            next: record.clone(),
            events: Vec::new(),
            orders: BTreeMap::new(),
            timers: &mut self.timers,
            now_ms,
        };
        if record.holds > 0 && context.has_lasted(Condition::Held(record.holds), HOLD_MS) {
            context.next.holds = 0;
        }
        let running = context.conduct_moves(all_accounted_for);
        self.resharder.conduct(&mut context, all_accounted_for);
        if let Some(mut observation) = observation {
            note_nodes(&mut context, &observation, &mut self.last_seen, leading_until);
            self.backoffs.apply(&mut observation, record, now_ms);
            self.resharder.restrict(&mut observation, now_ms);
            let plan = planner::plan(&observation, record, MOVES_MAX.saturating_sub(running));
            // A move that has ended in this round needs no revision.
            for (id, change) in plan.moves.iter().cloned() {
                if context.next.moves.contains_key(&id) == record.moves.contains_key(&id) {
                    context.start_move(id, change);
                }
            }
            context.next.is_balancing = plan.is_balancing;
            self.resharder.propose(&mut context, &plan, &observation);
            let warnings = plan.warnings;
            for warning in warnings.iter().filter(|warning| !self.warnings.contains(warning)) {
                tracing::warn!(target: LOG_TARGET, "autopilot: {warning}");
            }
            self.warnings = warnings;
        }
        let Context { next, events, orders, .. } = context;
        let record = Some(next).filter(|next| can_store && next != record);
        if record.is_some() {
            self.events = events;
        }
        Round { orders, record }
    }
}

/// Updates the zones and the dead nodes of the record.
fn note_nodes<R: Resharder>(
    context: &mut Context<'_, R>,
    observation: &Observation<R::Keys>,
    last_seen: &mut BTreeMap<u64, u64>,
    leading_until: u64,
) {
    let Context { next, events, now_ms, .. } = context;
    let was_dead = std::mem::take(&mut next.dead);
    next.zones.clear();
    for node in &observation.nodes {
        next.zones.extend(node.zone.clone().map(|zone| (node.id, zone)));
        let absent_ms = leading_until.saturating_sub(*last_seen.entry(node.id).or_insert(*now_ms));
        let is_overdue = absent_ms >= next.policy.grace_ms.max(ABSENT_MS)
            || AutopilotPlant::GraceIgnored.is_enabled();
        let is_dead = node.status == Status::Dead || node.status == Status::Absent && is_overdue;
        next.dead.extend(is_dead.then_some(node.id));
        if is_dead != was_dead.contains(&node.id) {
            let state = if is_dead { "dead: its grace period has expired" } else { "back" };
            events.push(format!("node {} is {state}", node.id));
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::GroupSpec;

    use super::*;
    use crate::message::{Report, Role, Stamp};
    use crate::testing::MovesOnly;
    use crate::{Policy, Reason};

    /// Runs a round on node 1, which leads group 1 in `term`. The first nodes of three report, each
    /// with whether its replica has stopped.
    fn round(
        coordinator: &mut Coordinator<MovesOnly>,
        record: &Record,
        term: u64,
        stopped: &[u8],
        at_ms: u64,
    ) -> Round<MovesOnly> {
        for (node, stopped) in (1..).zip(stopped) {
            let leads = u8::from(node == 1);
            let replicas = format!(
                "group=1 leads={leads} leader=1 established=1 stopped={stopped} term={term} \
                 commit=9 applied=9 last=9 epoch=7 voters=1,2,3 outgoing= learners= demoted= \
                 leaving=0 peers=2:9:1:1,3:9:1:1"
            );
            let mut report =
                Report { stamp: Stamp { process: 1, at_ms }, replicas, ..Report::default() };
            report.usage.groups.entry(1).or_default();
            coordinator.receive(NodeId(node), report.parse().unwrap(), at_ms);
        }
        let group = GroupSpec { id: GroupId(1), replicas: [1, 2, 3].map(NodeId).into() };
        let view = NodeView::new(NodeId(1), 1, Vec::new(), vec![group], 1, None);
        let cluster = Cluster { home: Some(GroupId(1)), initial_groups: 1, replicas: 3 };
        coordinator.round(record, &view, &cluster, true, at_ms)
    }

    #[test]
    fn the_removal_of_a_new_voter_is_recorded_first_and_keeps_its_move_running() {
        let (coordinator, mut record) = (&mut Coordinator::new(0), Record::default());
        record.moves.insert(1, Move::new(Some(3), [].into(), 3, Reason::Repair));
        let first = round(coordinator, &record, 1, &[0, 0, 1], 0);
        assert_eq!(first.orders[&NodeId(1)].commands, []);
        let (original, record) = (record, first.record.unwrap());
        let second = round(coordinator, &record, 1, &[0, 0, 1], 1);
        let removal = Command::Change { epoch: 7, steps: vec![(Role::Removed, 3)] };
        assert_eq!(second.orders[&NodeId(1)].commands, [(1, removal)]);
        // The replica works again, and the removal may be in flight.
        let times = [2, 2 + CONFIRM_MS, 2 + LATE_REMOVAL_MS];
        let writes = times.map(|now| round(coordinator, &record, 1, &[0; 3], now).record);
        assert_eq!(writes, [None, None, Some(original)]);
    }

    #[test]
    fn a_grace_period_restarts_after_the_term_of_another_leader() {
        let policy = Policy { grace_ms: 5000, ..Policy::default() };
        let (coordinator, record) =
            (&mut Coordinator::new(0), Record { policy, ..Record::default() });
        let dead_at = (0..20).find(|second| {
            let term = if *second < 4 { 1 } else { 3 };
            let next = round(coordinator, &record, term, &[0, 0], 1000 * second).record;
            next.is_some_and(|next| next.dead.contains(&3))
        });
        assert_eq!(dead_at, Some(9));
    }
}
